package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

type importPlan struct {
	Timeline     int
	UsesKeptCopy bool `json:"uses_kept_copy"`
}

func (a *archivedServer) plan(n *nodetest.Node, more ...string) (p importPlan) {
	a.t.Helper()
	a.check(json.Unmarshal([]byte(n.Must(a.t, append(a.args(more...), "--dry-run")...)), &p))
	return p
}

// A test restore has left timeline 2 in the archive, while production stays on timeline 1.
func TestImportAmongTimelines_Slow(t *testing.T) {
	t.Parallel()
	a, n := newArchivedServer(t), newNode(t)
	a.commit(updateItems)
	test, err := a.Standby(t.Context(), "test", pgtest.Config{})
	a.check(err)
	pgtest.CloseWith(t, test)
	test.MustSQL(t, "postgres", "select pg_promote()")
	(&archivedServer{Server: test, t: t, dir: a.dir}).commit(updateItems)
	last, _ := a.commit(updateItems)

	refused(t, n, 1, []string{"competing timelines", "timeline 1 (last commit", "--primary"}, a.args()...)
	if p := a.plan(n, "--primary", a.URI("postgres")); p.Timeline != 1 {
		t.Errorf("the plan is %+v", p)
	}
	a.checkClean(n)
	n.Must(t, a.args("--timeline", "2")...)
	r := n.Run(t.Context(), a.args("--timeline", "1")...)
	if r.Code != 1 || !strings.Contains(r.Stderr, "has left this timeline") {
		t.Fatalf("%+v", r)
	}
	a.runSuggested(r.Stderr)
	waitReadable(t, n.Source("imported"), last)
}

// The settings of other commands neither make import connect, nor keep it from importing.
func TestImportIgnoresOtherSettings_Slow(t *testing.T) {
	t.Parallel()
	a, n := newArchivedServer(t), newNode(t)
	a.commit(updateItems)
	cmd := exec.Command(everpage, a.args("--server", n.Address())...)
	cmd.Env = append(cmd.Environ(), "EVERPAGE_PRIMARY="+a.URI("postgres"), "EVERPAGE_DRY_RUN=true", "EVERPAGE_KEEP_COPY=true")
	out, err := cmd.Output()
	if err != nil || !strings.Contains(string(out), `"end": "archive"`) {
		t.Errorf("%v: %s", err, out)
	}
	a.checkClean(n)
}

func TestImportKeepsItsCopy_Slow(t *testing.T) {
	t.Parallel()
	a, n := newArchivedServer(t), newNode(t)
	a.commit(updateItems)
	n.Must(t, a.args("--keep-copy")...)

	// The command stalls at a segment, so that the signal finds the replay in the middle of the archive.
	a.commit(updateItems)
	a.commit("checkpoint")
	a.commit(updateItems)
	_, slow := a.commit(updateItems)
	stall := fmt.Sprintf("if [ %s/%%f = %s ]; then touch %s; sleep 600; fi; %s", a.path("wal"), slow, a.path("stalled"), a.restoreCommand())
	cmd := exec.CommandContext(t.Context(), everpage, "import", a.base, "--restore-command", stall, "--work-dir", a.path("work"),
		"--keep-copy", "--server", n.Address())
	var output strings.Builder
	cmd.Stderr = &output
	a.check(cmd.Start())
	eventually(t, "the stalled command", func() (bool, string) {
		_, err := os.Stat(a.path("stalled"))
		return err == nil, fmt.Sprint(err)
	})
	a.check(cmd.Process.Signal(syscall.SIGINT))
	if err := cmd.Wait(); err == nil || !a.plan(n).UsesKeptCopy {
		t.Fatalf("the copy is not usable after an interruption: %v\n%s", err, &output)
	}

	// The next import cannot copy the backup, and gets a commit that is not archived.
	a.check(os.RemoveAll(a.base + "/base"))
	last := parseLSN(t, a.MustSQL(t, "postgres", updateItems, "select pg_current_wal_lsn()")[0][0])
	a.imports(n, 0, "primary", last, a.args("--primary", a.URI("postgres"))...)
	if slots := a.MustSQL(t, "postgres", "select count(*) from pg_replication_slots")[0][0]; slots != "0" {
		t.Errorf("the primary has %s slots", slots)
	}
	attach(t, n, a.Server)
	compareStopped(t, n, a.Server)
}

// The snapshot is of a server under load, with pages on disk that are much newer than its checkpoint.
func TestImportOfASnapshot_Slow(t *testing.T) {
	t.Parallel()
	a, n := newArchivedServer(t), newNode(t)
	a.MustSQL(t, "postgres", "alter system set shared_buffers = '512kB'")
	a.check(a.Restart(t.Context()))
	a.MustSQL(t, "postgres", "create index on items (id)", "insert into items select generate_series(1, 20000)", "checkpoint", updateItems)
	loaded := make(chan error)
	go func() {
		_, err := a.SQL(t.Context(), "postgres", updateItems, "vacuum items", updateItems, updateItems)
		loaded <- err
	}()
	a.check(a.WaitTrue(t.Context(), "select min(id) > 2 from items"))
	a.base = a.path("disk")
	const freeze = `kill -STOP $0; children=$(cat /proc/$0/task/$0/children); kill -STOP $children || true
		trap 'kill -CONT $0 $children || true' EXIT; cp -a $1 $2`
	a.check(exec.Command("sh", "-ec", freeze, fmt.Sprint(a.Pid()), a.DataDir(), a.base).Run(), <-loaded)
	last, _ := a.commit(updateItems)
	a.runSuggested(n.Run(t.Context(), a.args()...).Stderr)
	waitReadable(t, n, last)
	attach(t, n, a.Server)
	compareStopped(t, n, a.Server)
}

// A parent row is always newer than an import. The refusal leads to attach, after which the undo can tell that it is the same.
func TestUndoAfterImportFromABusyPrimary_Slow(t *testing.T) {
	t.Parallel()
	a, n := newArchivedServer(t), newNode(t)
	a.commit(`create table customers (id int primary key, visits int); insert into customers values (1, 0);
		create table orders (id int primary key, customer int references customers); insert into orders values (1, 1)`)
	xid := a.MustSQL(t, "postgres", "delete from orders returning txid_current()")[0][0]
	n.Must(t, a.args("--primary", a.URI("postgres"))...)
	const visit = "update customers set visits = visits + 1"
	a.MustSQL(t, "postgres", visit)
	undo := []string{"undo", "--xid", xid, "--into", a.URI("postgres"), "--apply", "--clones", newCloneHome(t, n).Dir}
	refused(t, n, 1, []string{"everpage attach CONNINFO --wait"}, undo...)
	attach(t, n, a.Server)
	a.MustSQL(t, "postgres", visit)
	n.Must(t, undo...)
	if got := a.MustSQL(t, "postgres", "select (orders.id, visits) from orders, customers"); fmt.Sprint(got) != "[[(1,2)]]" {
		t.Errorf("got %v", got)
	}
}

func TestAttachToADelayedStandbyOfAnArchive_Slow(t *testing.T) {
	t.Parallel()
	a, n := newArchivedServer(t), newNode(t)
	settings := map[string]string{"primary_conninfo": "", "restore_command": a.restoreCommand(), "recovery_min_apply_delay": "8h"}
	standby, err := a.Standby(t.Context(), "late", pgtest.Config{})
	a.check(err)
	pgtest.CloseWith(t, standby)
	for name, value := range settings {
		standby.MustSQL(t, "postgres", fmt.Sprintf("alter system set %s = '%s'", name, value))
	}
	a.check(standby.Restart(t.Context()))
	r := n.Run(t.Context(), "attach", standby.URI("postgres"), "--from-standby", "--dry-run")
	if !strings.Contains(r.Stdout+r.Stderr, "everpage import") {
		t.Errorf("%+v", r)
	}
}
