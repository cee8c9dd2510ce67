package undoguard

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file compares a sample of the server's pages with the history. That is the last resort if the server has recycled
// the commit record, and the history ends too early for a probe to arrive.
//
// A witness is a heap page that has the same LSN and tuples in the server's files as in the history, and that the newest
// transaction or later work wrote. It shows that the two histories agree up to that write. Had the server diverged
// between the write and the commit, the guard would have found the transaction aborted. A server recycles WAL only after
// a checkpoint, so the pages are in its files once the commit record is gone.

const (
	heapMethod      = 2 // the OID of the access method
	samplesPerFile  = 64
	enoughWitnesses = 256

	offsetOfCid, offsetOfHoff = 8, 22 // in a tuple header, which begins with xmin and xmax
)

// HasWitness reports whether a sample of the server's pages has a witness, and no page with other tuples at the same LSN.
//
// It samples the blocks of the permanent heap tables among relations that changed between the newest transaction's first
// write and now. ours is the history's page, and theirs the server's. Pages with different LSNs prove nothing either
// way. The result is false if the role may not read the server's files.
func (g *Guard) HasWitness(ctx context.Context, conn *pgconn.PgConn, pages *pageapi.Client, now pageapi.Position,
	relations map[pg.Oid]*pgcatalog.Relation) (bool, error) {
	permitted, err := session.Query(ctx, conn,
		"SELECT pg_catalog.has_function_privilege('pg_catalog.pg_read_binary_file(text, bigint, bigint, boolean)', 'EXECUTE')")
	if err != nil || permitted[0][0] != "t" {
		return false, err
	}
	tables := map[pg.RelFileLocator]pg.Oid{}
	var files []pg.RelFileLocator
	for _, r := range relations {
		if r.Method == heapMethod && r.Persistence == 'p' && r.File.Rel != 0 {
			tables[r.File], files = r.Oid, append(files, r.File)
		}
	}
	newest := g.newest
	// First precedes all writes of a transaction, and is 0 if it began before the retained history. Start and End are
	// those of its commit record.
	since, ours := cmp.Or(newest.WritesAfter, newest.Start), make(pg.Page, pg.BlockSize)
	var equal, different int
	err = pages.ChangedBlocks(ctx, now, since, files, func(file pg.RelFileLocator, blocks []pg.BlockNumber) error {
		for i := 0; i < len(blocks) && equal < enoughWitnesses; i += 1 + len(blocks)/samplesPerFile {
			theirs, err := readPage(ctx, conn, tables[file], blocks[i])
			if err != nil {
				return err
			} else if len(theirs) != pg.BlockSize || theirs.LSN() <= since || theirs.LSN() > now.LSN {
				continue
			}
			_, err = pages.Pages(ctx, now, pg.RelFork{RelFileLocator: file}, blocks[i:i+1], ours)
			switch {
			case pageapi.CodeOf(err) == pageapi.NotFound:
			case err != nil:
				return err
			case ours.LSN() != theirs.LSN():
			case !sameTuples(ours, theirs):
				different++
			case ours.LSN() > newest.End || wrote(newest, ours):
				equal++
			}
		}
		return nil
	})
	return equal > 0 && different == 0, err
}

// readPage reads a block from the server's files. It is empty if there is none.
func readPage(ctx context.Context, conn *pgconn.PgConn, table pg.Oid, block pg.BlockNumber) (pg.Page, error) {
	suffix := ""
	if block >= pg.SegmentBlocks {
		suffix = fmt.Sprint(".", block/pg.SegmentBlocks)
	}
	sql := fmt.Sprintf("SELECT pg_catalog.pg_read_binary_file(pg_catalog.textcat(pg_catalog.pg_relation_filepath('%d'), '%s'), %d, %d, true)",
		table, suffix, block%pg.SegmentBlocks*pg.BlockSize, pg.BlockSize)
	result := conn.ExecParams(ctx, sql, nil, nil, nil, []int16{pgtype.BinaryFormatCode}).Read()
	if result.Err != nil {
		return nil, result.Err
	}
	return result.Rows[0][0], nil
}

// wrote reports whether a transaction is the xmin or xmax of a tuple on a page that sameTuples has accepted.
func wrote(t *rowchange.Transaction, page pg.Page) bool {
	for n := range pg.OffsetNumber(page.ItemCount()) {
		for item, at := page.Item(n+1), 0; item.Length() > offsetOfHoff && at < offsetOfCid; at += 4 {
			if xid := binary.LittleEndian.Uint32(page[item.Offset()+at:]); xid == t.XID || slices.Contains(t.Subtransactions, xid) {
				return true
			}
		}
	}
	return false
}

// sameTuples compares the line pointers and tuples of two heap pages. It skips the header fields from t_cid up to
// t_hoff, such as the hint bits, which redo does not reproduce exactly.
func sameTuples(a, b pg.Page) bool {
	if !a.Valid() || a.Lower() != b.Lower() {
		return false
	}
	for n := range pg.OffsetNumber(a.ItemCount()) {
		item := a.Item(n + 1)
		at, end := item.Offset(), item.Offset()+item.Length()
		if item != b.Item(n+1) || end > pg.BlockSize {
			return false
		}
		if item.Length() > offsetOfHoff &&
			(!bytes.Equal(a[at:at+offsetOfCid], b[at:at+offsetOfCid]) || !bytes.Equal(a[at+offsetOfHoff:end], b[at+offsetOfHoff:end])) {
			return false
		}
	}
	return true
}
