package simpg

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/jackc/pgx/v5"

	"everpage/wal"
	"everpage/wal/pg"
)

// This file records the real server's relations after a step: the sizes of their files, and the pages in its buffers.

var errPageAhead = errors.New("a page has changed since the commit")

// footprint is what the records of a step may have changed.
type footprint struct {
	pages     map[Page]bool
	relations bool // some may have been created, truncated or dropped
}

func (f *footprint) add(rec *wal.Record) {
	const standbyLock = 0x00
	if rec.Rmgr == wal.RmStandby && rec.Op() == standbyLock {
		f.relations = true
	}
	for _, b := range rec.Blocks {
		f.pages[Page{b.RelFork, b.Block}] = true
		// Records clear bits of the visibility map without naming its page.
		f.pages[Page{Fork: pg.RelFork{RelFileLocator: b.RelFileLocator, Fork: pg.VMFork}}] = true
	}
}

// recordPages records the state after a step that is not yet in Steps. It stores no page if it returns errPageAhead.
func (r *recorder) recordPages(ctx context.Context, s *step, touched footprint) error {
	number := len(r.Steps)
	if number == 0 || touched.relations {
		if err := r.listForks(ctx); err != nil {
			return err
		}
	}
	if number == 0 {
		for id, f := range r.live {
			for block := range f.sizeAt(0).Blocks {
				touched.pages[Page{id, block}] = true
			}
		}
	}
	var wanted []Page
	for _, p := range slices.SortedFunc(maps.Keys(touched.pages), comparePages) {
		f := r.live[p.Fork]
		if f == nil {
			continue
		}
		if err := r.measure(f); err != nil {
			return err
		}
		if p.Block < f.sizeAt(number).Blocks {
			wanted = append(wanted, p)
		}
	}
	pages, err := r.readPages(ctx, wanted)
	if err != nil {
		return err
	}
	for i, p := range wanted {
		if bytes.Equal(pages[i], r.latest[p]) {
			continue
		}
		f := r.live[p.Fork]
		if err := f.addVersion(number, p.Block, r.latest[p], pages[i]); err != nil {
			return err
		}
		r.latest[p] = pages[i]
		if f.Workload {
			s.Changed = append(s.Changed, p)
		}
	}
	return nil
}

func comparePages(a, b Page) int {
	return pg.PageKey{RelFork: a.Fork, Block: a.Block}.Compare(pg.PageKey{RelFork: b.Fork, Block: b.Block})
}

func (r *recorder) readPages(ctx context.Context, wanted []Page) ([][]byte, error) {
	var names, forks []string
	var blocks []int64
	for _, p := range wanted {
		names = append(names, r.live[p.Fork].Name)
		forks = append(forks, p.Fork.Fork.String())
		blocks = append(blocks, int64(p.Block))
	}
	rows, err := r.conn.Query(ctx, "SELECT get_raw_page(unnest($1::text[]), unnest($2::text[]), unnest($3::int8[]))", names, forks, blocks)
	if err != nil {
		return nil, err
	}
	pages, err := pgx.CollectRows(rows, pgx.RowTo[[]byte])
	if err != nil {
		return nil, err
	}
	for i, content := range pages {
		page := pg.Page(content)
		if page.LSN() > r.Ends[len(r.Ends)-1] {
			return nil, errPageAhead
		}
		if wanted[i].Fork.Fork == pg.MainFork {
			clear(page[page.Lower():page.Upper()]) // it has the remains of markers
		}
	}
	return pages, nil
}

// listForks updates the live forks and all sizes.
func (r *recorder) listForks(ctx context.Context) error {
	rows, err := r.conn.Query(ctx, `SELECT oid::regclass::text, pg_relation_filepath(oid), relkind = 'i', relnamespace = 'public'::regnamespace
		FROM pg_class WHERE pg_relation_filepath(oid) IS NOT NULL ORDER BY oid`)
	if err != nil {
		return err
	}
	defer rows.Close()
	live := map[pg.RelFork]*fork{}
	for rows.Next() {
		var main fork
		if err := rows.Scan(&main.Name, &main.Path, &main.Index, &main.Workload); err != nil {
			return err
		}
		main.ID.RelFileLocator, err = pg.ParseRel(main.Path)
		if err != nil {
			return err
		}
		visibility := fork{ID: main.ID, Name: main.Name, Path: main.Path + "_vm"}
		visibility.ID.Fork = pg.VMFork
		for _, f := range []*fork{&main, &visibility} {
			if known, ok := r.live[f.ID]; ok {
				f = known
			} else {
				f.Pages = map[pg.BlockNumber][]version{}
				r.Forks = append(r.Forks, f)
			}
			live[f.ID] = f
			if err := r.measure(f); err != nil {
				return err
			}
		}
	}
	for id, f := range r.live {
		if live[id] == nil {
			f.Sizes = append(f.Sizes, size{Step: len(r.Steps)})
		}
	}
	r.live = live
	return rows.Err()
}

// measure records the size of a live fork, if it has a file.
func (r *recorder) measure(f *fork) error {
	info, err := os.Stat(filepath.Join(r.server.DataDir(), f.Path))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	now := size{Step: len(r.Steps), Exists: true, Blocks: uint32(info.Size() / pg.BlockSize)}
	if before := f.sizeAt(now.Step); !before.Exists || before.Blocks != now.Blocks {
		f.Sizes = append(f.Sizes, now)
	}
	return nil
}

// emptyIdleCatalogs empties the indexes and large catalogs that no step changes. Nodes would only copy them around.
func (r *recorder) emptyIdleCatalogs() {
	const smallCatalog = 2 // blocks
	for _, f := range r.Forks {
		idle := !f.Workload && len(f.Sizes) == 1
		for _, versions := range f.Pages {
			idle = idle && versions[len(versions)-1].Step == 0
		}
		if idle && (f.Index || f.Sizes[0].Blocks > smallCatalog) {
			f.Sizes[0].Blocks = 0
			f.Pages = nil
		}
	}
}
