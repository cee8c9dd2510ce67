package manual

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/s3test"
)

var patience = flag.Duration("patience", 3*time.Minute, "how long a command of the guides may take to succeed")

// examples are the values in the guides' commands that the test replaces.
type examples struct {
	// time stands for '10 minutes ago' and the like, since the test's history is only seconds old. It is the time at
	// which the primary was attached.
	time string
	// shown maps each exampleXID, and exampleLSN, to the value that a command first printed in its place.
	shown map[string]string
}

const exampleLSN = "0/16B3740"

// exampleXID matches the transaction IDs of the guides. Each stands for one transaction, on all pages.
var exampleXID = regexp.MustCompile(`^47\d\d$`)

func (e examples) replace(text string) string {
	pairs := []string{
		"10 minutes ago", e.time,
		"10min_ago", strings.ReplaceAll(e.time, " ", "_"),
		"yesterday 14:00", e.time,
		"/usr/share/doc/everpage/deploy/systemd", "/usr/local/bin/units",
		"https://s3.example", "http://s3.example",
	}
	for example, value := range e.shown {
		pairs = append(pairs, example, value)
	}
	return strings.NewReplacer(pairs...).Replace(text)
}

// addStore gives node1 an object store, and an address for other machines.
var addStore = []command{
	{prompt: "node1#", text: "install -d -o everpage /srv/store"},
	{prompt: "node1#", text: `printf '%s\n' 'listen: 10.0.0.5:5430' 'store: file:///srv/store' >>/etc/everpage/everpage.yaml`},
	{prompt: "node1#", text: "systemctl restart everpage"},
	{prompt: "node1#", text: "everpage node list", output: []string{"node1 ... streaming ..."}},
}

var (
	// report matches commands that change nothing, and whose output may take a while to reach the shown state.
	report = regexp.MustCompile(`^(everpage (status|info|doctor|\w+ list|restore \S+ --remount)\b|curl |psql .*-c ['"]SELECT (count|pg_is|\w+,))`)
	// inBackground matches the end of a command that keeps running, and ready what such a command prints first.
	inBackground = regexp.MustCompile(` &( +#.*)?$`)
	ready        = regexp.MustCompile(`node is up|can ask the past|http://127`)
	scp          = regexp.MustCompile(`^scp (?:-rp )?(\S+) (\S+)$`)
	// aboutRows matches the commands whose numbers are counts and values of rows.
	aboutRows = regexp.MustCompile(`^everpage (changes|diff|undo|row|rescue|bisect)\b`)
)

// reader follows pages as a user would.
type reader struct {
	*network
	examples examples
	exports  map[string]string // the export commands so far, by prompt
	attached bool              // node1 follows the primary
	pasted   bool              // each command follows the previous one at once
	rootless bool              // an ordinary account runs the commands of node1
	noDoctor bool              // the cluster's health is not checked after each command
}

// follow runs the blocks of a page, or only those of the sections with the given anchors.
func (r *reader) follow(path string, anchors ...string) {
	t := r.t
	begin := time.Now()
	for _, anchor := range anchors {
		checkTarget(t, t.Name(), path+"#"+anchor)
	}
	section := ""
	for _, b := range readPage(t, path).blocks {
		if !b.isShell() || b.exemption() != "" || (len(anchors) > 0 && !slices.Contains(anchors, b.anchor)) {
			continue
		}
		if section != b.anchor {
			section = b.anchor
			for _, c := range manual.situations[path+"#"+section] {
				if out, err := r.execute(c); err != nil {
					t.Fatalf("before %s#%s: %s %s: %v\n%s", path, section, c.prompt, c.text, err, out)
				}
			}
		}
		commands, err := b.commands()
		if err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		for _, c := range onEachNode(commands) {
			if r.rootless && c.prompt == "node1#" {
				c.prompt = "node1$"
			}
			out, err := r.execute(c)
			if err != nil {
				t.Errorf("%s:%d: %v\n%s %s\n%s", path, c.line, err, c.prompt, r.examples.replace(c.text), out)
				if !errors.Is(err, errOutput) {
					t.FailNow() // what follows depends on this command
				}
			} else if testing.Verbose() {
				fmt.Printf("%s %s\n%s", c.prompt, r.examples.replace(c.text), out)
			}
			r.checkHealth(path, c)
			if r.attached && c.mayWrite() {
				r.catchUp()
			}
		}
	}
	if testing.Verbose() {
		fmt.Printf("%s took %.1f s\n", path, time.Since(begin).Seconds())
	}
}

// mayWrite reports whether the command connects to the primary's databases.
func (c command) mayWrite() bool {
	return c.prompt == "db$" && strings.HasPrefix(c.text, "psql") || strings.Contains(c.text, "db.example/shop")
}

// catchUp waits until node1 has the primary's WAL, as it would by the time a person had typed the next command.
func (r *reader) catchUp() {
	end := r.must("db$", "psql -Atc 'SELECT pg_current_wal_flush_lsn()'")
	err := eventually(r.t.Context(), func() error {
		out, err := r.run("node1#", "everpage rel size global/1262 --lsn "+end)
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	if err != nil {
		r.t.Fatalf("node1 did not reach the primary's LSN %s: %v", end, err)
	}
}

// onEachNode repeats the commands with the prompt "nodes#" for each node.
func onEachNode(commands []command) (list []command) {
	for _, c := range commands {
		prompts := []string{c.prompt}
		if c.prompt == "nodes#" {
			prompts = []string{"node1#", "node2#", "node3#"}
		}
		for _, c.prompt = range prompts {
			list = append(list, c)
		}
	}
	return list
}

var errOutput = errors.New("the page shows other output")

func (r *reader) execute(c command) (out string, err error) {
	text := r.examples.replace(c.text)
	script := r.exports[c.prompt] + text
	try := func() error {
		out, err = r.run(c.prompt, script)
		if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == c.exitCode {
			err = nil
		} else if err == nil && c.exitCode != 0 {
			err = fmt.Errorf("exit status 0, want %d", c.exitCode)
		}
		if err != nil {
			return err
		}
		return r.compare(c, out)
	}
	switch m := scp.FindStringSubmatch(text); {
	case m != nil:
		return r.copy(c.prompt, m[1], m[2])
	case strings.HasPrefix(text, "export "):
		r.exports[c.prompt] = script + "\n"
		err = try()
	case r.pasted && strings.HasPrefix(text, "everpage serve"): // the next command always finds the node still starting
		r.background(c.prompt, "sleep 1; "+inBackground.ReplaceAllString(script, ""))
	case inBackground.MatchString(text):
		output := r.background(c.prompt, inBackground.ReplaceAllString(script, ""))
		err = eventually(r.t.Context(), func() error {
			if out = output(); !ready.MatchString(out) {
				return errors.New("the command did not become ready")
			}
			return r.compare(c, out)
		})
	case report.MatchString(text) && !r.pasted:
		err = eventually(r.t.Context(), try)
	default:
		err = try()
	}
	return out, err
}

// compare checks the shown output, and learns the values of the examples in it.
func (r *reader) compare(c command, out string) error {
	varies := anyToken
	if strings.HasPrefix(c.text, "psql") {
		varies = noToken
	} else if aboutRows.MatchString(c.text) {
		varies = noCount
	}
	// A transaction that is known must be the one that the output names.
	shown := slices.Clone(c.output)
	for i := range shown {
		shown[i] = number.ReplaceAllStringFunc(shown[i], func(n string) string { return cmp.Or(r.examples.shown[n], n) })
	}
	values, err := matchOutput(shown, out, varies)
	if err != nil {
		return fmt.Errorf("%w: %w", errOutput, err)
	}
	for example, value := range values {
		if example == exampleLSN || exampleXID.MatchString(example) {
			r.examples.shown[example] = value
		}
	}
	return nil
}

// newBareReader starts machines on which nothing runs.
func newBareReader(t *testing.T, bin string, machines ...string) *reader {
	return &reader{network: newNetwork(t, bin, machines...), examples: examples{shown: map[string]string{}}, exports: map[string]string{}}
}

// newReader starts machines, with PostgreSQL and the database shop on db as Debian sets them up.
func newReader(t *testing.T, bin string, machines ...string) *reader {
	r := newBareReader(t, bin, machines...)
	r.must("db#", "pg_createcluster 15 main --start -o listen_addresses='*' -- --no-sync")
	r.must("db$", "psql -v ON_ERROR_STOP=1 -f /usr/local/bin/shop.sql")
	r.must("db$", "echo 'host all app,postgres 10.0.0.0/24 scram-sha-256' >>/etc/postgresql/15/main/pg_hba.conf; pg_ctlcluster 15 main reload")
	return r
}

// preparePrimary creates the role replicator with all its grants, and admits the nodes.
func (r *reader) preparePrimary() {
	r.must("db$", `psql -v ON_ERROR_STOP=1 <<'EOF'
CREATE ROLE replicator REPLICATION LOGIN PASSWORD 'secret';
GRANT pg_read_all_settings, pg_read_server_files TO replicator;
GRANT SELECT ON pg_file_settings TO replicator;
GRANT EXECUTE ON FUNCTION pg_show_all_file_settings(), pg_stat_file(text, boolean), pg_ls_dir(text),
    pg_read_binary_file(text, bigint, bigint, boolean) TO replicator;
EOF`)
	r.must("db$", "echo 'host replication,postgres replicator 10.0.0.0/24 scram-sha-256' >>/etc/postgresql/15/main/pg_hba.conf")
	r.must("db$", "psql -c 'SELECT pg_reload_conf()'")
}

func TestGuides_Slow(t *testing.T) {
	bin := machinePrograms(t)

	for _, s := range manual.sequences {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			r := newReader(t, bin, append([]string{"db", "db2"}, s.nodes...)...)
			r.startObjectStore()
			for _, node := range s.nodes {
				r.must(node+"#", "systemctl start everpage") // as the package does
			}
			r.preparePrimary()
			r.must("node1#", "everpage attach 'postgresql://replicator:secret@db.example/postgres' --wait")
			r.attached = !s.withoutCatchUp
			r.examples.time = time.Now().UTC().Format("2006-01-02 15:04:05.000000")
			// A time means the position before the next commit, which must not be that of the first accident.
			r.must("db$", "psql -c 'SELECT pg_current_xact_id()'")
			for _, step := range s.steps {
				pathAndAnchor := strings.Split(step, "#")
				r.follow(pathAndAnchor[0], pathAndAnchor[1:]...)
			}
		})
	}
}

// startObjectStore serves an empty bucket at s3.example.
func (r *reader) startObjectStore() {
	r.must("s3#", "mkdir -p /srv/data/bucket /srv/meta")
	r.background("s3#", "versitygw --port :80 --access EXAMPLEKEY --secret EXAMPLESECRET --quiet posix --sidecar /srv/meta /srv/data")
}

// machinePrograms fills the directory that is /usr/local/bin on every machine.
func machinePrograms(t *testing.T) string {
	t.Helper()
	pgtest.NeedsServer(t)
	if os.Geteuid() != 0 {
		t.Skip("creating machines takes root")
	}
	if _, err := pgtest.Fetch(t.Context(), pgtest.DefaultMajor); err != nil {
		t.Fatal(err)
	}
	s3, err := s3test.Fetch(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	bin := t.TempDir()
	onHost(t, "testdata/tools.sh")
	onHost(t, "bash", filepath.Join(root, "deploy/test/e2e/fuse.sh"))
	onHost(t, "cp", binary(t), filepath.Join(bin, "everpage"))
	onHost(t, "cp", s3, "testdata/systemctl", "testdata/apt", "testdata/shop.sql", bin)
	onHost(t, "cp", "-r", filepath.Join(root, "deploy/systemd"), filepath.Join(bin, "units"))
	onHost(t, "chmod", "-R", "a+rX", bin)
	return bin
}

// No block of a user's page escapes the tests unnoticed.
func TestEveryBlockIsRunOrExempt(t *testing.T) {
	looksLikeShell := regexp.MustCompile(`^(\$ |(everpage|psql|make|systemctl) )`)
	exempted := map[string]int{}
	hasCommands := map[string]bool{}
	for _, p := range allPages(t) {
		if !isUserPage(p.path) {
			continue
		}
		for _, b := range p.blocks {
			if !b.isShell() {
				if slices.ContainsFunc(b.lines, looksLikeShell.MatchString) || slices.ContainsFunc(b.lines, prompt.MatchString) {
					t.Errorf("%s:%d: the block would not be run: use sh or console for commands", p.path, b.line)
				}
				continue
			}
			exempted[b.exemption()]++
			if b.exemption() != "" {
				continue
			}
			hasCommands[p.path+"#"+b.anchor] = true
			if manual.isTestedElsewhere(p.path, b.anchor) {
				continue
			}
			if !manual.runs(p.path, b.anchor) {
				t.Errorf("%s:%d: no test runs the section %s", p.path, b.line, b.anchor)
			}
			if _, err := b.commands(); err != nil {
				t.Errorf("%s: %v", p.path, err)
			}
		}
	}
	for _, prefix := range manual.notRun {
		if exempted[prefix] != 1 {
			t.Errorf("notRun lists %q, which begins %d blocks, want 1", prefix, exempted[prefix])
		}
	}
	for section := range manual.situations {
		if !hasCommands[section] {
			t.Errorf("situations names %s, which has no block that is run", section)
		}
	}
}
