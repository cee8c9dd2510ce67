package undo

import (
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

	"everpage/cmd/internal/rows/rescue"
	"everpage/cmd/internal/rows/tabledef"
	"everpage/wal/pg"
)

// largeObjects are the deleted large objects that returning values refer to.
type largeObjects struct {
	referred   map[pg.Oid]pg.TransactionID // by a value that this transaction removed
	handled    bool                        // one of them was a large object
	count      int
	lost       []LeftOut
	statements *rescue.LargeObjectStatements
	file       *os.File
}

// mayHoldOIDs includes all types that are not built in, because they may be domains such as lo.
func mayHoldOIDs(typ string) bool {
	return typ == "oid" || typ == "oid[]" || strings.Contains(typ, ".")
}

func (l *largeObjects) refer(typ string, value []byte, xid pg.TransactionID) {
	for field := range strings.SplitSeq(string(value), ",") {
		if oid, err := strconv.ParseUint(strings.Trim(field[strings.IndexByte(field, '=')+1:], "{}"), 10, 32); err == nil && mayHoldOIDs(typ) {
			l.referred[pg.Oid(oid)] = xid
		} else if !strings.Contains(field, "NULL") {
			return
		}
	}
}

// read copies those that no longer exist into a temporary file.
func (l *largeObjects) read(ctx context.Context, p *Plan) (err error) {
	take := func(at pg.LSN) (found []string) {
		const pgLargeobjectMetadata = 2995
		if err != nil || len(l.referred) == 0 || p.databaseOID == 0 {
			return nil
		}
		var oid pg.Oid
		s := tabledef.Open(ctx, p.catalogs(), at, p.databaseOID)
		s.Each(ctx, pgLargeobjectMetadata, tabledef.Fields{"oid": tabledef.Int(&oid)}, func() {
			if _, ok := l.referred[oid]; ok {
				found, l.handled = append(found, formatOID(oid)), true
				delete(l.referred, oid)
			}
		})
		err = s.Err
		return found
	}
	take(p.Now.LSN)
	deleted := take(p.Set.First().Start)
	if l.count = len(deleted); l.handled {
		for _, xid := range slices.Compact(slices.Sorted(maps.Values(l.referred))) {
			for _, oid := range take(p.Set.Of(xid).Start) {
				l.lost = append(l.lost, LeftOut{Object: "large object " + oid, Reason: fmt.Sprintf("it is newer than the first transaction, so undo %d first", xid)})
			}
		}
	}
	if err != nil || l.count == 0 {
		return err
	}
	if l.file, err = temporaryFile(); err != nil {
		return err
	}
	return p.before(ctx, p.Set.First(), func(conn *pgconn.PgConn, _ *pgconn.Config, _ pg.Major) (err error) {
		l.statements, err = rescue.DumpLargeObjects(ctx, conn, l.file, deleted)
		return err
	})
}

func (l *largeObjects) stage(to sink) error {
	if l.statements == nil {
		return nil
	} else if err := to.exec(l.statements.Create); err != nil {
		return err
	}
	return to.copy(l.statements.Copy, io.NewSectionReader(l.file, 0, math.MaxInt64))
}
