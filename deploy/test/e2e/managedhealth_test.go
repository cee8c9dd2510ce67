package e2e

// This file tests that a sick primary is replaced, and that a healthy one is not.

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/primarytest"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/retry"
)

// pastStuck is longer than a holder waits for a part that is silent.
const pastStuck = 35 * time.Second

func (m *managed) postmasterOf(c *primarytest.Agent) int {
	m.t.Helper()
	firstLine, _, _ := strings.Cut(textOfFile(m.t, filepath.Join(c.Home(), "data", "postmaster.pid")), "\n")
	postmaster, err := strconv.Atoi(firstLine)
	noError(m.t, err)
	return postmaster
}

// mountOf returns the process that serves a holder's data directory.
func (m *managed) mountOf(c *primarytest.Agent) int {
	m.t.Helper()
	pids := c.Processes("mount --overlay")
	if len(pids) == 0 {
		m.t.Fatal("the agent has no mount")
	}
	return pids[len(pids)-1]
}

// wantSameServer requires that an agent commits with the server that it had.
func (m *managed) wantSameServer(c *primarytest.Agent, postmaster int) {
	m.t.Helper()
	m.awaitHolder(c)
	if m.postmasterOf(c) != postmaster {
		m.t.Fatal("a healthy primary was replaced")
	}
}

func TestHungServerIsReplaced_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	first := m.create()
	second := m.addSpare()
	m.startLoad()
	m.wantCommits()
	noError(t, syscall.Kill(m.postmasterOf(first), syscall.SIGSTOP))
	directory := m.awaitHolder(second)
	m.awaitLog(first, "its server has not answered")
	m.wantCommits()

	gaveWay := time.Now()
	m.awaitSpare(first)
	if time.Since(gaveWay) > time.Minute {
		t.Error("the former holder was distrusted for its server's fault")
	}

	noError(t, first.Stop())
	noError(t, syscall.Kill(m.mountOf(second), syscall.SIGSTOP))
	m.awaitOtherDirectory(directory) // on the same machine
	m.wantCommits()
}

func TestSuspendedFailoverKeepsAHungServer_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	first := m.create()
	second := m.addSpare()
	m.node().Must(t, "history", "fail-over", "--suspend")
	shows(t, m.node(), 0, "status", "^failover +suspended")
	wantText(t, m.node().Run(t.Context(), "doctor").Stdout, "failover is suspended", "history fail-over --cancel")

	postmaster := m.postmasterOf(first)
	noError(t, syscall.Kill(postmaster, syscall.SIGSTOP))
	noError(t, retry.Sleep(t.Context(), pastStuck))
	noError(t, syscall.Kill(postmaster, syscall.SIGCONT))
	m.wantSameServer(first, postmaster)

	noError(t, first.Stop())
	m.awaitLog(second, "failover is suspended")
	m.node().Must(t, "history", "fail-over", "--cancel")
	m.awaitHolder(second)
}

// lockCatalog makes every login wait for some time, with a ready spare.
func lockCatalog(t *testing.T, duration time.Duration) {
	m := newManaged(t, 1)
	holder := m.create()
	m.addSpare()
	postmaster := m.postmasterOf(holder)
	conn := openSession(t, m.url())
	_, err := conn.Exec(t.Context(), "begin; lock pg_authid")
	noError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	if _, err := pgtest.Query(ctx, m.url(), "select 1"); err == nil {
		t.Fatal("a login has not waited")
	}
	noError(t, retry.Sleep(t.Context(), duration))
	_, err = conn.Exec(t.Context(), "commit")
	noError(t, err)
	m.wantSameServer(holder, postmaster)
}

func TestLockedCatalogIsNoSickness_Slow(t *testing.T) {
	t.Parallel()
	lockCatalog(t, pastStuck)
}

func TestShutdownWaitsForNoArchiveOrShell_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	first := m.create()
	m.restartWith(first, "archive_mode = on", "archive_command = 'sleep 1000'")
	second := m.addSpare()
	m.must("create unlogged table scratch as select 7 as n", "select pg_switch_wal()")
	eventually(t, "the archiver waits", func() (bool, string) { return len(first.Processes("sleep 1000")) > 0, "" })
	shell := exec.CommandContext(t.Context(), "sleep", "1000")
	shell.Dir = filepath.Join(first.Home(), "data")
	noError(t, shell.Start())
	t.Cleanup(func() { _ = shell.Wait() }) // it is killed

	first.Signal(syscall.SIGTERM)
	m.awaitHolder(second)
	want(t, m.url(), "select n from scratch", "7")
	want(t, m.url(), "select count(*) > 0 from pg_ls_archive_statusdir() where name like '%.ready'", "t")
	if code := first.ExitCode(); code != 0 {
		t.Errorf("exit code %d", code)
	}
}

func TestSpareWithTheHoldersAddressIsNotReady(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	holder := m.create()
	twin := m.newAgentIn(sharedDirectory(t), holder.Address)
	twin.Options = append(twin.Options, "-p", fmt.Sprint(freePort(t)))
	noError(t, twin.Start())
	m.awaitView("the spare is not ready", func(v *pb.PrimaryView) bool {
		return len(v.Spares) == 1 && strings.Contains(v.Spares[0].Problem, "correct its --advertise")
	})
}

func TestWrongOptionsEndTheCommand(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	for message, spoil := range map[string]func(*primarytest.Agent){
		"no_such_setting": func(c *primarytest.Agent) { c.Options = append(c.Options, "-c", "no_such_setting=1") },
		"--pg-bin":        func(c *primarytest.Agent) { c.Args = append(c.Args, "--pg-bin", t.TempDir()) },
		"--http":          func(c *primarytest.Agent) { c.Args = append(c.Args, "--http", "8008") },
		"--alias":         func(c *primarytest.Agent) { c.Args = append(c.Args, "--alias", "two words") },
		"invalid locale":  func(c *primarytest.Agent) { c.Wrapper = []string{"env", "LC_ALL=xx_XX"} },
	} {
		c := m.newAgent()
		create := c.CreateArgs()
		spoil(c)
		noError(t, c.Start(create...))
		eventually(t, "the command ends with "+message, func() (bool, string) { return !c.Running(), c.Log() })
		if c.ExitCode() == 0 {
			t.Errorf("%s: exit code 0", message)
		}
		wantText(t, c.Log(), message)
	}
}
