package plan

import (
	"cmp"
	"context"
	"io"
	"maps"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/read/tabledef"
	"everpage/cmd/rows/schema/largeobject"
	"everpage/cmd/rows/spoolfile"
	"everpage/cmd/rows/undo/report"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// This file saves the deleted large objects that returning rows refer to. No catalog records such references, so each
// removed value that may be an OID is a candidate. Those that name a deleted large object are copied from a clone in
// which that is intact.

const pgLargeobjectMetadata = 2995

// LargeObjects are the deleted large objects that returning values refer to.
type LargeObjects struct {
	anyReferenced bool                    // a removed value referred to a large object
	Lost          []report.LeftOut        // those that are not restored
	Statements    *largeobject.Statements // that stage and create the others; nil if there are none
	file          *os.File                // their contents
}

// MayHoldOIDs reports whether a column may refer to large objects. That includes all types that are not built in, whose
// names have a schema, because they may be domains such as lo.
func MayHoldOIDs(c *rowchange.Column) bool {
	typ := cmp.Or(c.OldType, c.Type)
	return typ == "oid" || typ == "oid[]" || strings.Contains(typ, ".")
}

// addLargeObjectCandidates records the candidates in a removed value: an OID, or an array such as {7,NULL} or [0:1]={7,8}.
func (p *planner) addLargeObjectCandidates(value []byte) {
	for field := range strings.SplitSeq(string(value), ",") {
		withoutBounds := field[strings.IndexByte(field, '=')+1:]
		oid, err := strconv.ParseUint(strings.Trim(withoutBounds, "{}"), 10, 32)
		switch {
		case err == nil:
			p.largeObjectCandidates[pg.Oid(oid)] = true
		case !strings.Contains(field, "NULL"):
			return // the value is of another type
		}
	}
}

// readLargeObjects copies the deleted objects among the candidates into a temporary file.
func (p *planner) readLargeObjects(ctx context.Context) error {
	l := &p.Restoration.Large
	if len(p.largeObjectCandidates) == 0 || !p.hasDatabase() {
		return nil
	}

	// A candidate that exists now needs no restoring.
	var oid pg.Oid
	existing := tabledef.Open(ctx, p.Outline.Catalogs(), p.Outline.Now.LSN, p.DatabaseOID)
	existing.Each(ctx, pgLargeobjectMetadata, tabledef.Fields{"oid": tabledef.Int(&oid)}, func() {
		// Unless anyReferenced is set, review treats changes of large objects like those of any table that cannot be read.
		l.anyReferenced = l.anyReferenced || p.largeObjectCandidates[oid]
		delete(p.largeObjectCandidates, oid)
	})
	if existing.Err != nil || len(p.largeObjectCandidates) == 0 {
		return existing.Err
	}
	intact, err := p.findDeleted(ctx)
	if err != nil || len(intact) == 0 {
		return err
	}
	l.anyReferenced = true
	if l.file, err = spoolfile.Create(); err != nil {
		return err
	}
	clones, lost := chooseClones(intact)
	l.Lost = lost
	for at, oids := range clones {
		err := p.onCloneAt(ctx, at, func(conn *pgconn.PgConn, _ *pgconn.Config, _ pg.Major) (err error) {
			l.Statements, err = largeobject.Dump(ctx, conn, l.file, oids)
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// chooseClones returns as few positions as possible, each with the objects to copy there. It takes the objects in the order
// of their deletion. One that the latest clone does not have yet gets a new clone, just before its own deletion. An
// object is intact from After through Until.
func chooseClones(intact map[pg.Oid]mvcc.Range) (clones map[pg.LSN][]string, lost []report.LeftOut) {
	const maxClones = 32
	const tooMany = "it would take too many clones, so undo fewer transactions at a time"
	byDeletion := func(a, b pg.Oid) int { return cmp.Compare(intact[a].Until, intact[b].Until) }
	clones = map[pg.LSN][]string{}
	var at pg.LSN
	for _, oid := range slices.SortedFunc(maps.Keys(intact), byDeletion) {
		if intact[oid].After > at {
			if len(clones) == maxClones {
				lost = append(lost, report.LeftOut{Object: "large object " + formatOID(oid), Reason: tooMany})
				continue
			}
			at = intact[oid].Until
		}
		clones[at] = append(clones[at], formatOID(oid))
	}
	return clones, lost
}

// findDeleted returns the positions at which the referred objects were intact.
func (p *planner) findDeleted(ctx context.Context) (map[pg.Oid]mvcc.Range, error) {
	if !p.Outline.dropsDatabase() {
		return p.Outline.Source.DeletedLargeObjects(ctx, p.Outline.Set, p.Outline.Now.LSN, p.DatabaseOID, p.largeObjectCandidates)
	}
	intact, err := p.droppedLargeObjects(ctx)
	maps.DeleteFunc(intact, func(oid pg.Oid, _ mvcc.Range) bool { return !p.largeObjectCandidates[oid] })
	return intact, err
}

// Data returns the input of Statements.Copy.
func (l *LargeObjects) Data() io.Reader { return io.NewSectionReader(l.file, 0, math.MaxInt64) }
