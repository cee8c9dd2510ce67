package overlay

import (
	"bytes"
	"slices"
	"sync"
	"testing"

	"everpage/deploy/test/randtest"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

const (
	largeBlocks = 4 * rangePages
	scanPages   = 16 // in each read of a scan
)

// largeTable is the only relation of an overlay that evicts.
type largeTable struct {
	*model
	fork pg.RelFork
	file *File
}

func newLargeTable(t *testing.T, cachedPages int64) *largeTable {
	m := newEvictingModel(t, randtest.New(t), false)
	m.must(m.dir.Close())
	fork := pg.RelFork{RelFileLocator: fileOf(16384)}
	rels := relations{major: 15, list: []datadir.Relation{{RelFork: fork, Blocks: largeBlocks}}}
	m.must(replaceFile(m.disk, relationsFile, rels.encode()))
	m.nodes.changed[modelLSN][fork.RelFileLocator] = slices.Repeat([]pg.LSN{modelLSN}, largeBlocks)
	m.open()
	t.Cleanup(func() { m.must(m.dir.Close()) })
	m.dir.LimitCache(cachedPages * pg.BlockSize)
	_, f, err := m.dir.Lookup("base/5/16384")
	m.must(err)
	return &largeTable{m, fork, f}
}

// misses reads n pages at every step up to end, and returns how many of these reads waited for the nodes.
func (l *largeTable) misses(first, end, step, n pg.BlockNumber) int64 {
	before := l.dir.Activity().Misses
	got := make([]byte, n*pg.BlockSize)
	for block := first; block < end; block += step {
		if _, err := l.file.ReadAt(got, int64(block)*pg.BlockSize); err != nil {
			l.Error(err)
		}
		for i := range n {
			if !bytes.Equal(pageAt(got, int(i)), servedPage(l.fork, block+i, modelLSN)) {
				l.Errorf("block %d differs", block+i)
			}
		}
	}
	return l.dir.Activity().Misses - before
}

func (l *largeTable) readHot() int64 { return l.misses(0, largeBlocks, 16, 1) }
func (l *largeTable) scan()          { l.misses(0, largeBlocks, scanPages, scanPages) }

func (l *largeTable) writeEvery(step pg.BlockNumber) {
	for block := pg.BlockNumber(0); block < largeBlocks; block += step {
		_, err := l.file.WriteAt(servedPage(l.fork, block, modelLSN), int64(block)*pg.BlockSize)
		l.must(err)
	}
}

func TestCachedWorkingSetSurvivesScans(t *testing.T) {
	l := newLargeTable(t, 100)
	l.misses(0, 64, scanPages, scanPages) // so the working set lies at the end of the cache's file
	l.readHot()
	l.scan()
	l.scan()
	if n := l.readHot(); n != 0 {
		t.Errorf("%d misses after scans", n)
	}
	l.dir.LimitCache(40 * pg.BlockSize)
	if n := l.readHot(); n != 0 || l.dir.CacheBytes() != 40*pg.BlockSize {
		t.Errorf("%d misses after the cache has shrunk to %d bytes", n, l.dir.CacheBytes())
	}
}

func TestFullCacheAdmitsANewWorkingSet(t *testing.T) {
	l := newLargeTable(t, 100)
	l.scan()
	l.readHot()
	if n := l.readHot(); n != 0 {
		t.Errorf("%d misses of random reads", n)
	}
	for i, want := range []int64{2, 2, 0} {
		if n := l.misses(256, 256+2*scanPages, scanPages, scanPages); n != want {
			t.Errorf("%d misses in scan %d of a small range, want %d", n, i+1, want)
		}
	}
}

func TestWrittenWorkingSetSurvivesARewrite(t *testing.T) {
	l := newLargeTable(t, 0)
	const all, hot = largeBlocks * pg.BlockSize, largeBlocks / 16 * pg.BlockSize
	l.readHot()
	l.writeEvery(16)
	l.scan()
	l.writeEvery(1) // as for hint bits
	l.must(l.dir.Cool(all / 2))
	freed, err := l.dir.EvictCold(t.Context(), l.nodes.sizes(modelLSN), all)
	l.must(err)
	if n := l.readHot(); n != 0 || freed != all-hot {
		t.Errorf("%d misses after %d bytes were evicted", n, freed)
	}

	l.must(l.dir.Cool(all))
	freed, err = l.dir.EvictCold(t.Context(), l.nodes.sizes(modelLSN), all)
	if err != nil || freed != hot {
		t.Errorf("%d bytes of a working set that does not fit were evicted: %v", freed, err)
	}
}

// Slots are replaced and moved while they are read.
func TestCacheUnderConcurrentUse(t *testing.T) {
	l := newLargeTable(t, 20)
	var readers sync.WaitGroup
	for i := range pg.BlockNumber(4) {
		readers.Go(func() {
			for round := range int64(10) {
				l.misses(i, 40, 2, 1+2*i)
				l.dir.LimitCache(round * 7 % 30 * pg.BlockSize)
			}
		})
	}
	readers.Wait()
}

func TestCachedPagesAreReadWhileAMoveWaits(t *testing.T) {
	l := newLargeTable(t, 100)
	l.readHot()
	waiting := l.dir.fetches.begin() // for nodes that are away
	moved := make(chan error)
	go func() {
		moved <- l.dir.Advance(t.Context(), Move{To: Base{LSN: modelLSN + 1}, Sizes: l.nodes.sizes(modelLSN)})
	}()
	for stored := l.dir.Base(); stored.LSN == modelLSN; {
		var err error
		stored, err = readBase(l.disk, l.origin)
		l.must(err)
	}
	if n := l.readHot(); n != 0 || l.dir.Base().LSN != modelLSN {
		t.Errorf("%d misses, and the base is at %s while a read needs the old one", n, l.dir.Base().LSN)
	}
	waiting.Done()
	l.must(<-moved)
}
