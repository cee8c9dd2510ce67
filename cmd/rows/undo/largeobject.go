package undo

import (
	"cmp"
	"context"
	"fmt"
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
	"everpage/cmd/rows/rescue"
	"everpage/cmd/rows/spoolfile"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

const pgLargeobjectMetadata = 2995

// largeObjects are the deleted large objects that returning values refer to.
type largeObjects struct {
	referred   map[pg.Oid]bool // by a removed value
	handled    bool            // one of them was a large object
	lost       []LeftOut
	statements *rescue.LargeObjectStatements
	file       *os.File
}

// mayHoldOIDs includes all types that are not built in, because they may be domains such as lo.
func mayHoldOIDs(c *rowchange.Column) bool {
	typ := cmp.Or(c.OldType, c.Type)
	return typ == "oid" || typ == "oid[]" || strings.Contains(typ, ".")
}

func (l *largeObjects) refer(value []byte) {
	for field := range strings.SplitSeq(string(value), ",") {
		if oid, err := strconv.ParseUint(strings.Trim(field[strings.IndexByte(field, '=')+1:], "{}"), 10, 32); err == nil {
			l.referred[pg.Oid(oid)] = true
		} else if !strings.Contains(field, "NULL") {
			return
		}
	}
}

// read copies those that no longer exist into a temporary file, from as few clones as possible.
func (l *largeObjects) read(ctx context.Context, p *Plan) error {
	const maxClones = 32
	if len(l.referred) == 0 || p.databaseOID == 0 {
		return nil
	}
	var oid pg.Oid
	s := tabledef.Open(ctx, p.catalogs(), p.Now.LSN, p.databaseOID)
	s.Each(ctx, pgLargeobjectMetadata, tabledef.Fields{"oid": tabledef.Int(&oid)}, func() {
		l.handled = l.handled || l.referred[oid]
		delete(l.referred, oid)
	})
	if s.Err != nil || len(l.referred) == 0 {
		return s.Err
	}
	intact, err := l.findDeleted(ctx, p)
	if err != nil || len(intact) == 0 {
		return err
	}
	var at pg.LSN
	clones := map[pg.LSN][]string{}
	for _, oid := range slices.SortedFunc(maps.Keys(intact), func(a, b pg.Oid) int { return cmp.Compare(intact[a].Until, intact[b].Until) }) {
		if intact[oid].After > at && len(clones) == maxClones {
			l.lost = append(l.lost, LeftOut{Object: "large object " + formatOID(oid), Reason: "it would take too many clones, so undo fewer transactions at a time"})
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
			l.statements, err = rescue.DumpLargeObjects(ctx, conn, l.file, oids)
			return err
		})
	}
	return err
}

// findDeleted returns the positions at which the referred objects were intact.
func (l *largeObjects) findDeleted(ctx context.Context, p *Plan) (map[pg.Oid]mvcc.Range, error) {
	if p.dropped == nil {
		return p.Source.DeletedLargeObjects(ctx, p.Set, p.Now.LSN, p.databaseOID, l.referred)
	}
	intact, err := p.droppedLargeObjects(ctx)
	maps.DeleteFunc(intact, func(oid pg.Oid, _ mvcc.Range) bool { return !l.referred[oid] })
	return intact, err
}

// narrow returns the statement that discards the staged objects that no planned row refers to.
func (l *largeObjects) narrow(all steps) string {
	if l.statements == nil {
		return ""
	}
	referred := all.join(roleTarget, func(s *step) (sql string) {
		for _, c := range s.columns(s.carried()) {
			if mayHoldOIDs(new(element(s.table.Columns, c.old))) || mayHoldOIDs(new(element(s.table.Columns, c.new))) {
				sql += fmt.Sprintf(" EXCEPT SELECT pg_catalog.regexp_split_to_table(after%s, '[{,}]') FROM %s WHERE selected AND action <> 'd'", c.slot, s.plan)
			}
		}
		return sql
	})
	return withoutNestedLoops(fmt.Sprintf("DELETE FROM %[1]s WHERE loid::pg_catalog.text IN (SELECT loid::pg_catalog.text FROM %[1]s%s);\n", l.statements.Table, referred))
}

// report follows narrow.
func (l *largeObjects) report(db database, r *Report) error {
	if l.statements == nil {
		return nil
	}
	counts, err := db.count(l.statements.Table, "start = 0")
	if counts[0] > 0 {
		r.Restored = append(r.Restored, fmt.Sprintf("large objects (%d)", counts[0]))
	}
	return err
}

func (l *largeObjects) stage(to sink) error {
	if l.statements == nil {
		return nil
	} else if err := to.exec(l.statements.Create); err != nil {
		return err
	}
	return to.copy(l.statements.Copy, io.NewSectionReader(l.file, 0, math.MaxInt64))
}
