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

	"everpage/cmd/primary/machine"
	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/primarytest"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

const showQuorum = "show synchronous_standby_names"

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
	m.must("alter system set synchronous_standby_names = ''", "select pg_reload_conf()")
	m.awaitLog(m.copies[0], "which only this command may change")
	m.awaitValue(showQuorum, `ANY 1 ("node1")`)

	for _, name := range []string{"node2", "node3", "node4"} {
		m.nodes = append(m.nodes, joinNode(t, name, m.nodes[0], m.args...))
	}
	shows(t, m.node(), 0, "status", `"node1", "node2", "node3"\)$`)
	m.node().Must(t, "node", "drain", "node2")
	shows(t, m.node(), 0, "status", `"node1", "node3", "node4"\)$`)
	want(t, m.url(), showQuorum, `ANY 2 ("node1", "node3", "node4")`)

	m.nodes[2].Kill9()
	m.wantCommits()
	directory := m.awaitHolder(m.copies[0])
	m.killProcess(m.copies[0], "mount --overlay")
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
	n := m.nodes[0]
	n.Kill9()
	thaw := holder.Freeze()
	noError(t, os.RemoveAll(n.Data()))
	n.SetArgs(append(m.args, "--recover")...)
	noError(t, n.StartAgain(t.Context()))
	m.makeToken()
	m.awaitLog(spare, "the old primary alone may have the last commits")
	shows(t, n, 0, "status", "would be refused: .*fail-over --force")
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
	n.Kill9()
	noError(t, os.RemoveAll(n.Data()))
	n.SetArgs(append(m.args, "--recover")...)
	noError(t, n.StartAgain(t.Context()))
	m.makeToken()

	c := m.addSpare()
	m.addSpare()
	m.awaitLog(c, "fail-over --force")
	forced := make(chan nodetest.Result, 1)
	go func() { forced <- n.Run(t.Context(), "history", "fail-over", "--force") }()
	cure := diagnosed(t, n, "failover", "do not stream").Cure
	password := filepath.Join(t.TempDir(), "password")
	noError(t, os.WriteFile(password, []byte("new\n"), 0o600))
	m.awaitValue(countLog, "1")
	m.must(strings.Replace(strings.Split(cure, `"`)[1], "...", "new", 1))
	output(t, n, "attach", strings.Split(cure, `"`)[3], "--password-file", password)
	if result := <-forced; result.Code != 0 {
		t.Errorf("fail-over: %+v", result)
	}
	m.commitOn(m.url())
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
	c := m.newCopy()
	m.startSpare(c, c.CreateArgs()...)
	m.awaitLog(c, "did not start")
	noError(t, s.primary.Restart(t.Context()))
	commit(t, s.primary, 1, 1)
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
	want(t, m.url(), showQuorum, `ANY 1 ("node1")`)

	noError(t, c.Stop())
	port := freePort(t)
	wantText(t, output(t, m.node(), s.takeOver("plain", "--advertise", fmt.Sprint("127.0.0.1:", port))...), "shut down cleanly")
	noError(t, c.Start())
	plain := s.start("plain", port)
	commitSynchronously(t, plain)
	m.awaitDirectories(c, 0)
	want(t, plain.URI("postgres"), countLog, "3")
	want(t, plain.URI("postgres"), "show restart_after_crash", "on")
}

func TestPrimaryWithWrongSettings_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	c := m.create()
	data := filepath.Join(c.Home(), "data")
	key, cert := filepath.Join(data, "server.key"), filepath.Join(data, "server.crt")
	noError(t, exec.Command("openssl", "req", "-x509", "-nodes", "-newkey", "rsa:2048", "-subj", "/CN=db", "-keyout", key, "-out", cert).Run())
	m.must("alter system set ssl = on", "select pg_reload_conf()")
	shows(t, m.node(), 1, "doctor", "a failover would turn TLS off")

	m.must("alter system reset ssl", "alter system set max_wal_senders = 1", "alter system set wal_level = minimal")
	noError(t, c.Stop())
	noError(t, c.Start())
	shows(t, m.node(), 1, "doctor", "-- -c NAME=VALUE")
	noError(t, c.Stop())
	c.Options = append(c.Options, "-c", "wal_level=replica", "-c", "max_wal_senders=10", "-c", "work_mem=77MB")
	noError(t, c.Start())
	m.awaitHolder(c)
	m.must("alter system reset wal_level", "alter system reset max_wal_senders", "select pg_reload_conf()")
	m.node().Must(t, "backup", "now")

	spare := m.addSpare()
	noError(t, c.KillMachine())
	m.awaitHolder(spare)
	want(t, m.url(), "show work_mem", "4MB")
}

func TestCreationIsGuarded_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	m.nodes[0] = m.nodes[0].Source("shop")
	m.makeToken()
	interrupted, c := m.newCopy(), m.newCopy()
	noError(t, c.Start())
	m.awaitLog(c, "a copy with --create")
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

	foreign := m.newCopy()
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
	unfit := m.newCopy()
	unfit.Options = []string{"-c", "shared_preload_libraries=missing"}
	noError(t, unfit.Start())
	wantText(t, diagnosed(t, m.node(), "failover", "could not take over").Cause, "shared_preload_libraries lists missing")

	// This one listens on another port than it advertises.
	unreachable := m.newCopy()
	unreachable.Options = []string{"-p", fmt.Sprint(freePort(t))}
	m.startSpare(unreachable)
	noError(t, holder.Stop())
	m.awaitLog(unreachable, "the nodes have not found the server")
	noError(t, holder.Start())
	m.awaitLog(unreachable, "given way")
	m.awaitHolder(holder)
	m.commitOn(primarytest.URL(holder))
}
