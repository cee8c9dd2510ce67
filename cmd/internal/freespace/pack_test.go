package freespace

import (
	"bytes"
	"encoding/binary"
	"io/fs"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func relation(number int) pg.RelFileLocator {
	return pg.RelFileLocator{Spc: pg.DefaultTablespace, DB: 5, Rel: pg.Oid(number)}
}

func emptyBlocks(n int) []byte { return bytes.Repeat([]byte{255}, n) }

// spaceFile is a map of which only the slots of bottom pages can be read.
type spaceFile []byte

func (f spaceFile) ReadAt(page []byte, offset int64) (int, error) {
	below := int(offset/pg.BlockSize) - bottomBlock(0)
	n := below - below/(slotsPerPage+1)
	clear(page)
	read, err := bytes.NewReader(f).ReadAt(page[slotsAt:], int64(n)*slotsPerPage)
	if read == 0 {
		return 0, err
	}
	return len(page), nil
}

func (spaceFile) Close() error { return nil }

// pack treats a nil map as that of a dropped relation.
func pack(t *testing.T, m Maps) []byte {
	packed, err := Pack(slices.Collect(maps.Keys(m)), func(rel pg.RelFileLocator) (File, error) {
		if m[rel] == nil {
			return nil, fs.ErrNotExist
		}
		return spaceFile(m[rel]), nil
	})
	must(t, err)
	return packed
}

func TestPack(t *testing.T) {
	sparse := slices.Concat(emptyBlocks(10), make([]byte, 3*slotsPerPage), []byte{7})
	packed := pack(t, Maps{relation(1): sparse, relation(2): nil, relation(3): emptyBlocks(1)})
	got, omitted, err := Unpack(packed)
	must(t, err)
	if len(got) != 1 || omitted != 0 || !bytes.Equal(bytes.TrimRight(got[relation(1)], "\x00"), sparse) {
		t.Errorf("got %d maps and %d omitted bytes, want only the sparse map", len(got), omitted)
	}
	for size := range packed {
		if _, _, err := Unpack(packed[:size]); err == nil {
			t.Errorf("%d of %d bytes were accepted", size, len(packed))
		}
	}
	packed[len(packed)-5]++
	if _, _, err := Unpack(packed); err == nil {
		t.Error("a wrong checksum was accepted")
	}
}

func TestPackCountsWhatExceedsItsLimits(t *testing.T) {
	many := Maps{}
	for i := range maxRelations + 1 {
		many[relation(1+i)] = emptyBlocks(1000 - i)
	}
	long := make([]byte, maxPages*slotsPerPage+1)
	copy(long, emptyBlocks(10))
	long[len(long)-1] = 1
	noise := make([]byte, MaxPacked)
	_, err := rand.NewChaCha8([32]byte{}).Read(noise)
	must(t, err)

	for name, all := range map[string]Maps{"relations": many, "pages": {relation(1): long}, "bytes": {relation(1): noise}} {
		packed := pack(t, all)
		got, omitted, err := Unpack(packed)
		must(t, err)
		var lost int64
		for rel, space := range all {
			lost += freeBytes(space) - freeBytes(got[rel])
		}
		if len(packed) > MaxPacked || omitted == 0 || omitted != lost {
			t.Errorf("%s: %d packed bytes report %d omitted bytes, and lack %d", name, len(packed), omitted, lost)
		}
		if got[relation(1)] == nil {
			t.Errorf("%s: the relation with the most free space is missing", name)
		}
	}
}

func TestInvalidPageNumbersAreRefused(t *testing.T) {
	for _, pages := range [][]uint32{{maxPages}, {3, 3}, {3, 2}} {
		var records bytes.Buffer
		for _, page := range pages {
			must(t, binary.Write(&records, binary.BigEndian, pageHeader{relation(1), page}))
			records.Write(emptyBlocks(slotsPerPage))
		}
		must(t, binary.Write(&records, binary.BigEndian, pageHeader{}))
		if _, err := readRecords(&records); err == nil {
			t.Errorf("the pages %v were accepted", pages)
		}
	}
}

func TestMapsAreCutToTheTree(t *testing.T) {
	shrunk, emptied, unlogged, dropped := relation(1), relation(2), relation(3), relation(4)
	tree := &datadir.Tree{Major: 15, Forks: []datadir.Relation{
		{RelFileLocator: shrunk, Blocks: 3},
		{RelFileLocator: emptied},
		{RelFileLocator: unlogged, Fork: pg.InitFork, Blocks: 1},
	}}
	space := emptyBlocks(10)
	Maps{shrunk: space, emptied: space, unlogged: space, dropped: space}.AddTo(tree)
	added := slices.DeleteFunc(tree.Entries(), func(e *datadir.Entry) bool { return !strings.HasSuffix(e.Path, "_fsm") })
	if len(added) != 1 || added[0].Path != "base/5/1_fsm" {
		t.Fatalf("got %d maps, want only that of the shrunk table", len(added))
	}
	fork := make([]byte, added[0].Size)
	_, err := added[0].ReadAt(t.Context(), fork, 0)
	must(t, err)
	if got := decodeFork(fork); !bytes.Equal(got, space[:3]) {
		t.Errorf("the map of 3 blocks is %v", got)
	}
}
