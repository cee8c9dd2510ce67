package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"everpage/cmd/compute/clone"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi/overlay"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// These tests are about what the nodes and the directory of a small primary know of each other.

// umount ends the mount of a directory whose server is stopped, as a reboot would. The supervisor mounts it again.
func (s smallSuccession) umount(name string) {
	s.t.Helper()
	eventually(s.t, "the directory is unmounted", func() (bool, string) {
		out, err := exec.Command("umount", s.dir(name)).CombinedOutput()
		return err == nil, string(out)
	})
}

// snapshot copies the disk of a directory whose server is stopped.
func (s smallSuccession) snapshot(name, to string) {
	s.t.Helper()
	eventually(s.t, "the disk is copied", func() (bool, string) { // the mount may be replacing a file
		noError(s.t, os.RemoveAll(clone.OverlayOf(s.dir(to))))
		out, err := exec.Command("cp", "-a", clone.OverlayOf(s.dir(name)), clone.OverlayOf(s.dir(to))).CombinedOutput()
		return err == nil, string(out)
	})
}

// awaitLeaseMoves has the primary write a checkpoint, and returns its lease once that has moved there.
func (s smallSuccession) awaitLeaseMoves() *pb.LeaseStatus {
	s.t.Helper()
	before := flushed(s.t, s.primary)
	s.primary.MustSQL(s.t, "postgres", "insert into log values (0)", "checkpoint")
	return awaitLease(s.t, s.node, s.primary.DataDir(), "the lease moves", func(l *pb.LeaseStatus) bool { return pg.LSN(l.GetLsn()) > before })
}

func TestUndeliveredShutdownIsRefused_Slow(t *testing.T) {
	t.Parallel()
	s := newSmallSuccession(t, everpage)
	noError(t, s.primary.Stop(withPatience(t), pgtest.Fast))
	unstreamed := s.start("first", 0)
	unstreamed.MustSQL(t, "postgres", "set synchronous_commit = local", "insert into log values (1)")
	noError(t, unstreamed.Stop(withPatience(t), pgtest.Fast))
	s.refusesLoss("to deliver the rest, start its server")

	noError(t, s.primary.StartAgain(t.Context()))
	waitValue(t, s.primary, "select count(*) from pg_stat_replication where state = 'streaming'", "1")
	text := s.move("second")
	wantText(t, text, "nothing is lost")
	if strings.Contains(text, "may be lost") {
		t.Errorf("a clean move warns:\n%s", text)
	}
	want(t, s.primary.URI("postgres"), countLog, "1")
	if text := output(t, s.node, s.restore("first", "--unmount", "--force")...); strings.Contains(text, "--take-over") {
		t.Errorf("giving up the old directory advises another take-over:\n%s", text)
	}
	noError(t, os.RemoveAll(clone.OverlayOf(s.dir("first"))))

	noError(t, s.primary.Stop(withPatience(t), pgtest.Immediate))
	text = output(t, s.node, s.takeOver("third", "--mount", "--disk", smallestDisk)...)
	if strings.Contains(text, "nothing is lost") {
		t.Errorf("a move after a crash counts as clean:\n%s", text)
	}
}

func TestReplacedPrimaryIsStopped_Slow(t *testing.T) {
	t.Parallel()
	s := newSmallSuccession(t, everpage)
	old := s.primary
	commit(t, old, 1, 3)
	output(t, s.node, s.takeOver("second", "--mount", "--disk", smallestDisk)...)
	want(t, old.URI("postgres"), countLog, "3") // the take-over may still be given back
	s.replacePrimary(s.start("second", s.spare))
	eventually(t, "the old primary is stopped", func() (bool, string) { return !old.Running(), old.LogTail() })
	wantText(t, old.LogTail(), "immediate shutdown")
	if old.StartAgain(t.Context()) == nil {
		eventually(t, "the old primary is stopped again", func() (bool, string) { return !old.Running(), old.LogTail() })
	}

	refusal := []string{"no longer the primary", "--allow-replaced"}
	refused(t, s.node, 1, refusal, s.restore("first", "--remount")...)
	wantText(t, output(t, s.node, s.restore("first", "--remount", "--allow-replaced")...), "another primary has taken over")
	noError(t, old.StartAgain(t.Context()))
	want(t, old.URI("postgres"), countLog, "3")
	noError(t, old.Stop(withPatience(t), pgtest.Immediate))

	// Without the nodes, each directory goes by what it has heard.
	noError(t, s.primary.Stop(withPatience(t), pgtest.Fast))
	noError(t, s.node.Stop())
	s.umount("first")
	s.umount("second")
	refused(t, s.node, 1, refusal, s.restore("first", "--remount")...)
	output(t, s.node, s.restore("second", "--remount")...)
	noError(t, s.node.StartAgain(t.Context()))
}

func TestReplacedPrimaryBecomesAStandby_Slow(t *testing.T) {
	t.Parallel()
	s := newSmallSuccession(t, everpage)
	old := s.primary
	s.move("second")
	refused(t, s.node, 1, []string{"no longer the primary"}, s.restore("first", "--remount")...)

	noError(t, old.MakeStandby())
	appendTo(t, old.DataDir()+"/postgresql.auto.conf", fmt.Sprintf("primary_conninfo = '%s'\n", s.primary.URI("postgres")))
	output(t, s.node, s.restore("first", "--remount")...)
	noError(t, old.StartAgain(t.Context()))
	want(t, old.URI("postgres"), "select pg_is_in_recovery()", "t")
	eventually(t, "the directory forgets that it was replaced", func() (bool, string) { return !overlay.Replaced(clone.OverlayOf(old.DataDir())), "" })
	want(t, old.URI("postgres"), "select pg_is_in_recovery()", "t")
}

func TestCopyOfASmallPrimaryCannotMoveItsLease_Slow(t *testing.T) {
	t.Parallel()
	s := newSmallSuccession(t, everpage)
	noError(t, s.primary.Stop(withPatience(t), pgtest.Fast))
	s.umount("first")
	output(t, s.node, s.restore("first", "--remount")...)
	s.snapshot("first", "copy")
	noError(t, s.primary.StartAgain(t.Context()))
	lease := s.awaitLeaseMoves() // a reboot needs no flag

	// The primary writes no checkpoint, so it stays where it is. The copy's checkpoint lies within its later WAL.
	s.primary.MustSQL(t, "postgres", "insert into log select generate_series(1, 5000)")
	output(t, s.node, s.restore("copy", "--remount")...)
	rehearsal := s.start("copy", 0)
	rehearsal.MustSQL(t, "postgres", "set synchronous_commit = local", "insert into log select generate_series(1, 2000)", "checkpoint")
	awaitDoctorText(t, s.node, "the nodes refuse the reports of a mount")
	wantText(t, output(t, s.node, s.restore("copy", "--remount")...), "a copy or an earlier state")
	noError(t, rehearsal.Stop(withPatience(t), pgtest.Immediate))
	s.unmount("copy")
	noError(t, os.RemoveAll(clone.OverlayOf(s.dir("copy"))))

	after := awaitLease(t, s.node, s.primary.DataDir(), "the status is known", func(*pb.LeaseStatus) bool { return true })
	if base := baseOfMount(t, s.primary.DataDir()).LSN; after.GetLease() != lease.Lease || pg.LSN(after.GetLsn()) > base {
		t.Fatalf("the primary is at %s with lease %d, but the cluster has %v", base, lease.Lease, after)
	}
	s.awaitLeaseMoves()
}

func TestCopyOfAStoppedPrimaryIsGivenUp_Slow(t *testing.T) {
	t.Parallel()
	s := newSmallSuccession(t, everpage)
	lease := s.awaitLeaseMoves()
	noError(t, s.primary.Stop(withPatience(t), pgtest.Fast))
	s.snapshot("first", "copy")
	output(t, s.node, s.restore("copy", "--remount")...)
	noError(t, s.start("copy", 0).Stop(withPatience(t), pgtest.Fast))
	wantText(t, output(t, s.node, s.restore("copy", "--unmount", "--force")...), fmt.Sprintf("end-lease %d --force", lease.Lease))
	noError(t, os.RemoveAll(clone.OverlayOf(s.dir("copy"))))
	after := awaitLease(t, s.node, s.dir("first"), "the status is known", func(*pb.LeaseStatus) bool { return true })
	if after.GetLease() != lease.Lease {
		t.Fatalf("lease %d has become %v", lease.Lease, after)
	}

	s.unmount("first")
	noError(t, os.RemoveAll(clone.OverlayOf(s.dir("first"))))
	awaitLease(t, s.node, s.dir("first"), "the primary itself releases its pages", isReleased)
}

// After a reboot with a full disk, eviction must work before any server has started.
func TestRebootedPrimaryMovesItsBaseWithoutACheckpoint_Slow(t *testing.T) {
	t.Parallel()
	s := newSmallSuccession(t, everpage)
	lease := s.awaitLeaseMoves()
	s.primary.MustSQL(t, "postgres", "insert into log values (1)")
	caughtUp(t, s.node, s.primary)
	noError(t, s.node.Stop())
	s.primary.MustSQL(t, "postgres", "checkpoint")
	s.primary.MustSQL(t, "postgres", "set synchronous_commit = local", "insert into log values (2)")
	noError(t, s.primary.Stop(withPatience(t), pgtest.Immediate))
	s.umount("first")
	output(t, s.node, s.restore("first", "--remount")...)
	noError(t, s.node.StartAgain(t.Context()))

	held := awaitLease(t, s.node, s.dir("first"), "the new base is pinned", func(l *pb.LeaseStatus) bool {
		base := baseOfMount(t, s.dir("first")).LSN
		return base > pg.LSN(lease.Lsn) && l.GetMount().GetReport().GetNextLsn() == uint64(base)
	})
	if held.Lsn != lease.Lsn {
		t.Errorf("the lease has moved from %s to %s", pg.LSN(lease.Lsn), pg.LSN(held.Lsn))
	}
	noError(t, s.primary.StartAgain(t.Context()))
	s.awaitLeaseMoves()
}

func TestRevertedPrimaryIsTakenOver_Slow(t *testing.T) {
	t.Parallel()
	s := newSmallSuccession(t, everpage)
	noError(t, s.primary.Stop(withPatience(t), pgtest.Fast))
	s.snapshot("first", "reverted")
	noError(t, s.primary.StartAgain(t.Context()))
	commit(t, s.primary, 1, 100)
	noError(t, s.primary.Stop(withPatience(t), pgtest.Immediate))

	output(t, s.node, s.restore("reverted", "--remount")...)
	reverted := s.start("reverted", s.primary.Port())
	cure := diagnosed(t, s.node, "primary", "follow none").Cure
	wantText(t, cure, "to continue from the nodes' data, stop the server", "--take-over --mount --disk 96MB")
	noError(t, reverted.Stop(withPatience(t), pgtest.Fast))
	output(t, s.node, s.takeOver("second", "--mount", "--disk", smallestDisk)...)
	s.replacePrimary(s.start("second", s.spare))
	want(t, s.primary.URI("postgres"), countLog, "100")
}

func TestDoctorNamesUnsafeSettings_Slow(t *testing.T) {
	t.Parallel()
	s := newSmallSuccession(t, everpage)
	reconfigure(t, s.primary, "full_page_writes", "off")
	wantText(t, diagnosed(t, s.node, "mounts", "a crash can corrupt the mounted primary").Cure, "full_page_writes = on")
	s.primary.MustSQL(t, "postgres", "checkpoint")
	caughtUp(t, s.node, s.primary)
	wantText(t, output(t, s.node, s.restore("replica", "--standby", "--mount", "--disk", smallestDisk)...), "the primary has full_page_writes off")
	diagnosed(t, s.node, "mounts", "a crash can corrupt the mounted standby")
	wantText(t, s.move("second"), "full_page_writes is 'on'")
	want(t, s.primary.URI("postgres"), "show full_page_writes", "on")

	s.primary.MustSQL(t, "postgres", `create subscription "it's" connection 'host=/nonexistent' publication p with (connect = false)`,
		`alter subscription "it's" enable`)
	awaitDoctorText(t, s.node, `ALTER SUBSCRIPTION "it's" SET (synchronous_commit = on);`)
}
