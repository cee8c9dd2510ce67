package mvcc

import (
	"context"
	"errors"
	"math"
	"testing"

	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

// A misspelled name would cost a page read for each such record.
func TestPreservingRecordsExist(t *testing.T) {
	names := map[string]bool{}
	for _, major := range pg.Majors() {
		for _, rmgr := range []wal.Rmgr{wal.RmXLOG, wal.RmHeap, wal.RmHeap2, wal.RmBtree} {
			for info := range uint8(16) {
				names[rmgr.String()+"/"+redo.RecordName(major, rmgr, info<<4)] = true
			}
		}
	}
	for _, name := range preserving {
		if !names[name] {
			t.Errorf("no WAL record is named %s", name)
		}
	}
}

// slruPages holds pages of SLRUs, which are zero until they are written.
type slruPages struct {
	Pages
	pages map[pg.PageKey][]byte
}

func (s slruPages) page(key pg.PageKey) []byte {
	if s.pages[key] == nil {
		s.pages[key] = make([]byte, pg.BlockSize)
	}
	return s.pages[key]
}

func (s slruPages) ReadBlocks(_ context.Context, fork pg.RelFork, block pg.BlockNumber, _ pg.LSN, dst []byte) error {
	copy(dst, s.page(pg.PageKey{RelFork: fork, Block: block}))
	return nil
}

func TestMultixactUpdater(t *testing.T) {
	const locker, updater = 100, 101
	for name, c := range map[string]struct {
		major             pg.Major
		multi             pg.MultiXactID
		first, second, to uint64 // the offsets of the locker, of the updater and of the next multixact
		damaged           bool
	}{
		"newest":                    {17, 5, 9, 10, 0, false},
		"last on its page":          {17, 2047, pg.MembersPerPage - 1, pg.MembersPerPage, 0, false},
		"offsets wrap around":       {17, 5, math.MaxUint32, 0, 1, false},
		"offsets of 64 bits":        {19, 5, math.MaxUint32, 1 << 32, 1<<32 + 1, false},
		"the updater is the next's": {17, 5, 9, 10, 10, true},
		"a member is missing":       {17, 5, 9, 11, 0, true},
		"no offset":                 {17, 5, 0, 1, 0, true},
	} {
		src, size := slruPages{pages: map[pg.PageKey][]byte{}}, c.major.MultiXactOffsetSize()
		entries := append(le.AppendUint64(nil, c.first)[:size], le.AppendUint64(nil, c.to)[:size]...)
		copy(src.page(pg.SLRUPage(pg.MultiXactOffsets, 0))[int(c.multi)*size:], entries)
		member := func(offset uint64, xid pg.TransactionID, status byte) {
			page := src.page(pg.SLRUPage(pg.MultiXactMembers, uint32(offset/pg.MembersPerPage)))
			group := page[offset%pg.MembersPerPage/4*20:]
			group[offset%4] = status
			le.PutUint32(group[4+offset%4*4:], xid)
		}
		member(c.first, locker, 3)
		member(c.second, updater, 4)
		got, err := (&Snapshot{Pages: src, LSN: 1, Major: c.major}).multiUpdater(t.Context(), c.multi)
		if errors.Is(err, ErrDamaged) != c.damaged || !c.damaged && got != updater {
			t.Errorf("%s: got %d, %v", name, got, err)
		}
	}
}
