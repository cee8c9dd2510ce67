package rowchange

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"

	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// moment reads one position of a branch without a server. It is for one goroutine.
type moment struct {
	client  *pageapi.Client
	at      pageapi.Position
	past    *pageapi.Past
	control *pg.ControlFile
	slru    map[pg.PageKey]pg.Page
	names   *pgcatalog.Names
}

const (
	batchBlocks = pageapi.MaxBatch // are read at once
	cachedPages = 2048             // bounds each cache of pages
)

func (s *Source) moment(ctx context.Context, branch uint32, lsn pg.LSN) (*moment, error) {
	past, at, err := s.Pages.Catalogs(ctx, pageapi.Position{Branch: branch, LSN: lsn})
	if err != nil {
		return nil, err
	}
	cluster, err := past.Cluster(ctx, at.LSN)
	if err != nil {
		return nil, err
	}
	if branch != 0 {
		at.Branch = branch // the node may answer with an ancestor, which lacks the later positions
	}
	return &moment{client: s.Pages, at: at, past: past, control: &cluster.Control, slru: map[pg.PageKey]pg.Page{}}, nil
}

func (m *moment) catalogs(ctx context.Context) (_ *pgcatalog.Names, err error) {
	if m.names == nil {
		names, err := pgcatalog.OpenNames(ctx, datadir.CatalogSource(m.past), m.at.LSN)
		if err != nil {
			return nil, err
		}
		m.names = names
	}
	return m.names, nil
}

// size returns the number of blocks of a file that the catalogs name.
func (m *moment) size(ctx context.Context, file pg.RelFileLocator) (pg.BlockNumber, error) {
	n, _, err := m.client.RelSize(ctx, m.at, pg.RelFork{RelFileLocator: file})
	return n, err
}

// readPages reads blocks of a table's main fork.
func readPages(ctx context.Context, c *pageapi.Client, at pageapi.Position, file pg.RelFileLocator, blocks []pg.BlockNumber) ([]pg.Page, error) {
	if len(blocks) == 0 {
		return nil, nil
	}
	buf := make([]byte, len(blocks)*pg.BlockSize)
	if _, err := c.Pages(ctx, at, pg.RelFork{RelFileLocator: file}, blocks, buf); err != nil {
		return nil, err
	}
	pages := make([]pg.Page, 0, len(blocks))
	for page := range slices.Chunk(buf, pg.BlockSize) {
		if p := pg.Page(page); !p.IsZero() && (!p.Valid() || p.ItemCount() > maxItems) {
			return nil, pageapi.Errorf(pageapi.Corrupt, "block %d of %s is damaged at %s", blocks[len(pages)], file, at.LSN)
		}
		pages = append(pages, page)
	}
	return pages, nil
}

// itemCount is the number of line pointers of a page, which may be nil or new.
func itemCount(p pg.Page) pg.OffsetNumber {
	if p == nil || p.IsNew() {
		return 0
	}
	return pg.OffsetNumber(p.ItemCount())
}

// tupleAt returns nil if the page has no tuple at an item.
func tupleAt(p pg.Page, tid heap.TID) (heap.Tuple, error) {
	if tid.Item < 1 || tid.Item > itemCount(p) || p.Item(tid.Item).Flags() != pg.LPNormal {
		return nil, nil
	}
	t, err := heap.TupleAt(p, tid.Item)
	if err == nil {
		_, err = t.Data()
	}
	if err != nil {
		return nil, pageapi.Errorf(pageapi.Corrupt, "tuple %s is damaged: %w", tid, err)
	}
	return t, nil
}

func (m *moment) slruPage(ctx context.Context, slru pg.SLRU, number uint32) (pg.Page, error) {
	key := pg.SLRUPage(slru, number)
	if page, ok := m.slru[key]; ok {
		return page, nil
	}
	page := make(pg.Page, pg.BlockSize)
	if err := m.past.ReadBlocks(ctx, key.RelFork, key.Block, m.at.LSN, page); err != nil {
		return nil, fmt.Errorf("could not read page %d of %s at %s: %w", number, slru, m.at.LSN, err)
	}
	if len(m.slru) >= cachedPages {
		clear(m.slru)
	}
	m.slru[key] = page
	return page, nil
}

// precedes is TransactionIdPrecedes for normal xids.
func precedes(a, b pg.TransactionID) bool { return int32(a-b) < 0 }

// begun reports whether the WAL up to here shows that an xid was assigned.
func (m *moment) begun(xid pg.TransactionID) bool { return precedes(xid, m.control.Copy.NextXID.XID()) }

// committed is TransactionIdDidCommit. A commit record sets the bits of all its subtransactions at once.
func (m *moment) committed(ctx context.Context, xid pg.TransactionID) (bool, error) {
	if xid < pg.FirstNormalXID || !m.begun(xid) {
		return xid != 0 && xid < pg.FirstNormalXID, nil
	}
	page, err := m.slruPage(ctx, pg.Xact, xid/pg.XactsPerPage)
	if err != nil {
		return false, err
	}
	return heap.StatusOf(page, xid) == heap.Committed, nil
}

// updater returns the transaction that deleted or updated a tuple, committed or not, or 0 if it was at most locked.
func (m *moment) updater(ctx context.Context, t heap.Tuple) (pg.TransactionID, error) {
	switch mask := t.Infomask(); {
	case mask&heap.XmaxInvalid != 0, t.LockedOnly():
		return 0, nil
	case mask&heap.XmaxIsMulti != 0:
		return m.multiUpdater(ctx, t.Xmax())
	}
	return t.Xmax(), nil
}

// multiUpdater is MultiXactIdGetUpdateXid.
func (m *moment) multiUpdater(ctx context.Context, multi pg.MultiXactID) (pg.TransactionID, error) {
	const firstUpdateStatus = 4 // MultiXactStatusNoKeyUpdate
	offset, err := m.multiOffset(ctx, multi)
	if err != nil {
		return 0, err
	}
	end, err := m.multiOffset(ctx, max(multi+1, pg.FirstMultiXactID))
	if err != nil {
		return 0, err
	}
	for offset != end {
		page, err := m.slruPage(ctx, pg.MultiXactMembers, uint32(offset/pg.MembersPerPage))
		if err != nil {
			return 0, err
		}
		group := page[offset%pg.MembersPerPage/pg.MembersPerGroup*pg.MemberGroupSize:]
		i := offset % pg.MembersPerGroup
		if xid := binary.LittleEndian.Uint32(group[pg.MembersPerGroup+4*i:]); xid != 0 && group[i] >= firstUpdateStatus {
			return xid, nil
		}
		if offset++; m.control.Major.MultiXactOffsetSize() == 4 {
			offset = uint64(uint32(offset))
		}
	}
	return 0, nil
}

// multiOffset returns where the members of a multixact begin.
func (m *moment) multiOffset(ctx context.Context, multi pg.MultiXactID) (offset uint64, err error) {
	if multi == max(m.control.Copy.NextMulti, pg.FirstMultiXactID) {
		return m.control.Copy.NextMultiOffset, nil
	}
	perPage := m.control.Major.MultiXactOffsetsPerPage()
	page, err := m.slruPage(ctx, pg.MultiXactOffsets, multi/perPage)
	if err != nil {
		return 0, err
	}
	if m.control.Major.MultiXactOffsetSize() == 4 {
		offset = uint64(binary.LittleEndian.Uint32(page[multi%perPage*4:]))
	} else {
		offset = binary.LittleEndian.Uint64(page[multi%perPage*8:])
	}
	if offset == 0 {
		return 0, pageapi.Errorf(pageapi.Corrupt, "multixact %d has no offset at %s", multi, m.at.LSN)
	}
	return offset, nil
}

// visible reports whether a session that starts here sees a tuple, which may be nil.
func (m *moment) visible(ctx context.Context, t heap.Tuple) (bool, error) {
	if t == nil {
		return false, nil
	}
	inserted, err := t.Inserted(func(xid pg.TransactionID) (bool, error) { return m.committed(ctx, xid) })
	if err != nil || !inserted {
		return false, err
	}
	xid, err := m.updater(ctx, t)
	if err != nil {
		return false, err
	}
	deleted, err := m.committed(ctx, xid)
	return !deleted, err
}
