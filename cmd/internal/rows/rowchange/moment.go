package rowchange

import (
	"context"
	"errors"
	"slices"

	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// moment reads one position of a lineage without a server. It is for one goroutine.
type moment struct {
	*mvcc.Snapshot
	client *pageapi.Client
	at     pageapi.Position
	past   *pageapi.Past
	names  *pgcatalog.Names
}

const (
	batchBlocks = pageapi.MaxBatch // are read at once
	cachedPages = 2048             // bounds a follower's cache
)

func (s *Source) moment(ctx context.Context, branch uint32, lsn pg.LSN) (*moment, error) {
	past, at, err := s.Pages.Catalogs(ctx, pageapi.Position{Branch: branch, LSN: lsn})
	if err != nil {
		return nil, err
	}
	snapshot, err := Lineage{past, s.Pages, at.Branch}.Snapshot(ctx, at.LSN)
	if err != nil {
		return nil, err
	}
	if branch != 0 {
		at.Branch = branch // the node may answer with an ancestor, which lacks the later positions
	}
	return &moment{Snapshot: snapshot, client: s.Pages, at: at, past: past}, nil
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

// readPages reads blocks of a table's main fork.
func (m *moment) readPages(ctx context.Context, file pg.RelFileLocator, blocks []pg.BlockNumber) ([]pg.Page, error) {
	if len(blocks) == 0 {
		return nil, nil
	}
	buf := make([]byte, len(blocks)*pg.BlockSize)
	if _, err := m.client.Pages(ctx, m.at, pg.RelFork{RelFileLocator: file}, blocks, buf); err != nil {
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

// begun reports whether the WAL up to here shows that an xid was assigned.
func (m *moment) begun(xid pg.TransactionID) bool {
	return mvcc.Precedes(xid, m.Counters.NextXID.XID())
}

// isDamage reports whether an error is about a page that the nodes cannot reconstruct, or whose contents are invalid.
func isDamage(err error) bool {
	return pageapi.CodeOf(err) == pageapi.Corrupt || errors.Is(err, mvcc.ErrDamaged)
}
