package e2e

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// archivedServer is a primary with a base backup and a WAL archive.
type archivedServer struct {
	*pgtest.Server
	t         *testing.T
	dir, base string
}

func newArchivedServer(t *testing.T) *archivedServer {
	dir, err := os.MkdirTemp("", "everpage-archive-")
	a := &archivedServer{t: t, dir: dir, base: filepath.Join(dir, "base")}
	a.check(err, os.Chmod(dir, 0o755), os.Mkdir(a.path("wal"), 0), os.Chmod(a.path("wal"), 0o777))
	t.Cleanup(func() { os.RemoveAll(dir) })
	a.Server = pgtest.New(t, pgtest.Config{InitdbArgs: []string{"--wal-segsize=1"},
		Settings: primarySettings(pgtest.ArchiveSettings(a.path("wal")), map[string]string{"wal_keep_size": "1GB", "autovacuum": "off"})})
	a.MustSQL(t, "postgres", "create table items as select generate_series(1, 2000) id")
	a.check(a.Basebackup(t.Context(), a.base))
	return a
}

func (a *archivedServer) check(errs ...error) {
	if a.t.Helper(); cmp.Or(errs...) != nil {
		a.t.Fatal(errs)
	}
}

func (a *archivedServer) path(name string) string { return filepath.Join(a.dir, name) }
func (a *archivedServer) restoreCommand() string  { return "cp " + a.path("wal") + "/%f %p" }

const updateItems = "update items set id = id + 1"

// commit runs a statement and archives its WAL. It returns the end of the commit, and the path of the segment.
func (a *archivedServer) commit(sql string) (pg.LSN, string) {
	row := a.MustSQL(a.t, "postgres", sql, "select pg_current_wal_lsn(), pg_walfile_name(pg_switch_wal())")[0]
	a.check(a.WaitTrue(a.t.Context(), "select coalesce(last_archived_wal >= '"+row[1]+"', false) from pg_stat_archiver"))
	return parseLSN(a.t, row[0]), a.path("wal/" + row[1])
}

func (a *archivedServer) args(more ...string) []string {
	return append([]string{"import", a.base, "--restore-command", a.restoreCommand(), "--work-dir", a.path("work"), "-o", "json"}, more...)
}

// checkClean verifies that an import left neither files nor an attached server.
func (a *archivedServer) checkClean(n *nodetest.Node) {
	a.t.Helper()
	if left, _ := os.ReadDir(a.path("work")); len(left) > 0 {
		a.t.Errorf("the work directory still has %v", left)
	}
	waitState(a.t, n, "detached", "")
}

// imports runs an import that must end in a certain way, in the segment of an LSN.
func (a *archivedServer) imports(n *nodetest.Node, code int, end string, at pg.LSN, args ...string) string {
	a.t.Helper()
	var got struct {
		End    string
		Probed bool   `json:"end_probed"`
		Newest pg.LSN `json:"newest_lsn"`
	}
	r := n.Run(a.t.Context(), args...)
	if err := json.Unmarshal([]byte(r.Stdout), &got); err != nil || r.Code != code || got.End != end || got.Probed || got.Newest < at || got.Newest > at|(1<<20-1)+pg.BlockSize {
		a.t.Fatalf("want exit code %d and end %q at %s, got %+v", code, end, at, r)
	}
	a.checkClean(n)
	return r.Stderr
}

// follow starts import --follow, and returns when it has printed a text.
func (a *archivedServer) follow(n *nodetest.Node, text string) *exec.Cmd {
	log, err := os.Create(a.path("log"))
	a.check(err)
	defer log.Close()
	cmd := exec.CommandContext(a.t.Context(), everpage, a.args("--follow", "--server", n.Address())...)
	cmd.Stdout, cmd.Stderr = log, log
	a.check(cmd.Start())
	eventually(a.t, text, func() (bool, string) {
		out, _ := os.ReadFile(log.Name())
		return strings.Contains(string(out), text), string(out)
	})
	return cmd
}

// runSuggested runs the import that a message suggests.
func (a *archivedServer) runSuggested(message string) {
	_, args, _ := strings.Cut(regexp.MustCompile(`everpage import .*`).FindString(message), " ")
	if out, err := exec.Command("sh", "-c", everpage+" "+args).CombinedOutput(); err != nil || args == "" {
		a.t.Errorf("%s: %v\n%s", message, err, out)
	}
}

func TestImportResumes_Slow(t *testing.T) {
	t.Parallel()
	a, n := newArchivedServer(t), newNode(t)
	first, _ := a.commit(updateItems)
	second, _ := a.commit(updateItems)
	third, segment := a.commit(updateItems)
	a.commit(updateItems)
	a.imports(n, 0, "target", first, a.args("--to", first.String(), "--listen", "127.0.0.1")...)
	a.check(os.Rename(segment, a.path("aside")))
	a.imports(n, 1, "hole", second, a.args()...)
	a.check(os.WriteFile(segment, []byte("damaged"), 0o644))
	if text := a.imports(n, 1, "failure", second, a.args()...); !strings.Contains(text, filepath.Base(segment)+" is damaged") {
		t.Error(text)
	}
	a.check(os.Rename(a.path("aside"), segment))

	cmd := a.follow(n, "following the archive")
	waitReadable(t, n, third)
	refused(t, n, 1, []string{"another import"}, a.args()...)
	port := regexp.MustCompile(`port (\d+)`).FindStringSubmatch(n.Must(t, "status", "-o", "json"))[1]
	if _, err := pgtest.Query(t.Context(), "host=127.0.0.1 user=postgres password=wrong port="+port, "select 1"); !strings.Contains(fmt.Sprint(err), "28P01") {
		t.Errorf("a wrong password: %v", err)
	}
	a.check(cmd.Process.Signal(os.Interrupt), cmd.Wait())
	a.checkClean(n)

	cmd = a.follow(n, "following the archive")
	last, _ := a.commit(updateItems)
	waitReadable(t, n, last)
	a.MustSQL(t, "postgres", updateItems)
	attach(t, n, a.Server)
	a.check(cmd.Wait())
	n.Must(t, "rel", "size", "items", "--lsn", first.String(), "--branch", "main")
	a.runSuggested(n.Run(t.Context(), a.args()...).Stderr)
	compareStopped(t, n, a.Server)
}

func TestImportIsInterrupted_Slow(t *testing.T) {
	t.Parallel()
	a, n := newArchivedServer(t), newNode(t)
	a.commit(updateItems)
	for _, state := range []string{"", "importing|catching|streaming", "streaming"} {
		for _, signal := range []syscall.Signal{syscall.SIGINT, syscall.SIGKILL} {
			cmd := a.follow(n, "")
			eventually(t, "state "+state, func() (bool, string) {
				f, _ := n.Status(t.Context())
				_, err := os.Stat(a.path("work/copy/data/base"))
				out, _ := os.ReadFile(a.path("log"))
				return err == nil && regexp.MustCompile(state).MatchString(f.State), string(out)
			})
			a.check(cmd.Process.Signal(signal))
			_ = cmd.Wait() // it has failed or was killed
			if signal == syscall.SIGINT {
				a.checkClean(n)
			}
			waitFollow(t, n, "the end of the stream", func(f nodetest.Follow) bool { return f.State == "detached" || f.State == "waiting" })
		}
	}
	last, _ := a.commit(updateItems)
	a.imports(n, 0, "archive", last, a.args()...)
	attach(t, n, a.Server)
	compareStopped(t, n, a.Server)
}

func TestImportFillsTheNode_Slow(t *testing.T) {
	t.Parallel()
	a := newArchivedServer(t)
	smallDisk(t, a.path("small"), 600<<20)
	n := nodetest.New(t, nodetest.Config{Binary: everpage, Data: a.path("small/node")})
	a.commit(updateItems)
	cmd := a.follow(n, "following the archive")
	first, _ := a.commit(updateItems)
	waitReadable(t, n, first)
	reserves, err := filepath.Glob(a.path("small/node/*/RESERVE"))
	a.check(err, os.Truncate(reserves[0], 0)) // as if it were used up
	free := fill(t, a.path("small"), 0)
	last, _ := a.commit(updateItems)
	err = cmd.Wait()
	if out, _ := os.ReadFile(a.path("log")); err == nil || !strings.Contains(string(out), "not enough disk space on node") ||
		strings.Contains(string(out), "could not detach") {
		t.Fatalf("%v: %s", err, out)
	}
	a.checkClean(n)
	n.Kill9()
	free()
	a.check(n.StartAgain(t.Context()))
	waitReadable(t, n, first)
	a.imports(n, 0, "archive", last, a.args()...)
	attach(t, n, a.Server)
	compareStopped(t, n, a.Server)
}

func TestImportIsRefused_Slow(t *testing.T) {
	t.Parallel()
	a, other, n := newArchivedServer(t), newArchivedServer(t), newNode(t)
	refuses := func(text string, args ...string) {
		t.Helper()
		state := func() string { return n.Must(t, "history", "list") }
		before := strings.Count(state(), "\n")
		refused(t, n, 1, []string{text}, args...)
		if a.checkClean(n); strings.Count(state(), "\n") != before {
			t.Errorf("%s: the histories changed:\n%s", text, state())
		}
	}
	other.commit(updateItems)
	refuses("different database system", "import", a.base, "--restore-command", other.restoreCommand(), "--work-dir", a.path("work"))
	refuses(a.path("wal"), a.args("--pg-bin", a.path("wal"))...)
	smallDisk(t, a.path("small"), 60<<20)
	small := nodetest.New(t, nodetest.Config{Binary: everpage, Data: a.path("small/node")})
	refused(t, small, 1, []string{"not enough disk space: node"}, a.args()...)
	refuses("not enough disk space", "import", a.base, "--work-dir", a.path("small/work"))

	earlier := a.args()
	a.base = a.path("second")
	a.check(a.Basebackup(t.Context(), a.base))
	last, _ := a.commit(updateItems)
	a.imports(n, 0, "archive", last, a.args()...)
	out := n.Must(t, "import", a.base, "--restore-command", "f=%f; cp "+a.path("wal")+"/$f %p", "--work-dir", a.path("work"))
	if !strings.Contains(out, "hole is not ruled out") {
		t.Errorf("an archive that cannot be listed: %s", out)
	}
	refuses("cannot be extended back", earlier...)
	refuses("history, of a different database system", other.args()...)
	a.base = a.path("third")
	a.check(a.Basebackup(t.Context(), a.base))
	refuses("ends before this backup", a.args()...)
}
