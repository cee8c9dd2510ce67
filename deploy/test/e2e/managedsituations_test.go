package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"everpage/cmd/compute/primary/machine"
	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/primarytest"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func (m *managed) awaitValue(sql, value string) {
	m.t.Helper()
	eventually(m.t, sql+" returns "+value, func() (bool, string) {
		ctx, cancel := context.WithTimeout(m.t.Context(), 5*time.Second)
		defer cancel()
		got, err := pgtest.Query(ctx, m.url(), sql)
		return got == value, fmt.Sprint(got, err)
	})
}

func TestPrimaryResumes_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	c := m.create()
	directory := m.awaitHolder(c)
	m.must("create unlogged table scratch as select 1 as i")
	noError(t, c.Stop())
	diagnosed(t, m.node(), "failover", "no primary is running")
	c.Args[slices.Index(c.Args, smallestDisk)] = "128MB"
	noError(t, c.Start())
	if m.awaitHolder(c) != directory {
		t.Error("the directory was replaced")
	}
	want(t, m.url(), "select i from scratch", "1")
	shows(t, m.node(), 0, "status", "of 128 MB")

	// A killed command takes its server along, and the next one waits for the lock to expire.
	server := c.Processes("postgres")
	c.Signal(syscall.SIGKILL)
	c.ExitCode()
	eventually(t, "the server ends", func() (bool, string) {
		line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", server[0]))
		return len(line) == 0, string(line)
	})
	noError(t, c.Start())
	m.awaitOtherDirectory(directory)
	m.awaitDirectories(c, 1)
}

func TestPrimaryKeepsItsQuorum_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	m.create()
	m.startLoad()
	shows(t, m.node(), 0, "status", `ANY 1 \("node1"\)$`)

	for _, name := range []string{"node2", "node3", "node4"} {
		m.nodes = append(m.nodes, joinNode(t, name, m.nodes[0], m.args...))
	}
	shows(t, m.node(), 0, "status", `"node1", "node2", "node3"\)$`)
	m.node().Must(t, "node", "drain", "node2")
	shows(t, m.node(), 0, "status", `ANY 2 \("node1", "node3", "node4"\)$`)
	m.wantNoLogin()

	m.nodes[2].Kill9()
	m.wantCommits()
	directory := m.awaitHolder(m.agents[0])
	m.killProcess(m.agents[0], "mount --overlay")
	m.awaitOtherDirectory(directory)
	m.wantCommits()
}

func TestPrimaryPausesWithoutNodes_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	holder := m.create()
	m.addSpare()
	directory := m.awaitHolder(holder)
	conn, err := ledger.Dial(m.url())(t.Context())
	noError(t, err)
	defer conn.Close(t.Context())

	m.nodes[0].Kill9()
	m.awaitLog(holder, "the server is paused")
	answered := make(chan error, 1)
	go func() { answered <- conn.Ping(t.Context()) }()
	select {
	case err := <-answered:
		t.Fatalf("the server has answered without the lock: %v", err)
	case <-time.After(4 * time.Second):
	}
	noError(t, m.nodes[0].StartAgain(t.Context()))
	noError(t, <-answered)
	if m.awaitHolder(holder) != directory {
		t.Error("an outage of the nodes has caused a failover")
	}
}

func TestPrimaryOutlivesItsNodes_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	holder := m.create()
	spare := m.addSpare()
	m.startLoad()
	m.wantCommits()
	m.node().Must(t, "backup", "now")
	m.wantCommits()
	directory := m.awaitHolder(holder)

	// The holder alone has the last commits, and is the last to return.
	m.killNodes()
	thaw := holder.Freeze()
	m.recoverNode()
	m.awaitLog(spare, "wait for "+nameOf(t, holder))
	shows(t, m.node(), 0, "status", "would be refused: .*history resume")
	thaw()
	if m.awaitHolder(holder) != directory {
		t.Error("the spare has not waited")
	}
	m.wantCommits()

	m.awaitView("a take-over is possible", func(v *pb.PrimaryView) bool { return v.Refusal == "" })
	noError(t, holder.KillMachine())
	m.awaitHolder(spare)
	m.wantCommits()
}

func TestPrimaryReturnsFromTheStoreAlone_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	lost := m.create()
	m.must("create table log as select 1 as i")
	n := m.nodes[0]
	n.Must(t, "backup", "now")
	noError(t, lost.KillMachine())
	m.killNodes()
	m.recoverNode()

	c := m.addSpare()
	m.addSpare()
	m.awaitLog(c, "history resume")
	output(t, n, "history", "resume")
	m.awaitLog(c, "fail-over --force")
	output(t, n, "history", "fail-over", "--force")
	m.awaitValue(countLog, "1")
	m.commitOn(m.url() + "&sslmode=require")
	m.wantNoLogin()
}

func TestPrimaryIsSetBack_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	c := m.create()
	m.must("create table log as select 1 as i")
	xid := mustQuery(t, m.url(), "with gone as (delete from log returning 1) select txid_current() from gone")
	wantText(t, output(t, m.node(), "history", "fail-over", "--xid", xid, "--before"), c.Home())
	m.awaitValue(countLog, "1")
	m.must("insert into log values (2)", createPhysicalSlot)

	noError(t, c.Stop())
	noError(t, c.Start())
	m.awaitValue(countLog, "2")
	output(t, m.node(), "history", "fail-over")
	m.awaitValue(userSlots, "replica")
	want(t, m.url(), countLog, "2")
}

func TestPrimaryIsHandedOverAndLeft_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	s := newSuccessionOf(t, smallPrimaryConfig(t, nil), m.nodes...)
	m.node().Must(t, "backup", "now")
	c := m.newAgent()
	m.startSpare(c, c.CreateArgs()...)
	m.awaitLog(c, "did not start")
	noError(t, s.primary.Restart(t.Context()))
	commit(t, s.primary, 1, 1)
	caughtUp(t, m.node(), s.primary)

	s.primary.MustSQL(t, "postgres", createPhysicalSlot)
	refused(t, m.node(), 1, []string{"replica", "--force"}, "history", "hand-over")
	s.primary.MustSQL(t, "postgres", "select pg_drop_replication_slot('replica')", "create unlogged table staged (i int)")
	caughtUp(t, m.node(), s.primary)
	refused(t, m.node(), 1, []string{"unlogged", "--force"}, "history", "hand-over")
	s.primary.MustSQL(t, "postgres", "drop table staged")
	caughtUp(t, m.node(), s.primary)
	output(t, m.node(), suggested(t, c.Log(), "history hand-over")...)
	noError(t, s.primary.Kill9(t.Context()))
	m.awaitLog(c, "not been shut down cleanly")
	noError(t, s.primary.StartAgain(t.Context()))
	commit(t, s.primary, 2, 3)
	caughtUp(t, m.node(), s.primary)
	noError(t, s.primary.Stop(withPatience(t), pgtest.Fast))
	m.awaitHolder(c)
	want(t, m.url(), countLog, "3")
	m.wantNoLogin()
	shows(t, m.node(), 0, "status", `ANY 1 \("node1"\)$`)

	noError(t, c.Stop())
	refused(t, m.node(), 1, []string{"everpage attach"}, s.takeOver("plain", "--advertise", fmt.Sprint("127.0.0.1:", freePort(t)))...)
	wantText(t, output(t, m.node(), s.takeOver("plain")...), "shut down cleanly")
	noError(t, c.Start())
	plain := s.start("plain", 0)
	attach(t, m.node(), plain)
	commitSynchronously(t, plain)
	m.awaitDirectories(c, 0)
	want(t, plain.URI("postgres"), countLog, "3")
	want(t, plain.URI("postgres"), "show restart_after_crash", "on")
}

func TestPrimaryWithWrongSettings_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	c := m.create()
	m.must("alter system set max_connections = 1")
	noError(t, c.Stop())
	noError(t, c.Start())
	shows(t, m.node(), 1, "doctor", "-- -c NAME=VALUE")
	noError(t, c.Stop())
	c.Options = append(c.Options, "-c", "max_connections=100", "-c", "work_mem=77MB")
	noError(t, c.Start())
	m.awaitHolder(c)
	m.must("alter system reset max_connections", "select pg_reload_conf()")
	m.node().Must(t, "backup", "now")

	spare := m.addSpare()
	noError(t, c.KillMachine())
	m.awaitHolder(spare)
	want(t, m.url(), "show work_mem", "4MB")
}

// The nodes are still dividing their shards, and the spare asks for the lock whenever it is free.
func TestCreationOnNewNodes_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 3)
	spare, creator := m.newAgent(), m.newAgent()
	noError(t, spare.Start())
	m.awaitLog(spare, "an agent with --create")
	m.createOn(creator)

	log := creator.Log()
	if strings.Count(log, "creating the database") != 1 || strings.Count(log, "taking over") != 1 || strings.Contains(log, "does not run the primary") {
		t.Error("the first attempt has not succeeded")
	}
	if strings.Contains(spare.Log(), "taking over") {
		t.Error("the spare has tried to become the first holder")
	}
	m.wantNoLogin()
	wantText(t, log, "retention=7d")
	wantText(t, m.node().Must(t, "retention", "show"), "retention 7d")
	want(t, m.url(), "show max_wal_senders", "10")
	shows(t, m.node(), 0, "status", "^spare .*"+spare.Address+"$", `ANY 2 \("node1", "node2", "node3"\)$`)
	m.node().Must(t, "verify")
	healthy(t, m.node(), "in a new database")
}

func TestCreationWithTheUsersAccessRules_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	rules := filepath.Join(sharedDirectory(t), "pg_hba.conf")
	noError(t, os.WriteFile(rules, []byte("host postgres postgres 127.0.0.1/32 trust\n"), 0o644))
	c := m.newAgent()
	c.Options = append(c.Options, "-c", "hba_file="+rules)
	m.createOn(c)
	want(t, m.url(), "show hba_file", rules)
}

func TestCreationKeepsAChosenRetention_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	m.node().Must(t, "retention", "set", "forever")
	m.create()
	wantText(t, m.node().Must(t, "retention", "show"), "retention forever")
}

func TestPrimaryIsLeftForAnAttachedServer_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	c := m.create()
	n := m.node()
	stopLoad := m.startLoad()
	m.wantCommits()
	refused(t, n, 1, []string{"stop that command first"}, "detach")
	refused(t, n, 1, []string{"stop that command first"}, "attach", newPrimary(t).URI("postgres"))
	m.wantCommits()
	noError(t, c.Stop())
	stopLoad()

	dir := filepath.Join(sharedDirectory(t), "plain")
	wantText(t, output(t, n, "restore", dir, "--in-place", "--take-over"), "shut down cleanly", "everpage attach")
	hba := "local all all trust\nhost all,replication all 127.0.0.1/32 trust\n"
	noError(t, os.WriteFile(filepath.Join(dir, "pg_hba.conf"), []byte(hba), 0o600))
	plain := openServer(t, dir, pgtest.Config{Dir: dir + ".server"})
	output(t, n, "attach", plain.URI("postgres"), "--wait", "--quiet")
	rows, err := ledger.Read(withPatience(t), plain.URI("postgres"), ledger.SelectRows)
	noError(t, err)
	if missing := rows.Missing(m.ledger.Commits()); len(missing) > 0 {
		t.Errorf("%d confirmed commits are lost, first %+v", len(missing), missing[0])
	}

	noError(t, c.Start())
	m.awaitLog(c, "a server that this command did not start")
	m.awaitDirectories(c, 0)
	commitSynchronously(t, plain)
	compareStopped(t, n, plain)
}

func TestCreationIsGuarded_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	m.nodes[0] = m.nodes[0].Source("shop")
	m.makeToken()
	interrupted, c := m.newAgent(), m.newAgent()
	noError(t, c.Start())
	m.awaitLog(c, "an agent with --create")
	noError(t, c.Stop())

	noError(t, interrupted.Start(interrupted.CreateArgs()...))
	eventually(t, "the seed is attached", func() (bool, string) {
		f, err := m.node().Status(t.Context())
		return err == nil && f.State != "detached", fmt.Sprint(f, err)
	})
	noError(t, interrupted.KillMachine())
	noError(t, c.Start(c.CreateArgs()...))
	m.awaitHolder(c)
	noError(t, c.Stop())

	m.nodes[0] = m.nodes[0].Source("shpo")
	m.makeToken()
	noError(t, c.Start(c.CreateArgs()...))
	if code := c.ExitCode(); code != 1 || !strings.Contains(c.Log(), "this directory has held one") || len(c.Directories()) != 1 {
		t.Errorf("exit code %d with the directories %v", code, c.Directories())
	}

	foreign := m.newAgent()
	noError(t, os.MkdirAll(filepath.Join(foreign.Home(), "base"), 0o700))
	noError(t, foreign.Start(foreign.CreateArgs()...))
	if code := foreign.ExitCode(); code != 1 || !strings.Contains(foreign.Log(), "neither empty") {
		t.Errorf("exit code %d", code)
	}
}

func TestTokenIsForTheExportedSource(t *testing.T) {
	t.Parallel()
	n := newManaged(t, 1).node()
	cmd := exec.CommandContext(withPatience(t), everpage, "--server", n.Address(), "cert", "token", "app-machines")
	cmd.Env = append(os.Environ(), "EVERPAGE_SOURCE=app")
	cmd.Stderr = t.Output()
	noError(t, cmd.Run())
	shows(t, n, 0, "cert list", "^app-machines .* app *$")
}

func TestTokenRunsOnlyAPrimary_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	c := m.create()
	certificate := filepath.Join(c.Home(), machine.CertificateFile)
	for _, command := range []string{"detach --force", "retention set 1s --yes", "history fail-over", "cert token other", "cert issue x", "branch create dev"} {
		refused(t, m.node(), 1, []string{"may not"}, append(strings.Fields(command), "--tls-cert", certificate)...)
	}
	home := newCloneHome(t, m.node())
	refused(t, m.node(), 1, []string{"role primary"},
		"restore", filepath.Join(sharedDirectory(t), "next"), "--in-place", "--take-over", "--mount", "--clones", home.Dir, "--tls-cert", certificate)

	m.node().Must(t, "cert", "revoke", "db")
	m.awaitLog(c, "the server is paused")
	m.makeToken()
	m.awaitHolder(c)
}

func TestUnfitCopiesDoNotKeepThePrimary_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	holder := m.create()
	unfit := m.newAgent()
	unfit.Options = []string{"-c", "shared_preload_libraries=missing"}
	noError(t, unfit.Start())
	wantText(t, diagnosed(t, m.node(), "failover", "could not take over").Cause, "shared_preload_libraries lists missing")

	// This one passes the check of its machine, but its server cannot start.
	failing := m.newAgent()
	failing.Options = []string{"-c", "max_connections=1"}
	m.startSpare(failing)
	noError(t, holder.Stop())
	m.awaitLog(failing, "exited before it could send any WAL")
	noError(t, holder.Start())
	m.awaitHolder(holder)
	m.commitOn(primarytest.URL(holder))
}
