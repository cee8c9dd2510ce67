//go:build long

package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"everpage/deploy/test/clonetest"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal"
	"everpage/wal/pg"
)

// primaryMachine is a file system with a supervisor, and with at most one mounted directory.
type primaryMachine struct {
	t      *testing.T
	node   *nodetest.Node
	disk   *clonetest.Disk
	root   string
	parent string // of the directory
	home   cloneHome
	off    bool
}

func newPrimaryMachine(t *testing.T, n *nodetest.Node, s *pgtest.Server) *primaryMachine {
	m := &primaryMachine{t: t, node: n}
	m.disk, m.root = newExt4(t, 1<<30)
	m.home = superviseIn(t, n, filepath.Join(m.root, "clones"))
	m.parent = dirOfServer(t, s, m.root)
	t.Cleanup(func() {
		logMounts(t, m.home)
		if m.off {
			m.powerOn()
		}
		m.clear()
	})
	return m
}

// powerOff kills the processes before it cuts the disk off, for the reason that arrivingPrimary.losePower gives.
func (m *primaryMachine) powerOff(mountPID int, server *pgtest.Server) {
	t := m.t
	noError(t, m.home.KillSupervisor())
	m.off = true
	pause(server.Pid()) // it must not react to the end of its mount
	noError(t, syscall.Kill(mountPID, syscall.SIGKILL))
	noError(t, server.Kill9(withPatience(t)))
	noError(t, m.disk.Cut())
	noError(t, m.disk.Unmount(t.Context()))
	noError(t, m.disk.Mount(t.Context()))
}

func (m *primaryMachine) powerOn() {
	noError(m.t, m.home.Supervise())
	m.off = false
}

// clear gives up the mounted directory, and deletes its files.
func (m *primaryMachine) clear() {
	overlays, _ := filepath.Glob(filepath.Join(m.parent, "*.everpage"))
	for _, path := range overlays {
		dir := strings.TrimSuffix(path, ".everpage")
		if r := m.node.Run(context.Background(), "restore", dir, "--clones", m.home.Dir, "--unmount", "--force"); r.Code != 0 {
			m.t.Fatalf("could not unmount %s: %s", dir, r.Stderr)
		}
	}
	files, _ := filepath.Glob(filepath.Join(m.parent, "*"))
	for _, path := range files {
		noError(m.t, os.RemoveAll(path))
	}
}

// takeOver replaces the primary, which has ended, by one on the spare machine. It returns the LSN of the fork.
func (p *smallPrimary) takeOver(flags ...string) pg.LSN {
	p.checkLog(logsRefusal)
	noError(p.t, p.primary.Close())
	p.moves++
	p.machine, p.spare = p.spare, p.machine
	p.home = p.machine.home
	p.dir = filepath.Join(p.machine.parent, fmt.Sprint("primary", p.moves))
	report := p.restore(append(flags, "--in-place", "--take-over", "--mount", "--disk", smallestDisk)...)
	p.primary = p.openServer(p.dir, p.primary.Port(), map[string]string{"fsync": "on", "shared_buffers": "16MB"})
	p.logRead = 0
	noError(p.t, p.load.verdict(p.t))
	return report.LSN
}

func (p *smallPrimary) moveCleanly() {
	old := p.dir
	noError(p.t, p.primary.Stop(withPatience(p.t), pgtest.Fast))
	p.takeOver()
	awaitLease(p.t, p.node, old, "the predecessor's pages are released", isReleased)
	p.spare.clear()
}

func (p *smallPrimary) moveAfterCrash() {
	p.provokeEviction()
	p.machine.powerOff(p.mountPID(), p.primary)
	p.replaceCrashed()
}

// loseNodesAndMachine leaves only the object store, once that has the confirmed commits.
func (p *smallPrimary) loseNodesAndMachine() {
	p.machine.powerOff(p.mountPID(), p.primary)
	eventually(p.t, "the object store has the WAL of all nodes", func() (bool, string) {
		var durable, stored pg.LSN
		for _, n := range p.nodes {
			durable = max(durable, parseLSN(p.t, waitFollow(p.t, n.Node, "a node answers", func(nodetest.Follow) bool { return true }).Durable))
			if list, err := n.Backups(p.t.Context()); err == nil && list.Archive != nil {
				stored = max(stored, list.Archive.End)
			}
		}
		return stored >= durable, fmt.Sprintf("%s of %s", stored, durable)
	})
	p.destroyNodes()
	p.recoverNodes()
	p.replaceCrashed()
}

// replaceCrashed takes over from a machine without power. That may have commits which the successor lacks, so its pages must
// stay readable, without holding the horizon, until the operator frees them.
func (p *smallPrimary) replaceCrashed() {
	t, old, commits := p.t, p.mountSite, p.load.commits.Commits()
	fork := p.takeOver()
	p.ensureEviction()
	p.awaitBase()
	p.collectBeyond(fork)

	p.spare.powerOn()
	old.restore("--remount", "--allow-replaced")
	p.completeArchive(old.dir, fork)
	predecessor := p.openServer(old.dir, 0, map[string]string{"archive_mode": "off", "autovacuum": "off"})
	wantCommits(t, predecessor, commits)
	want(t, predecessor.URI("postgres"), sweptRowsAreRight(0, 61), "t")
	noError(t, predecessor.Stop(withPatience(t), pgtest.Fast))
	noError(t, predecessor.Close())
	awaitLease(t, p.node, old.dir, "the predecessor's pages stay pinned after its late shutdown", func(l *pb.LeaseStatus) bool {
		return l.GetMount().GetSuperseded() && l.Mount.Report.GetShutdownLsn() > 0
	})

	p.node.Must(t, suggested(t, p.awaitAdvice(old.dir, "end-lease"), "retention end-lease")...)
	awaitLease(t, p.node, old.dir, "doctor's command frees the predecessor's pages", isReleased)
	p.spare.clear()
}

// completeArchive archives the segments before a fork that a crashed primary has not.
func (p *smallPrimary) completeArchive(dir string, fork pg.LSN) {
	const segmentSize = 1 << 20
	names, err := pgtest.Segments(filepath.Join(dir, "pg_wal"))
	noError(p.t, err)
	for _, name := range names {
		segment, err := wal.ParseSegmentName(name, segmentSize)
		noError(p.t, err)
		archived := filepath.Join(p.archive, name)
		if _, err := os.Stat(archived); err != nil && segment.Number < uint64(fork)/segmentSize {
			noError(p.t, os.WriteFile(archived, []byte(textOfFile(p.t, filepath.Join(dir, "pg_wal", name))), 0o644))
		}
	}
}

// loseSlots locks the nodes out until the primary has removed WAL that they lack. They begin a new history, to which the
// base cannot move, so the way out is another take-over.
func (p *smallPrimary) loseSlots() {
	t, lineage := p.t, mainLineage(p.t, p.node)
	const local = "set synchronous_commit = local"
	p.primary.MustSQL(t, "postgres", local, "alter role nodes nologin")
	waitValue(t, p.primary, "select count(pg_terminate_backend(pid)) from pg_stat_activity where usename = 'nodes'", "0")
	waitValue(t, p.primary, "select count(*) from pg_replication_slots where active", "0")
	p.primary.MustSQL(t, "postgres", "select pg_drop_replication_slot(slot_name) from pg_replication_slots")
	switchSegment := func() string {
		return p.primary.MustSQL(t, "postgres", "checkpoint", "select pg_walfile_name(pg_switch_wal())")[0][0]
	}
	switchSegment()
	missed := filepath.Join(p.primary.WALDir(), switchSegment())
	eventually(t, "the primary removes "+missed, func() (bool, string) {
		newest := switchSegment()
		_, err := os.Stat(missed)
		return os.IsNotExist(err), newest
	})
	p.primary.MustSQL(t, "postgres", local, "alter role nodes login")

	awaitNewHistory(t, p.node, lineage)
	noError(t, p.load.verdict(t))
	p.awaitAdvice(p.dir, "--take-over")
	p.node.Must(t, "backup", "now")
	p.checkLog(logsFailure)
	p.moveCleanly()
}

// awaitAdvice waits until doctor has a fault or a warning about a directory whose cure has a text, and returns that cure.
func (p *smallPrimary) awaitAdvice(dir, text string) (cure string) {
	t := p.t
	t.Helper()
	eventually(t, "doctor advises "+text, func() (bool, string) {
		var report struct {
			Warnings []fault
			Checks   []struct{ Faults []fault }
		}
		r := p.node.Run(t.Context(), "doctor", "-o", "json", "--clones", p.home.Dir)
		if err := json.Unmarshal([]byte(r.Stdout), &report); err != nil {
			return false, r.Stderr
		}
		findings := report.Warnings
		for _, check := range report.Checks {
			findings = append(findings, check.Faults...)
		}
		for _, f := range findings {
			if strings.Contains(f.Fault, dir+" ") && strings.Contains(f.Cure, text) {
				t.Logf("%+v", f)
				cure = f.Cure
			}
		}
		return cure != "", fmt.Sprintf("%+v", findings)
	})
	return cure
}

func mainLineage(t *testing.T, n *nodetest.Node) uint32 {
	t.Helper()
	var info branches
	noError(t, n.JSON(t.Context(), &info, "info"))
	for _, b := range info.Branches {
		if b.Alias == "main" {
			return b.Number
		}
	}
	return 0
}

// awaitNewHistory waits until a node streams into a later lineage than the given one.
func awaitNewHistory(t *testing.T, n *nodetest.Node, old uint32) {
	t.Helper()
	waitFollow(t, n, "a new history begins", func(f nodetest.Follow) bool { return f.State == "streaming" && mainLineage(t, n) > old })
}
