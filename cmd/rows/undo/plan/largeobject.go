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
	handled    bool // a removed value referred to a large object
	Lost       []report.LeftOut
	Statements *largeobject.Statements
	file       *os.File
}

// MayHoldOIDs includes all types that are not built in, because they may be domains such as lo.
func MayHoldOIDs(c *rowchange.Column) bool {
	typ := cmp.Or(c.OldType, c.Type)
	return typ == "oid" || typ == "oid[]" || strings.Contains(typ, ".")
}

func (p *planner) refer(value []byte) {
	for field := range strings.SplitSeq(string(value), ",") {
		if oid, err := strconv.ParseUint(strings.Trim(field[strings.IndexByte(field, '=')+1:], "{}"), 10, 32); err == nil {
			p.referred[pg.Oid(oid)] = true
		} else if !strings.Contains(field, "NULL") {
			return
		}
	}
}

// readLargeObjects copies those that no longer exist into a temporary file, from as few clones as possible.
func (p *planner) readLargeObjects(ctx context.Context) error {
	const maxClones = 32
	l := &p.Restoration.Large
	if len(p.referred) == 0 || p.DatabaseOID == 0 {
		return nil
	}
	var oid pg.Oid
	s := tabledef.Open(ctx, p.Outline.Catalogs(), p.Outline.Now.LSN, p.DatabaseOID)
	s.Each(ctx, pgLargeobjectMetadata, tabledef.Fields{"oid": tabledef.Int(&oid)}, func() {
		l.handled = l.handled || p.referred[oid]
		delete(p.referred, oid)
	})
	if s.Err != nil || len(p.referred) == 0 {
		return s.Err
	}
	intact, err := p.findDeleted(ctx)
	if err != nil || len(intact) == 0 {
		return err
	}
	var at pg.LSN
	clones := map[pg.LSN][]string{}
	for _, oid := range slices.SortedFunc(maps.Keys(intact), func(a, b pg.Oid) int { return cmp.Compare(intact[a].Until, intact[b].Until) }) {
		if intact[oid].After > at && len(clones) == maxClones {
			l.Lost = append(l.Lost, report.LeftOut{Object: "large object " + formatOID(oid), Reason: "it would take too many clones, so undo fewer transactions at a time"})
			continue
		} else if intact[oid].After > at {
			at = intact[oid].Until
		}
		clones[at] = append(clones[at], formatOID(oid))
	}
	l.handled = true
	l.file, err = spoolfile.Create()
	for at, oids := range clones {
		if err != nil {
			break
		}
		err = p.onCloneAt(ctx, at, func(conn *pgconn.PgConn, _ *pgconn.Config, _ pg.Major) (err error) {
			l.Statements, err = largeobject.Dump(ctx, conn, l.file, oids)
			return err
		})
	}
	return err
}

// findDeleted returns the positions at which the referred objects were intact.
func (p *planner) findDeleted(ctx context.Context) (map[pg.Oid]mvcc.Range, error) {
	if p.Outline.Dropped == nil {
		return p.Outline.Source.DeletedLargeObjects(ctx, p.Outline.Set, p.Outline.Now.LSN, p.DatabaseOID, p.referred)
	}
	intact, err := p.droppedLargeObjects(ctx)
	maps.DeleteFunc(intact, func(oid pg.Oid, _ mvcc.Range) bool { return !p.referred[oid] })
	return intact, err
}

// Data returns the input of Statements.Copy.
func (l *LargeObjects) Data() io.Reader { return io.NewSectionReader(l.file, 0, math.MaxInt64) }
