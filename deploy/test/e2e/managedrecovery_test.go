package e2e

// This file recovers the nodes of "everpage primary" from an object store that lacks its last commits.

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"everpage/cmd/compute/clone"
	"everpage/deploy/test/primarytest"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/live"
)

// nameOf returns the name under which the nodes know an agent.
func nameOf(t *testing.T, c *primarytest.Agent) string {
	host, err := os.Hostname()
	noError(t, err)
	return host + ":" + c.Home()
}

func (m *managed) killNodes() {
	for _, n := range m.nodes {
		n.Kill9()
	}
}

// recoverNode replaces the only node, which was killed, and gives the agents a new token.
func (m *managed) recoverNode() {
	n := m.nodes[0]
	noError(m.t, os.RemoveAll(n.Data()))
	n.SetArgs(append(m.args, "--recover")...)
	noError(m.t, n.StartAgain(m.t.Context()))
	m.makeToken()
}

// cutStore brings the object store up to date, and then takes it away.
func (m *managed) cutStore() (restore func()) {
	m.node().Must(m.t, "backup", "now")
	noError(m.t, os.Rename(m.store, m.store+".away"))
	return func() { noError(m.t, os.Rename(m.store+".away", m.store)) }
}

// awaitOnly waits until a recovery lacks the report of one agent alone, and requires that no server continues.
func (m *managed) awaitOnly(c *primarytest.Agent) {
	m.t.Helper()
	name := nameOf(m.t, c)
	view := m.awaitView("the nodes wait for "+name, func(v *pb.PrimaryView) bool { return slices.Equal(v.Awaited, []string{name}) })
	if view.Holder != nil || view.Followed != "" {
		m.t.Fatalf("a server continues: %v", view)
	}
	wantText(m.t, diagnosed(m.t, m.node(), "failover", "wait for "+name).Cure, "history resume")
}

// wantContinued requires that an agent runs the primary in a directory, and that the nodes have all its commits for a successor.
func (m *managed) wantContinued(c *primarytest.Agent, directory string) {
	m.t.Helper()
	if got := m.awaitHolder(c); got != directory {
		m.t.Errorf("the primary continues in the directory %s, want %s", got, directory)
	}
	m.wantCommits()
	m.awaitView("a spare could take over", func(v *pb.PrimaryView) bool { return v.Refusal == "" && len(v.Spares) > 0 })
	noError(m.t, c.KillMachine())
	m.awaitOtherDirectory(directory)
	m.wantCommits()
}

func TestRecoveryFindsPausedSuccessor_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	earlier := m.create()
	later := m.addSpare()
	m.startLoad()
	restoreStore := m.cutStore()
	m.wantCommits()
	thawEarlier := earlier.Freeze()
	directory := m.awaitHolder(later)
	m.wantCommits()

	// The server that the store knows returns first.
	m.killNodes()
	m.awaitLog(later, "the server is paused")
	thawLater := later.Freeze()
	restoreStore()
	thawEarlier()
	m.recoverNode()
	m.awaitOnly(later)
	thawLater()
	m.wantContinued(later, directory)
	if strings.Contains(earlier.Log(), "the server continues") {
		t.Error("the replaced server has continued")
	}
}

// failOverWithoutStore moves the primary under load, and kills the node before the object store learns of that. It returns
// the successor's directory, whose agent it has stopped, and the number of commits before the move.
func (m *managed) failOverWithoutStore(earlier, later *primarytest.Agent) (directory string, commitsBefore int) {
	restoreStore := m.cutStore()
	stopLoad := m.startLoad()
	m.wantCommits()
	stopLoad()
	commitsBefore = m.ledger.Len()
	noError(m.t, earlier.Stop())
	directory = m.awaitHolder(later)
	m.startSpare(earlier) // it must keep its replaced directory
	stopLoad = m.startLoad()
	m.wantCommits()
	noError(m.t, earlier.Stop())
	noError(m.t, later.Stop())
	stopLoad()
	m.killNodes()
	restoreStore()
	return directory, commitsBefore
}

func TestRecoveryFindsStoppedSuccessor_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	earlier := m.create()
	later := m.addSpare()
	directory, _ := m.failOverWithoutStore(earlier, later)

	m.recoverNode()
	noError(t, earlier.Start())
	m.awaitOnly(later)
	noError(t, later.Start())
	m.startLoad()
	m.wantContinued(later, directory)
}

func TestRecoveryWithoutASpare_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	earlier := m.create()
	later := m.addSpare()
	lost := m.addSpare()
	m.node().Must(t, "backup", "now")
	noError(t, lost.KillMachine())
	directory, _ := m.failOverWithoutStore(earlier, later)

	m.recoverNode()
	noError(t, earlier.Start())
	noError(t, later.Start())
	m.awaitOnly(lost)
	output(t, m.node(), "history", "resume")
	m.startLoad()
	m.wantContinued(later, directory)
}

func TestRecoveryWithoutTheSuccessor_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	earlier := m.create()
	directory := m.awaitHolder(earlier)
	lost := m.addSpare()
	_, commitsBefore := m.failOverWithoutStore(earlier, lost)

	m.recoverNode()
	noError(t, earlier.Start())
	m.awaitOnly(lost)
	output(t, m.node(), "history", "resume")
	m.ledger.DropLast(m.ledger.Len() - commitsBefore)
	m.awaitHolder(earlier)
	m.addSpare()
	m.startLoad()
	m.wantContinued(earlier, directory)
}

func TestRecoveryGetsRemovedWAL_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	holder := m.create()
	m.addSpare()
	directory := m.awaitHolder(holder)
	restoreStore := m.cutStore()
	m.startLoad()
	m.wantCommits()
	segment := m.removeCurrentSegment()
	kept := filepath.Join(clone.OverlayOf(holder.Directories()[0]), "pg_wal", segment+live.KeptSuffix)
	_, err := os.Stat(kept)
	noError(t, err)
	m.wantCommits()

	m.killNodes()
	restoreStore()
	m.recoverNode()
	m.awaitHolder(holder)
	m.node().Must(t, "backup", "now")
	eventually(t, "the archived segment is deleted", func() (bool, string) {
		_, err := os.Stat(kept)
		return os.IsNotExist(err), fmt.Sprint(err)
	})
	m.wantContinued(holder, directory)
}

// removeCurrentSegment writes WAL until the server has removed the segment that it is in now, and returns that name.
func (m *managed) removeCurrentSegment() string {
	m.t.Helper()
	segment := mustQuery(m.t, m.url(), "select pg_walfile_name(pg_current_wal_flush_lsn())")
	eventually(m.t, "the server removes "+segment, func() (bool, string) {
		for range 4 {
			m.must("select lo_create(0)", "select pg_switch_wal()")
		}
		m.must("checkpoint")
		return mustQuery(m.t, m.url(), "select count(*) from pg_ls_waldir() where name = '"+segment+"'") == "0", ""
	})
	return segment
}

// The first record that recovered nodes get must not rely on parts that only the lost ones had.
func TestRecoveryGetsAllKeptFiles_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	holder := m.create()
	spare := m.addSpare()
	m.must(createPhysicalSlot)
	m.node().Must(t, "backup", "now")
	session := openSession(t, m.url())
	m.killNodes()
	changed := make(chan error, 1)
	go func() {
		_, err := session.Exec(t.Context(), "alter system set work_mem = '7MB'")
		changed <- err
	}()
	m.recoverNode()
	noError(t, <-changed)
	m.awaitHolder(holder)
	m.awaitSpare(spare)
	m.awaitView("a take-over is possible", func(v *pb.PrimaryView) bool { return v.Refusal == "" })

	noError(t, holder.KillMachine())
	m.awaitHolder(spare)
	want(t, m.url(), "show work_mem", "7MB")
	want(t, m.url(), userSlots, "replica")
}
