package pageread

import (
	"context"
	"encoding/binary"
	"errors"
	"math/bits"
	"slices"

	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file opens one position of the history, and reads its pages and the status of its transactions.

// Moment reads one position of a lineage without a server. It is for one goroutine.
type Moment struct {
	*mvcc.Snapshot
	client *pageapi.Client
	At     pageapi.Position
	Past   *pageapi.Past
	names  *pgcatalog.Names
}

// Open returns the moment at an LSN, or the latest one for 0.
func Open(ctx context.Context, pages *pageapi.Client, branch uint32, lsn pg.LSN) (*Moment, error) {
	past, at, err := pages.Catalogs(ctx, pageapi.Position{Branch: branch, LSN: lsn})
	if err != nil {
		return nil, err
	}
	snapshot, err := Lineage{past, pages, at.Branch}.Snapshot(ctx, at.LSN)
	if err != nil {
		return nil, err
	}
	if branch != 0 {
		at.Branch = branch // the node may answer with an ancestor, which lacks the later positions
	}
	return &Moment{Snapshot: snapshot, client: pages, At: at, Past: past}, nil
}

// Names returns a reader of the names of databases and relations.
func (m *Moment) Names(ctx context.Context) (_ *pgcatalog.Names, err error) {
	if m.names == nil {
		names, err := pgcatalog.OpenNames(ctx, datadir.CatalogSource(m.Past), m.At.LSN)
		if err != nil {
			return nil, err
		}
		m.names = names
	}
	return m.names, nil
}

// ReadPages reads blocks of a table's main fork.
func (m *Moment) ReadPages(ctx context.Context, file pg.RelFileLocator, blocks []pg.BlockNumber) ([]pg.Page, error) {
	if len(blocks) == 0 {
		return nil, nil
	}
	buf := make([]byte, len(blocks)*pg.BlockSize)
	if _, err := m.client.Pages(ctx, m.At, pg.RelFork{RelFileLocator: file}, blocks, buf); err != nil {
		return nil, err
	}
	pages := make([]pg.Page, 0, len(blocks))
	for page := range slices.Chunk(buf, pg.BlockSize) {
		if err := mvcc.CheckPage(page, file, blocks[len(pages)], m.LSN); err != nil {
			return nil, err
		}
		pages = append(pages, page)
	}
	return pages, nil
}

// EachEnded calls fn for the half-open ranges of 64-bit transaction IDs that have ended, in order. It begins at the
// oldest ID whose status is kept, and returns that.
func (m *Moment) EachEnded(ctx context.Context, fn func(from, to int64)) (int64, error) {
	next := int64(m.Counters.NextXID)
	oldest, page := next-int64(pg.TransactionID(next)-m.Counters.OldestXID), make([]byte, pg.BlockSize)
	for xid, n := oldest, int64(0); xid < next; xid += n {
		if xid == oldest || xid%pg.XactsPerPage == 0 {
			key := pg.SLRUPage(pg.Xact, uint32(xid)/pg.XactsPerPage)
			if err := m.Past.ReadBlocks(ctx, key.RelFork, key.Block, m.LSN, page); errors.Is(err, mvcc.ErrAbsent) { // as after pg_resetwal
				n = min(pg.XactsPerPage-xid%pg.XactsPerPage, next-xid)
				fn(xid, xid+n)
				continue
			} else if err != nil {
				return 0, err
			}
		}
		// A word has 32 statuses, and is shifted so that xid's comes first. The two bits of a status differ if the
		// transaction has committed or aborted. The mask leaves a bit for each other status, so the trailing zeros
		// measure the run of ended transactions. The zeros that were shifted in end that run with the word.
		word := binary.LittleEndian.Uint64(page[xid%pg.XactsPerPage/32*8:]) >> (xid % 32 * 2)
		if n = int64(bits.TrailingZeros64(^(word^word>>1)&0x5555555555555555) / 2); n > 0 {
			fn(xid, xid+n)
		}
		n = max(n, 1)
	}
	return oldest, nil
}

// Begun reports whether the WAL up to here shows that an xid was assigned.
func (m *Moment) Begun(xid pg.TransactionID) bool {
	return mvcc.Precedes(xid, m.Counters.NextXID.XID())
}
