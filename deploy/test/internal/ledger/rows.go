package ledger

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/pageapi"
	"everpage/wal/pg"
)

// Rows maps the IDs of a table's committed rows to their receipts.
type Rows map[int]string

// Missing returns the commits whose row is absent or has another receipt.
func (r Rows) Missing(commits []Commit) []Commit {
	return slices.DeleteFunc(slices.Clone(commits), func(c Commit) bool {
		receipt, found := r[c.ID]
		return found && receipt == c.Receipt
	})
}

// CheckAt checks that r, read at an LSN, has every commit that was acknowledged by then and none that began later.
func (r Rows) CheckAt(at pg.LSN, commits []Commit) error {
	for _, c := range r.Missing(commits) {
		if c.After <= at {
			return fmt.Errorf("commit %d, acknowledged before %s, is missing at %s", c.ID, c.After, at)
		}
	}
	for _, c := range commits {
		if _, found := r[c.ID]; found && c.Before >= at {
			return fmt.Errorf("commit %d, begun after %s, is visible at %s", c.ID, c.Before, at)
		}
	}
	return nil
}

// Read runs a query that returns IDs and receipts.
func Read(ctx context.Context, conninfo, query string) (Rows, error) {
	conn, err := pgconn.Connect(ctx, conninfo)
	if err != nil {
		return nil, err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	result, rows := conn.ExecParams(ctx, query, nil, nil, nil, nil).Read(), Rows{}
	for _, row := range result.Rows {
		id, err := strconv.Atoi(string(row[0]))
		if err != nil {
			return nil, err
		}
		if _, found := rows[id]; found {
			return nil, fmt.Errorf("commit %d has two rows", id)
		}
		rows[id] = string(row[1])
	}
	return rows, result.Err
}

// ReadPages finds the rows of Insert in the newest pages and pg_xact of a lineage, 0 for main. It needs no server, and
// is independent of the product's tuple readers.
func ReadPages(ctx context.Context, c *pageapi.Client, table pg.RelFileLocator, lineage uint32) (Rows, error) {
	fork := pg.RelFork{RelFileLocator: table, Fork: pg.MainFork}
	blocks, end, err := c.RelSize(ctx, pageapi.Position{Branch: lineage}, fork)
	if err != nil {
		return nil, err
	}
	at := pageapi.Position{Branch: lineage, LSN: end}
	page, rows, segments := make(pg.Page, pg.BlockSize), Rows{}, map[uint32][]byte{}
	for b := range blocks {
		if _, err := c.Pages(ctx, at, fork, []pg.BlockNumber{b}, page); err != nil {
			return nil, err
		}
		for i := range page.ItemCount() {
			item := page.Item(pg.OffsetNumber(i + 1))
			tuple := page[item.Offset() : item.Offset()+item.Length()]
			mark := tuple[max(0, bytes.Index(tuple, []byte("<ack "))):]
			var id, again int
			if _, err := fmt.Sscanf(string(mark), markFormat, &id, &again); err != nil || id != again {
				continue
			}
			xmin := binary.LittleEndian.Uint32(tuple)
			n := xmin / xactsPerSegment
			if segments[n] == nil {
				if segments[n], err = c.SLRUSegment(ctx, at, pg.Xact, n); err != nil {
					return nil, err
				}
			}
			if committed(segments[n], xmin) {
				rows[id] = fmt.Sprint(xmin)
			}
		}
	}
	return rows, nil
}

const xactsPerSegment = pg.XactsPerPage * pg.SLRUPagesPerSegment

// committed looks a transaction up in its segment of pg_xact (TransactionIdGetStatus).
func committed(segment []byte, xid pg.TransactionID) bool {
	const perByte, statusCommitted = 4, 1
	i := int(xid % xactsPerSegment / perByte)
	return i < len(segment) && segment[i]>>(2*(xid%perByte))&3 == statusCommitted
}
