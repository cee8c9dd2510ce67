package e2e

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"everpage/deploy/test/pgtest"
)

// takeOver returns the arguments of a command.
func (s *succession) takeOver(name string, flags ...string) []string {
	return s.restore(name, append([]string{"--in-place", "--take-over"}, flags...)...)
}

// wantFence checks whether a take-over is pending.
func (s *succession) wantFence(pending bool) {
	s.t.Helper()
	if status := s.node.Must(s.t, "status"); strings.Contains(status, "take-over is pending") != pending {
		s.t.Fatalf("want a pending take-over: %v; the status is:\n%s", pending, status)
	}
}

// awaitCatchUp waits until a synchronous node has the primary's WAL. A node that has just begun to stream may lack some,
// and a take-over from a running primary is then refused.
func (s *succession) awaitCatchUp() {
	s.t.Helper()
	commitSynchronously(s.t, s.primary)
}

// refusesLoss expects a take-over to be refused without a fence, and returns the flag that is offered to accept the loss.
func (s *succession) refusesLoss(reason string) (target string) {
	s.t.Helper()
	r := s.node.Run(s.t.Context(), s.takeOver("next", "--mount")...)
	s.t.Log(r.Stderr)
	offer := regexp.MustCompile(`could lose commits.* --lsn (\S+)`).FindStringSubmatch(r.Stderr)
	if r.Code != 1 || offer == nil || !strings.Contains(r.Stderr, reason) {
		s.t.Fatalf("exit code %d, want a refusal with %q:\n%s", r.Code, reason, r.Stdout)
	}
	s.wantFence(false)
	return "--lsn=" + offer[1]
}

// acceptLoss takes over at a target, and checks that only the successor can be attached.
func (s *succession) acceptLoss(target string) {
	s.t.Helper()
	output(s.t, s.node, s.takeOver("next", "--mount", target)...)
	s.wantFence(true)
	refused(s.t, s.node, 1, []string{"not the successor"}, "attach", s.primary.URI("postgres"))
	next := s.start("next", 0)
	output(s.t, s.node, "attach", next.URI("postgres"), "--wait", "--quiet")
	s.wantFence(false)
	commitSynchronously(s.t, next)
	compareStopped(s.t, s.node, next)
}

const waitingCommits = "select count(*) from pg_stat_activity where wait_event = 'SyncRep'"

// holdCommit starts a commit on a server from which no node streams, and returns once it waits for one.
func holdCommit(t *testing.T, s *pgtest.Server) <-chan error {
	t.Helper()
	waitValue(t, s, "select count(*) from pg_stat_replication where state <> 'startup'", "0")
	ctx, outcome := withPatience(t), make(chan error, 1)
	go func() {
		_, err := s.SQL(ctx, "postgres", "insert into log values (-1)")
		outcome <- err
	}()
	waitValue(t, s, waitingCommits, "1")
	return outcome
}

func TestTakeOver(t *testing.T) {
	t.Parallel()
	s := newSuccession(t, "node1", newNode(t))
	refused(t, s.node, 2, []string{"requires --in-place"}, s.restore("next", "--take-over")...)
	refused(t, s.node, 1, []string{"still answers", "--mount"}, s.takeOver("next")...)
	commitSynchronously(t, s.primary)
	commit(t, s.primary, 1, 5)

	text := output(t, s.node, s.takeOver("next", "--mount")...)
	wantText(t, text, "fenced, but still running")
	if steps, _, _ := strings.Cut(text, "\nnote:"); !strings.Contains(steps, "pg_ctl -D "+s.dir("next")+" start") {
		t.Errorf("the start command does not precede the notes:\n%s", text)
	}
	holdCommit(t, s.primary)
	next := s.start("next", s.spare)
	commitSynchronously(t, next)
	want(t, next.URI("postgres"), countLog, "5")
	want(t, next.URI("postgres"), "show synchronous_standby_names", "node1")

	refused(t, s.node, 1, []string{"is complete"}, suggested(t, text, "history give-back")...)
	refused(t, s.node, 1, []string{"old primary"}, "attach", s.primary.URI("postgres"))
	want(t, s.primary.URI("postgres"), waitingCommits, "1")
}

func TestTakeOverRefusesLoss_Slow(t *testing.T) {
	t.Parallel()
	t.Run("asynchronous", func(t *testing.T) {
		s := newSuccession(t, "", newNode(t))
		s.refusesLoss("can commit without the nodes")
		setSynchronous(t, s.primary, "ANY 1 (node1, other)")
		s.refusesLoss("by other alone")
		setSynchronous(t, s.primary, "node1")
		reconfigure(t, s.primary, "synchronous_commit", "local")
		waitValue(t, s.primary, "show synchronous_commit", "local")
		target := s.refusesLoss("synchronous_commit")
		commitSynchronously(t, s.primary)
		s.acceptLoss(target)
	})
	t.Run("detached", func(t *testing.T) {
		s := newSuccession(t, "", newNode(t))
		s.node.Must(t, "detach")
		s.acceptLoss(s.refusesLoss("no primary is attached"))
	})
	t.Run("base backup", func(t *testing.T) {
		s := newSuccession(t, "", newNode(t))
		gate := newBackupGate(t, s.primary, "postgres")
		s.node.Must(t, "attach", gate.uri, "--new-history")
		eventually(t, "the base backup begins", func() (bool, string) { return gate.backups.Load() > 0, "" })
		s.acceptLoss(s.refusesLoss("base backup"))
	})
	t.Run("gap", func(t *testing.T) {
		s := newSuccession(t, "", newNode(t, "--restore-command", "echo no key for %f %p; exit 1"))
		s.node.Must(t, "detach")
		reconfigure(t, s.primary, "wal_keep_size", "0")
		for range 3 {
			s.primary.MustSQL(t, "postgres", "insert into log values (0)", "select pg_switch_wal()", "checkpoint")
		}
		s.node.Must(t, "attach", s.conninfo())
		awaitDoctorText(t, s.node, "exit status 1")
		s.acceptLoss(s.refusesLoss("has a gap"))
	})
}

func TestTakeOverBesideASilentNode_Slow(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3, "--dead-after", "10m")
	s := newSuccession(t, "ANY 1 (node1, node2, node3)", nodes...)
	nodes[2].Kill9()
	s.awaitCatchUp()
	s.refusesLoss("by node3 alone")
	commitSynchronously(t, s.primary)

	noError(t, s.primary.Kill9(t.Context()))
	refused(t, s.node, 5, []string{"node3", "--lsn"}, s.restore("next", "--in-place")...)
	text := output(t, s.node, s.takeOver("next", s.refusesLoss("by node3 alone"))...)
	wantText(t, text, "node3 did not confirm the fence; synchronous_standby_names was 'ANY 1 (node1, node2, node3)'", "captured last, ")
	s.wantFence(true)
	commitSynchronously(t, s.start("next", s.spare))
}

// A take-over of a named source is replaced by a second one, which outlasts a restart and is then given back.
func TestTakeOverIsGivenBack_Slow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	other := newSuccession(t, "node1", n)
	s := newSuccession(t, "node1", n.Source("billing"))
	s.awaitCatchUp()
	first := output(t, s.node, s.takeOver("replaced", "--mount")...)
	held := holdCommit(t, s.primary)
	second := output(t, s.node, s.takeOver("abandoned", "--mount")...)
	wantText(t, second, "replaces the take-over", "everpage attach --source billing")
	refused(t, n, 1, []string{"still fences", "give-back --source billing"}, suggested(t, first, "history give-back")...)
	replaced := s.start("replaced", s.spare)
	n.Kill9()
	noError(t, n.StartAgain(t.Context()))
	commitSynchronously(t, other.primary)
	wantText(t, diagnosed(t, s.node, "primary", "take-over is pending").Cure, s.dir("abandoned"), "give-back --source billing")
	want(t, s.primary.URI("postgres"), waitingCommits, "1")

	output(t, n, suggested(t, second, "history give-back")...)
	noError(t, <-held)
	for _, server := range []*pgtest.Server{replaced, s.start("abandoned", 0)} {
		refused(t, s.node, 1, []string{"given back, or replaced"}, "attach", server.URI("postgres"))
		refused(t, s.node, 1, []string{"given back, or replaced"}, "attach", server.URI("postgres"), "--new-history")
	}
	noError(t, replaced.Close())
	s.node.Must(t, s.takeOver("next", "--mount")...)
	next := s.start("next", s.spare)
	commitSynchronously(t, next)
	want(t, next.URI("postgres"), countLog, "1")
}

func TestFailedTakeOverLiftsItsFence_Slow(t *testing.T) {
	t.Parallel()
	s := newSuccession(t, "node1", newNode(t))
	s.awaitCatchUp()
	// The supervisor's entry is locked, as by a concurrent restore. That shows only after the fence.
	entry := filepath.Join(s.home.Dir, fmt.Sprintf("restore-%.8x", sha256.Sum256([]byte(s.dir("next")))))
	noError(t, os.Mkdir(entry, 0o755))
	defer os.Remove(entry)
	lock, err := os.Open(entry)
	noError(t, err)
	defer lock.Close()
	noError(t, syscall.Flock(int(lock.Fd()), syscall.LOCK_EX))

	refused(t, s.node, 1, []string{"another command is mounting", "fence is lifted"}, s.takeOver("next", "--mount")...)
	s.wantFence(false)
	commitSynchronously(t, s.primary)
}

func TestTakeOverWithAReadersCertificate_Slow(t *testing.T) {
	t.Parallel()
	s := newSuccession(t, "node1", newNode(t))
	reader, admin := s.dir("reader.pem"), s.dir("admin.pem")
	s.node.Must(t, "cert", "issue", "mount", "--role", "reader", "--out", reader)
	s.node.Must(t, "cert", "issue", "operator", "--role", "admin", "--out", admin)
	refused(t, s.node, 1, []string{"--take-over-cert"}, s.takeOver("next", "--mount", "--tls-cert", reader)...)
	refused(t, s.node, 2, []string{"--take-over-cert: open"}, s.takeOver("next", "--mount", "--take-over-cert", s.dir("missing.pem"))...)
	commitSynchronously(t, s.primary)

	text := output(t, s.node, s.takeOver("next", "--mount", "--tls-cert", reader, "--take-over-cert", admin)...)
	giveBack := suggested(t, text, "history give-back")
	wantText(t, strings.Join(giveBack, " "), "--tls-cert "+admin)
	refused(t, s.node, 1, []string{"another role", "such as admin"}, append(giveBack, "--tls-cert", reader)...)
	noError(t, os.Remove(admin))
	noError(t, s.primary.Kill9(t.Context()))
	commitSynchronously(t, s.start("next", s.primary.Port()))
}

// The fence outlasts the node, unless the command warns that the object store is away.
func TestTakeOverInTheObjectStore_Slow(t *testing.T) {
	t.Parallel()
	objects := t.TempDir()
	args := []string{"--store", "file://" + objects, "--archive-every", "300ms", "--shards", "2"}
	s := newSuccession(t, "node1", newNode(t, args...))
	s.node.Must(t, "backup", "now")
	commit(t, s.primary, 1, 5)
	archivedAll(t, s.node, s.primary)
	noError(t, s.primary.Kill9(t.Context()))

	const warning = "object store could not be told"
	if strings.Contains(output(t, s.node, s.takeOver("next")...), warning) {
		t.Fatal("the object store was not told")
	}

	s.node.Kill9()
	noError(t, os.RemoveAll(s.node.Data()))
	noError(t, s.primary.StartAgain(t.Context()))
	s.node.SetArgs(append(args, "--recover")...)
	noError(t, s.node.StartAgain(t.Context()))
	s.wantFence(true)
	holdCommit(t, s.primary)
	next := s.start("next", s.spare)
	commitSynchronously(t, next)
	want(t, next.URI("postgres"), countLog, "5")
	want(t, s.primary.URI("postgres"), waitingCommits, "1")

	restored(t, s.node) // until then, pages are read from the object store
	noError(t, next.Kill9(t.Context()))
	noError(t, os.Rename(objects, objects+".away"))
	wantText(t, output(t, s.node, s.takeOver("unrecorded")...), warning)
	s.wantFence(true)
}

// The old primary is the first host, and accepts connections without ever responding. No connection to the
// successor may wait for that to time out.
func TestTakeOverFromAFrozenPrimary_Slow(t *testing.T) {
	t.Parallel()
	s := newSuccession(t, "node1", newNode(t))
	s.node.Must(t, "attach", fmt.Sprintf("%s port=%d,%d connect_timeout=600", s.conninfo(), s.primary.Port(), s.spare), "--wait", "--quiet")
	commit(t, s.primary, 1, 5)
	noError(t, syscall.Kill(s.primary.Pid(), syscall.SIGSTOP))
	defer syscall.Kill(s.primary.Pid(), syscall.SIGCONT)

	began := time.Now()
	output(t, s.node, s.takeOver("next", "--mount")...)
	next := s.start("next", s.spare)
	commitSynchronously(t, next)
	t.Logf("the first commit came after %.1f s", time.Since(began).Seconds())
	want(t, next.URI("postgres"), countLog, "5")
}
