package overlay

import (
	"context"
	"errors"
	"slices"
	"strings"
	"syscall"
	"testing"

	"everpage/deploy/test/randtest"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// faultyNodes fail to read some blocks of one relation at the first base.
type faultyNodes struct {
	*nodes
	rel      pg.Oid
	blocks   []pg.BlockNumber
	single   error // of a read of one block
	several  error
	failures int
}

func (n *faultyNodes) ReadPages(ctx context.Context, at Base, fork pg.RelFork, blocks []pg.BlockNumber, dst []byte, accept func([]byte) bool) error {
	isFaulty := func(block pg.BlockNumber) bool { return slices.Contains(n.blocks, block) }
	if fork.Rel != n.rel || at.LSN != modelLSN || !slices.ContainsFunc(blocks, isFaulty) {
		return n.nodes.ReadPages(ctx, at, fork, blocks, dst, accept)
	}
	n.failures++
	if len(blocks) == 1 {
		return n.single
	}
	return n.several
}

// lose makes the nodes lose blocks of base/5/16384, which has 7 of the model's 10 pages.
func (m *model) lose(blocks ...pg.BlockNumber) *faultyNodes {
	n := &faultyNodes{nodes: m.nodes, rel: 16384, blocks: blocks, single: datadir.ErrPageLost, several: datadir.ErrSomePageLost}
	m.dir.o.Remote = n
	m.dir.LimitCache(0)
	return n
}

func (m *model) fetchAll() {
	for _, p := range []string{"base/5/16384", "base/5/16385"} {
		m.with(p, func(f *File) { m.must(f.fetch(m.Context(), 0, 7)) })
	}
}

func TestEvictionSkipsWhatTheNodesCannotRead(t *testing.T) {
	m := newEvictingModel(t, randtest.New(t), false)
	m.fetchAll()
	n := m.lose(2, 5)
	n.single = errors.New("a replica that is away has not confirmed the loss")
	if freed := m.evict(10); freed != 8*pg.BlockSize {
		t.Errorf("freed %d pages, want 8", freed/pg.BlockSize)
	}
	m.same()
	bytes, first := m.dir.Unreadable()
	if bytes != 2*pg.BlockSize || !strings.Contains(first.Error(), "block 2 of base/5/16384") {
		t.Errorf("%d bytes are unreadable: %v", bytes, first)
	}

	n.blocks = []pg.BlockNumber{5}
	n.failures = 0
	if m.evict(10) > 0 || n.failures > 0 {
		t.Error("the next sweep has asked for them again")
	}
	m.dir.unreadable.since = m.dir.unreadable.since.Add(-retryUnreadableAfter)
	if freed := m.evict(10); freed != pg.BlockSize {
		t.Errorf("freed %d pages after one was repaired", freed/pg.BlockSize)
	}
}

func TestFailureOfAFileStopsNoOther(t *testing.T) {
	m := newEvictingModel(t, randtest.New(t), false)
	m.fetchAll()
	n := m.lose(2)
	n.several = errors.New("its layer is missing")
	freed, err := m.dir.Evict(t.Context(), m.nodes.sizes(modelLSN), 10*pg.BlockSize)
	if freed != 3*pg.BlockSize || !errors.Is(err, n.several) {
		t.Errorf("freed %d pages: %v", freed/pg.BlockSize, err)
	}
	m.same()
}

// The larger file seems to have enough, so the other one is passed over while its pages are compared.
func TestSweepReturnsToAFileThatItPassedOver(t *testing.T) {
	m := newEvictingModel(t, randtest.New(t), false)
	m.fetchAll()
	m.lose(0, 1, 2, 3, 4, 5, 6)
	m.dir.unreadable.expire()
	files, _, err := m.dir.residentFiles()
	m.must(err)
	w := &sweep{dir: m.dir, sizes: m.nodes.sizes(modelLSN), wanted: 3}
	w.taken.Store(7)
	files = w.round(t.Context(), files)
	w.taken.Store(0)
	if left := w.round(t.Context(), files); len(left) > 0 || !w.done() {
		t.Errorf("%d pages were evicted, and %v are left", w.taken.Load(), left)
	}
}

func TestLostPageStaysUnreadableAfterAMove(t *testing.T) {
	const p, lost = "base/5/16384", 2
	for _, evicted := range []bool{false, true} {
		m := newEvictingModel(t, randtest.New(t), false)
		if evicted {
			m.fetchAll()
			m.evict(10)
		}
		move := Move{To: Base{LSN: modelLSN + 1}, Sizes: m.nodes.sizes(modelLSN), Changed: map[pg.RelFileLocator][]pg.BlockNumber{fileOf(16384): {1, lost, 3}}}
		m.nodes.changed[move.To.LSN] = map[pg.RelFileLocator][]pg.LSN{
			fileOf(16384): {modelLSN, move.To.LSN, move.To.LSN, move.To.LSN, modelLSN, modelLSN, modelLSN},
			fileOf(16385): {modelLSN, modelLSN, modelLSN},
		}
		n := m.lose(lost)
		n.single = errors.New("a replica that is away has not confirmed the loss")
		if err := m.dir.Advance(t.Context(), move); !errors.Is(err, n.single) {
			t.Errorf("without a proof: %v", err)
		}
		n.single = datadir.ErrPageLost
		m.must(m.dir.Advance(t.Context(), move))

		m.crash()
		m.with(p, func(f *File) {
			page := make([]byte, pg.BlockSize)
			_, err := f.ReadAt(page, lost*pg.BlockSize)
			if !errors.Is(err, syscall.EIO) || !errors.Is(err, datadir.ErrPageLost) {
				t.Errorf("the lost page reads as %.40q: %v", page, err)
			}
			_, err = f.WriteAt(pageAt(m.names[p].now.data, lost), lost*pg.BlockSize)
			m.must(err)
		})
		m.same()
	}
}
