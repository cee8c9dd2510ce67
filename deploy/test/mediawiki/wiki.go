// Package mediawiki runs Debian's MediaWiki on a test server, as an application in which accidents happen.
//
// A Wiki remembers every revision that was imported, or that MediaWiki acknowledged to a visitor: the good work.
// Maintenance scripts bypass that memory. Damage compares it with what MediaWiki shows, and never queries the database.
package mediawiki

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"everpage/deploy/test/pgtest"
)

// Database is the name of the wiki's database. Its tables are in the schema mediawiki.
const Database = "wiki"

const password = "only-for-this-test"

// settings follow those of the installer. They keep all files in the test's directory, and turn off all that would
// contact another host. Caches, sessions and jobs stay in the database, as by default.
const settings = `
$wgCacheDirectory = __DIR__ . '/cache';
$wgUploadDirectory = __DIR__ . '/images';
$wgDBerrorLog = false;
$wgDebugLogGroups = [];
$wgShowExceptionDetails = true;
$wgRateLimits = [];
$wgPingback = false;
$wgUseInstantCommons = false;
$wgEnableEmail = false;
$wgEnableDnsBlacklist = false;
`

// Wiki is an installation with its web server.
type Wiki struct {
	t       *testing.T
	tools   string // the directory that tools.sh printed
	dir     string
	address string

	editor, anonymous *visitor

	mu     sync.Mutex            // held during a visit
	good   map[string][]Revision // by title, oldest first
	visits int
}

// Install creates an empty wiki with some accounts, and serves it on loopback until the test ends.
// The test must run in a directory next to this package's.
func Install(t *testing.T, server *pgtest.Server, accounts ...string) *Wiki {
	unpack := exec.CommandContext(t.Context(), "../mediawiki/tools.sh")
	unpack.Stderr = t.Output()
	tools, err := unpack.Output()
	if err != nil {
		t.Fatal(err)
	}
	port, err := pgtest.HoldPort("127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(port.Release)
	w := &Wiki{
		t:       t,
		tools:   strings.TrimSpace(string(tools)),
		dir:     t.TempDir(),
		address: fmt.Sprint("127.0.0.1:", port.Number),
		good:    map[string][]Revision{},
	}
	w.configure(server)
	for _, name := range append(accounts, "Editor") {
		w.Run("maintenance/createAndPromote.php", name, password)
	}
	w.serve()
	w.anonymous = newVisitor(w.address)
	w.editor = newVisitor(w.address)
	if err := w.editor.logIn("Editor"); err != nil {
		t.Fatal(err)
	}
	return w
}

func (w *Wiki) configure(server *pgtest.Server) {
	w.Run("maintenance/install.php", "--dbtype=postgres", "--dbserver=127.0.0.1", fmt.Sprint("--dbport=", server.Port()),
		"--dbname="+Database, "--dbuser=wiki", "--dbpass="+password, "--installdbuser=postgres", "--installdbpass="+password,
		"--server=http://"+w.address, "--scriptpath=", "--confpath="+w.dir, "--skins=Vector", "--extensions=ReplaceText",
		"--pass="+password, "Wiki", "Admin")
	generated, err := os.ReadFile(filepath.Join(w.dir, "LocalSettings.php"))
	if err != nil {
		w.t.Fatal(err)
	}
	w.WriteFile("LocalSettings.php", string(generated)+settings)
}

func (w *Wiki) serve() {
	server := w.php("-S", w.address)
	ended := make(chan error, 1)
	if err := pgtest.StartChild(server, syscall.SIGKILL, func() { ended <- server.Wait() }); err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { <-ended })
	for len(ended) == 0 {
		if conn, err := net.Dial("tcp", w.address); err == nil {
			conn.Close()
			return
		}
		time.Sleep(20 * time.Millisecond)
	}
	w.t.Fatalf("PHP's web server has ended: %s", server.ProcessState)
}

func (w *Wiki) php(args ...string) *exec.Cmd {
	cmd := exec.CommandContext(w.t.Context(), filepath.Join(w.tools, "php"), args...)
	cmd.Dir = filepath.Join(w.tools, "mediawiki")
	cmd.Env = []string{
		"PATH=" + os.Getenv("PATH"),
		"TMPDIR=" + w.dir,
		"MW_INSTALL_PATH=" + cmd.Dir,
		"MW_CONFIG_FILE=" + filepath.Join(w.dir, "LocalSettings.php"),
	}
	return cmd
}

// Run runs a script of MediaWiki with its arguments, and returns its output.
func (w *Wiki) Run(args ...string) string {
	w.t.Helper()
	var stderr strings.Builder
	cmd := w.php(args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		w.t.Fatalf("%s: %v\n%.2000s\n%s", args, err, out, &stderr)
	}
	return string(out)
}

// WriteFile writes the input of a script, and returns its path.
func (w *Wiki) WriteFile(name, content string) string {
	path := filepath.Join(w.dir, name)
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		w.t.Fatal(err)
	}
	return path
}
