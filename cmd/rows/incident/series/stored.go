package series

import (
	"context"
	"errors"
	"slices"
	"strings"

	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file lists commits from the nodes. They record the files that each commit wrote, and keep a note with the numbers
// of rows for a large one. The catalogs tell which table a file belongs to. Nodes list only forward, so both directions
// read windows of WAL, whose width adapts to the density of commits.

const (
	firstWidth = 64 << 10 // bytes of WAL, which hold a few hundred small commits
	// A window widens while it has fewer commits than a batch of comparisons, and narrows if it has far more.
	sparseWindow  = 2 * maxBatch
	crowdedWindow = 32 * maxBatch
)

// Stored is the History of a lineage, as seen from one seed. Undos and the commits of other databases have no writes in it.
type Stored struct {
	Database string // the name of the seed's, which the names of tables omit

	pages      *pageapi.Client
	now        pageapi.Position
	oldest     pg.LSN
	database   pg.Oid // of the seed
	widths     map[Direction]pg.LSN
	catalog    *catalog                        // the last one that was opened
	tables     map[pg.RelFileLocator]*table    // nil for catalogs, TOAST tables and unknown files
	updaters   map[pg.LSN]pageapi.CommitWrites // the listed commits with updates, by their ends
	blocksRead int                             // the number of blocks that Columns has read
}

// catalog is the definitions of the database at one position.
type catalog struct {
	*pageread.Moment
	layouts map[pg.Oid]tabledef.Layout // read on demand
}

// table is the owner of a file.
type table struct {
	name    string
	oid     pg.Oid
	catalog *catalog // one in which it has that file
}

// Open returns the history from the LSN oldest up to now, and the seed whose commit record ends at an LSN. It fails with
// ErrLimit if an older release ingested or serves the seed.
func Open(ctx context.Context, pages *pageapi.Client, oldest pg.LSN, now pageapi.Position, seed pg.LSN) (*Stored, Commit, error) {
	s := &Stored{
		pages: pages, now: now, oldest: oldest, widths: map[Direction]pg.LSN{Earlier: firstWidth, Later: firstWidth},
		tables: map[pg.RelFileLocator]*table{}, updaters: map[pg.LSN]pageapi.CommitWrites{},
	}
	commits, err := s.list(ctx, seed-1, seed)
	if err != nil {
		return nil, Commit{}, err
	}
	if len(commits) == 0 {
		return nil, Commit{}, ErrLimit
	}
	return s, commits[0], nil
}

// Next implements History.
func (s *Stored) Next(ctx context.Context, from Commit, d Direction) ([]Commit, error) {
	edge := from.End // no commit is between it and from
	if d == Earlier {
		edge = from.Start
	}
	for {
		after, until := edge, min(edge+s.widths[d], s.now.LSN)
		if d == Earlier {
			after, until = max(edge-min(edge, s.widths[d]), s.oldest), edge
		}
		if after >= until {
			return nil, nil
		}
		commits, err := s.list(ctx, after, until)
		if errors.Is(err, errCrowded) {
			s.widths[d] = firstWidth
			continue
		}
		if err != nil {
			return nil, err
		}
		if len(commits) < sparseWindow {
			s.widths[d] *= 2
		}
		edge = until
		if d == Earlier {
			edge = after
			slices.Reverse(commits)
		}
		if len(commits) > 0 {
			return commits, nil
		}
	}
}

var errCrowded = errors.New("the window has too many commits")

// list returns the commits that end in (after, until].
func (s *Stored) list(ctx context.Context, after, until pg.LSN) ([]Commit, error) {
	end := pageapi.Position{Branch: s.now.Branch, LSN: until}
	var listed []pageapi.CommitWrites
	gaps, err := s.pages.Writes(ctx, end, after, func(w pageapi.CommitWrites) error {
		if len(listed) == crowdedWindow {
			return errCrowded
		}
		listed = append(listed, w)
		return nil
	})
	if err != nil {
		return nil, err
	}
	if len(gaps) > 0 {
		return nil, ErrLimit
	}
	notable, err := s.pages.Notable(ctx, end, after, 0)
	if err != nil {
		return nil, err
	}
	notes := map[pg.LSN]pageapi.NotableTransaction{}
	for _, note := range notable.Transactions {
		notes[note.End] = note
	}
	undos := undomark.From(notable)
	commits := make([]Commit, len(listed))
	for i, w := range listed {
		// DDL on temporary tables has no note, and does not count.
		commits[i] = Commit{XID: w.XID, First: w.First, Start: w.Start, End: w.End, Time: w.Time.Time().UTC(), DDL: notes[w.End].DDL}
		if commits[i].DDL || undos.Of(w.XID) != nil {
			continue
		}
		commits[i].Writes, err = s.writesOf(ctx, w)
		if err != nil {
			return nil, err
		}
		commits[i].Rows = s.rowsOf(notes[w.End])
	}
	return commits, nil
}

func (s *Stored) writesOf(ctx context.Context, w pageapi.CommitWrites) (writes []Write, _ error) {
	for _, f := range w.Files {
		t, err := s.tableOf(ctx, f.File, w.End)
		if err != nil {
			return nil, err
		}
		if t == nil {
			continue
		}
		for kind, bit := range [...]pageapi.WriteKinds{Insert: pageapi.Inserts, Update: pageapi.Updates, Delete: pageapi.Deletes} {
			if f.Kinds&bit != 0 {
				writes = append(writes, Write{t.name, Kind(kind)})
			}
		}
		if f.Kinds&pageapi.Updates != 0 {
			s.updaters[w.End] = w
		}
	}
	return writes, nil
}

// rowsOf returns Commit.Rows. A transaction that has a note only for its TOAST tuples is small.
func (s *Stored) rowsOf(note pageapi.NotableTransaction) (rows int64) {
	for _, f := range note.Files {
		if s.tables[f.File] != nil {
			rows += f.Inserted + f.Updated + f.Deleted
		}
	}
	if rows < largeRows {
		return 0
	}
	return rows
}

// tableOf returns the table of a file that existed at an LSN, or nil if it is no user table of the seed's database.
func (s *Stored) tableOf(ctx context.Context, file pg.RelFileLocator, at pg.LSN) (*table, error) {
	if t, ok := s.tables[file]; ok || file.Rel < pg.FirstNormalOid {
		return t, nil
	}
	if s.database == 0 { // the seed is listed first
		s.database = file.DB
	}
	if file.DB != s.database {
		return nil, nil
	}
	named, ok, err := s.catalog.nameOf(ctx, file)
	if err != nil {
		return nil, err
	}
	if !ok {
		if err := s.openCatalog(ctx, at); err != nil {
			return nil, err
		}
		named, ok, err = s.catalog.nameOf(ctx, file)
		if err != nil {
			return nil, err
		}
	}
	if !ok || strings.HasPrefix(named.Schema, "pg_") {
		s.tables[file] = nil
		return nil, nil
	}
	t := &table{name: named.String(), oid: named.Oid, catalog: s.catalog}
	if named.Partition {
		t.name = named.Of
	}
	s.Database = named.Database
	t.name = strings.TrimPrefix(t.name, pgcatalog.RelName{Relation: named.Database}.String()+".")
	s.tables[file] = t
	return t, nil
}

func (s *Stored) openCatalog(ctx context.Context, at pg.LSN) error {
	m, err := pageread.Open(ctx, s.pages, s.now.Branch, at)
	if err != nil {
		return err
	}
	s.catalog = &catalog{Moment: m}
	return nil
}

// nameOf looks up a file. A nil catalog has none.
func (c *catalog) nameOf(ctx context.Context, file pg.RelFileLocator) (_ pgcatalog.Named, ok bool, _ error) {
	if c == nil {
		return pgcatalog.Named{}, false, nil
	}
	names, err := c.Names(ctx)
	if err != nil {
		return pgcatalog.Named{}, false, err
	}
	return names.Of(ctx, file)
}
