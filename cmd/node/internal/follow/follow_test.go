package follow

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"everpage/chunk"
	"everpage/chunk/ingest"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/link"
	"everpage/cmd/node/internal/peer"
	"everpage/deploy/test/pgtest"
	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/waltest"
)

// world is a cluster of one node that follows a scripted primary, with a base backup that is complete.
type world struct {
	t       *testing.T
	primary *primary
	wal     *waltest.Builder
	cluster *cluster.Cluster
	store   *chunk.Store
	f       *Follower
	full    atomic.Bool // writes to the spool fail with ENOSPC
}

const branch = 1

func follow(t *testing.T, configure ...func(*Options)) *world {
	t.Helper()
	w := &world{t: t, wal: waltest.New(waltest.Options{})}
	w.wal.Filler(100)
	start := w.wal.Base() + wal.LongPageHeaderSize
	w.primary = newPrimary(t, w.wal)
	log := slog.New(slog.NewTextHandler(t.Output(), nil))

	var err error
	peers := peer.New(&link.Dialer{})
	if w.cluster, err = cluster.Start(t.Context(), cluster.Config{
		Dir: t.TempDir(), Name: "n1", Cluster: "c", Page: "127.0.0.1:" + pgtest.ClosedPort(), Raft: "127.0.0.1:0", Gossip: "127.0.0.1:0", Shards: 4, SegmentBlocks: pg.SegmentBlocks, Peers: peers,
		Logger: slog.New(slog.DiscardHandler), FastGossip: true,
	}); err != nil {
		t.Fatal(err)
	}
	if w.store, err = chunk.Open(chunk.Options{Dir: "store", FS: vfs.NewMem(), Redoer: redo.Redoer{Major: 15}, ReserveBytes: -1, Shards: 4}); err != nil {
		t.Fatal(err)
	}
	w.imported(start)
	options := w.wal.Options()
	w.propose(&command.Attach{Conninfo: w.primary.conninfo(), Primary: "p", SystemIdentifier: options.SystemID,
		Major: 15, WALSegmentSize: uint32(options.SegmentSize), Importer: w.cluster.ID()})
	w.propose(&command.SetBranch{Timeline: 1, Start: start, Importer: w.cluster.ID(), Imported: true, Main: true})
	w.primary.do(func() { w.primary.slots["everpage_c_n1"] = true })

	disk := errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if w.full.Load() && op.Kind == errorfs.OpFileWriteAt {
			return syscall.ENOSPC
		}
		return nil
	}))
	data := t.TempDir()
	opt := Options{
		Node: "n1", SlotOwner: "c", Data: data, Spool: filepath.Join(data, "spool"), SpoolFS: disk, SpoolKeep: 1 << 30, Direct: 3, SlotGrace: time.Hour,
		Cluster: w.cluster, Store: w.store, Peers: peers, Log: log, Sources: func() int { return 1 },
	}
	for _, change := range configure {
		change(&opt)
	}
	if w.f, err = New(opt); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		if err := w.f.Run(ctx); !errors.Is(err, context.Canceled) {
			t.Errorf("following ended: %v", err)
		}
	})
	running.Go(func() { // as a node does
		for {
			s, changed := w.cluster.Watch()
			if err := w.f.Refresh(s); err != nil {
				t.Error(err)
			}
			select {
			case <-ctx.Done():
				return
			case <-changed:
			}
		}
	})
	t.Cleanup(func() {
		cancel()
		running.Wait()
		if err := errors.Join(w.store.Close(), w.cluster.Close(), peers.Close()); err != nil {
			t.Error(err)
		}
	})
	return w
}

// imported fills the page store as a base backup would that is consistent at an LSN.
func (w *world) imported(at pg.LSN) {
	w.t.Helper()
	b, err := w.store.Writer(branch)
	if err != nil {
		w.t.Fatal(err)
	}
	defer b.Close()
	state := redo.NewControlState(pg.CheckPoint{Redo: at, Timeline: 1, PrevTimeline: 1}, at, &pg.ControlFile{})
	for g := redo.ControlXID; g <= redo.ControlRest; g++ {
		if err := b.Meta(redo.MetaControl, [2]uint32{uint32(g)}, at, state.AppendGroup(nil, g)); err != nil {
			w.t.Fatal(err)
		}
	}
	note := ingest.Note{Major: 15, SystemIdentifier: w.wal.Options().SystemID, WALSegmentSize: uint32(w.wal.Options().SegmentSize), Timeline: 1, BackupEnd: at}
	if err := errors.Join(b.Commit(chunk.Progress{Start: at, Consistent: at, Readable: at, Resume: at, Copied: at, Timeline: 1, Note: note.Encode()}), w.store.Flush()); err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) propose(c command.Command) {
	w.t.Helper()
	if _, err := w.cluster.Propose(w.t.Context(), c); err != nil {
		w.t.Fatal(err)
	}
}

// grow writes more WAL on the primary, and returns its end.
func (w *world) grow(b *waltest.Builder, bytes int) (end pg.LSN) {
	w.primary.do(func() {
		for to := b.End() + pg.LSN(bytes); b.End() < to; {
			b.Filler(5000)
		}
		end = b.End()
	})
	return end
}

// eventually waits until the follower's status satisfies a condition.
func (w *world) eventually(what string, is func(Status) bool) Status {
	w.t.Helper()
	tick, late := time.NewTicker(5*time.Millisecond), time.After(time.Minute)
	defer tick.Stop()
	for {
		s := w.f.Status()
		if is(s) {
			return s
		}
		select {
		case <-tick.C:
		case <-late:
			w.t.Fatalf("%s: not within a minute; the state is %+v", what, s)
		}
	}
}

// reads waits until an LSN is readable, and checks that no WAL beyond the primary's end was acknowledged.
func (w *world) reads(branch uint32, upTo pg.LSN) {
	w.t.Helper()
	w.eventually("reading up to "+upTo.String(), func(Status) bool {
		p, _ := w.store.Progress(branch)
		return p.Readable >= upTo
	})
	w.primary.do(func() {
		if w.primary.flushed > w.primary.end(w.primary.history.Timeline) {
			w.t.Errorf("%s is acknowledged, the primary has WAL up to %s", w.primary.flushed, w.primary.end(w.primary.history.Timeline))
		}
	})
}

func says(state, text string) func(Status) bool {
	return func(s Status) bool { return s.State == state && strings.Contains(s.Message, text) }
}

// Two followers in one process share no state.
func TestFollowersAreIndependent(t *testing.T) {
	t.Parallel()
	a, b := follow(t), follow(t)
	a.reads(branch, a.grow(a.wal, 3<<20))
	b.reads(branch, b.grow(b.wal, 100_000))
	if s := b.f.Status(); s.Readable >= a.f.Status().Readable || s.State != StateStreaming {
		t.Errorf("the one follower's state %+v, the other's %+v", s, a.f.Status())
	}
}

// A missing slot is recreated.
func TestSlotGone(t *testing.T) {
	t.Parallel()
	w := follow(t)
	end := w.grow(w.wal, 50_000)
	w.reads(branch, end)
	w.primary.do(func() { delete(w.primary.slots, "everpage_c_n1") })
	w.primary.disconnect()
	w.reads(branch, w.grow(w.wal, 50_000))
	w.primary.do(func() {
		if !w.primary.slots["everpage_c_n1"] {
			t.Error("nothing keeps WAL for the node")
		}
	})
}

// WAL that is available nowhere is never skipped.
func TestWALGone(t *testing.T) {
	t.Parallel()
	w := follow(t)
	end := w.grow(w.wal, 50_000)
	w.reads(branch, end)
	w.primary.do(func() { w.primary.limit = end })
	w.grow(w.wal, 3<<20)
	w.primary.do(func() { w.primary.removed, w.primary.limit = w.wal.Base()+2<<20, 0 })
	w.primary.disconnect()
	w.eventually("removed WAL stops following", says(StateStopped, "removed"))
	if p, _ := w.store.Progress(branch); p.Readable >= w.wal.Base()+2<<20 {
		t.Errorf("%s can be read, with a gap before it", p.Readable)
	}
}

// A promotion forks a lineage, which becomes main. WAL received beyond the switch point stays on the old lineage.
func TestAnotherTimeline(t *testing.T) {
	t.Parallel()
	w := follow(t)
	w.reads(branch, w.grow(w.wal, 1<<20+3000))
	next := w.primary.promote()
	switched := w.primary.history.Parents[0].Switch
	w.grow(next, 50_000)
	w.primary.disconnect()
	w.reads(branch+1, w.grow(next, 2<<20))
	s := w.cluster.State()
	if b := s.Branch(0); b.Number != branch+1 || b.Parent != branch || b.Fork != switched || b.Timeline != 2 {
		t.Errorf("main is %+v, the switch was at %s", b, switched)
	}
}

// Two restored copies of the first lineage replace the primary in turn. Both are followed, and WAL of the old timeline
// is not acknowledged to them. The old primary is rejected when it returns.
func TestRestoredCopies(t *testing.T) {
	t.Parallel()
	w := follow(t)
	w.reads(branch, w.grow(w.wal, 50_000))
	early, first := w.wal.Clone(), w.primary.history
	w.reads(branch, w.grow(w.wal, 2<<20))
	late := w.wal.Clone()
	w.reads(branch, w.grow(w.wal, 1<<20))

	for i, from := range []*waltest.Builder{early, late} {
		tli := w.reserve(from.End(), 0)
		fork := from.End()
		w.primary.do(func() { w.primary.leave(first, tli, from) })
		number := branch + 1 + uint32(i)
		w.reads(number, w.grow(from, 30_000))
		if b := w.cluster.State().Branch(0); b.Number != number || b.Parent != branch || b.Fork != fork || b.Timeline != tli {
			t.Errorf("main is %+v, the copy left at %s", b, fork)
		}
	}

	w.primary.do(func() { w.primary.become(first) })
	w.primary.disconnect()
	w.eventually("the old primary is refused", says(StateStopped, "old primary"))
}

// A restored copy is followed even if its WAL starts at the next segment because the preceding WAL was gone.
func TestRestoredCopyWithoutWALBefore(t *testing.T) {
	t.Parallel()
	w := follow(t)
	w.reads(branch, w.grow(w.wal, 50_000))
	fork := w.wal.End()
	w.reads(branch, w.grow(w.wal, 3<<20))
	segment := uint64(fork)>>20 + 1
	begin := pg.LSN(segment << 20)
	tli := w.reserve(fork, begin)
	next := waltest.New(waltest.Options{Timeline: tli, SystemID: w.primary.system, Segment: segment})
	w.primary.do(func() {
		w.primary.become(wal.History{Timeline: tli, Parents: []wal.HistoryEntry{{Timeline: 1, Switch: fork}}})
		w.primary.timelines[tli] = next
		w.primary.removed = begin
	})
	w.primary.disconnect()
	w.reads(branch+1, w.grow(next, 2<<20))
	if b := w.cluster.State().Branch(0); b.Fork != fork || b.Begin != begin {
		t.Errorf("main is %+v, the copy left at %s", b, fork)
	}
}

// A server with another system identifier is rejected, and none of its WAL is ingested.
func TestAnotherServer(t *testing.T) {
	t.Parallel()
	w := follow(t)
	end := w.grow(w.wal, 50_000)
	w.reads(branch, end)
	w.primary.do(func() { w.primary.system++ })
	w.primary.disconnect()
	w.grow(w.wal, 50_000)
	w.eventually("another system stops following", says(StateStopped, "system identifier"))
	if p, _ := w.store.Progress(branch); p.Readable > end+pg.BlockSize {
		t.Errorf("%s can be read, %s was there before", p.Readable, end)
	}
}

// A connection that breaks within a message loses no WAL.
func TestTornMessage(t *testing.T) {
	t.Parallel()
	w := follow(t)
	w.reads(branch, w.grow(w.wal, 50_000))
	for _, cut := range []int{1, 4, 5, 20, 30, 31, 8192, 70_001} {
		w.primary.do(func() { w.primary.cut = cut })
		w.reads(branch, w.grow(w.wal, 100_000))
	}
}

// A full spool disk suspends receiving until there is space, and unwritten WAL is not acknowledged.
func TestFullDisk(t *testing.T) {
	t.Parallel()
	w := follow(t)
	end := w.grow(w.wal, 50_000)
	w.reads(branch, end)
	w.full.Store(true)
	w.grow(w.wal, 2<<20)
	w.eventually("a full disk is told", says(stateWaiting, "no space left"))
	w.primary.do(func() {
		if w.primary.flushed > end {
			t.Errorf("%s is acknowledged, what came behind %s could not be written", w.primary.flushed, end)
		}
	})
	w.full.Store(false)
	w.reads(branch, w.grow(w.wal, 50_000))
}
