package datadir

import (
	"context"
	"encoding/binary"
	"errors"
	"testing"

	"everpage/wal/heap"
	"everpage/wal/pg"
)

// Transactions of hintPages, by their status.
const running, committed, aborted, subCommitted = 4, 5, 6, 7

// hintPages has one heap page and pg_xact, and no catalogs.
type hintPages struct{ page pg.Page }

func (hintPages) Cluster(context.Context, pg.LSN) (*Cluster, error) {
	return nil, errors.New("there are no catalogs")
}

func (p hintPages) ReadBlocks(_ context.Context, fork pg.RelFork, _ pg.BlockNumber, _ pg.LSN, dst []byte) error {
	if fork.Spc == 0 {
		dst[1] = 0b11_10_01_00
	} else {
		copy(dst, p.page)
	}
	return nil
}

func TestHints(t *testing.T) {
	const frozen = heap.XminCommitted | heap.XminInvalid
	for _, c := range []struct {
		name        string
		rel         pg.Oid
		special     int
		xmin, xmax  pg.TransactionID
		mask, added uint16
	}{
		{name: "inserted", xmin: committed, added: heap.XminCommitted},
		{name: "insert aborted", xmin: aborted, xmax: aborted, added: heap.XminInvalid},
		{name: "running or prepared", xmin: running},
		{name: "sub-committed", xmin: subCommitted},
		{name: "deleted", xmin: committed, xmax: committed, added: heap.XminCommitted | heap.XmaxCommitted},
		{name: "frozen, delete aborted", xmin: aborted, xmax: aborted, mask: frozen, added: heap.XmaxInvalid},
		{name: "delete running", xmax: running, mask: frozen},
		{name: "locked", xmax: committed, mask: frozen | heap.XmaxLockOnly},
		{name: "locked before 9.3", xmax: committed, mask: frozen | heap.XmaxExclLock},
		{name: "multixact", xmax: committed, mask: frozen | heap.XmaxIsMulti},
		{name: "moved", xmin: committed, mask: 0x4000},
		{name: "index", special: 16, xmin: committed},
		{name: "unknown access method", rel: pg.FirstNormalOid, xmin: committed},
	} {
		const at, length = 8000, 24
		le, page := binary.LittleEndian, make(pg.Page, pg.BlockSize)
		page.Init(c.special)
		le.PutUint16(page[12:], pg.PageHeaderSize+4) // pd_lower
		le.PutUint16(page[14:], at)                  // pd_upper
		le.PutUint32(page[pg.PageHeaderSize:], at|1<<15|length<<17)
		le.PutUint32(page[at:], c.xmin)
		le.PutUint32(page[at+4:], c.xmax)
		le.PutUint16(page[at+20:], c.mask)
		page.SetPruneXID(committed)
		got := make(pg.Page, pg.BlockSize)
		fork := pg.RelFork{Spc: pg.DefaultTablespace, DB: 5, Rel: max(c.rel, 1259)}
		err := NewHinter(hintPages{page}).ReadBlocks(t.Context(), fork, 0, 1, got)
		le.PutUint16(page[at+20:], c.mask|c.added)
		if c.special == 0 && c.rel == 0 { // other access methods, such as GIN, store data in the field
			page.SetPruneXID(0)
		}
		if err != nil || string(got) != string(page) {
			t.Errorf("%s: t_infomask is %#x, want %#x; pd_prune_xid is %d, want %d; error: %v",
				c.name, le.Uint16(got[at+20:]), c.mask|c.added, got.PruneXID(), page.PruneXID(), err)
		}
	}
}
