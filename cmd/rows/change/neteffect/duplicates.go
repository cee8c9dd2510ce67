package neteffect

import (
	"context"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/equalrows"
	"everpage/cmd/rows/change/rowchange"
)

// This file finds out whether an undo would make duplicates in tables without a key. Changes come table by table, so the
// contents of only one are in memory. Reading those takes a clone, and is put off until a deleted row shows the need.

// maxPendingBytes bounds the rows that wait for that.
const maxPendingBytes = 4 << 20

// keylessTable compares the changes of one table with its present rows.
type keylessTable struct {
	effect   *table
	contents *equalrows.Contents // nil until it is needed
	note     string              // why the contents are incomplete, if so
	hasLoss  bool                // the transactions deleted a row

	pending      [][][]byte // the new rows that contents has yet to see; an undo removes them
	pendingBytes int
}

func (s *summary) compare(ctx context.Context, t *table, c *rowchange.Change) {
	top := c.Table.Top()
	hasKey := len(top.Key)+len(c.Table.Key) > 0
	// A dropped partition may have missed some DDL of its table.
	if !s.Undoable || hasKey || top.Materialized || len(c.Table.Columns) != len(top.Columns) {
		return
	}
	if s.keyless == nil || s.keyless.effect != t {
		s.finishComparison()
		s.keyless = &keylessTable{effect: t}
	}
	k := s.keyless
	if c.Kind == rowchange.Delete {
		k.hasLoss = true
	} else {
		k.postpone(c.New)
	}
	if !k.hasLoss && k.pendingBytes < maxPendingBytes {
		return
	}
	if k.contents == nil {
		k.contents, k.note = s.contentsOf(ctx, top)
	}
	for _, values := range k.pending {
		k.contents.Remove(func(column int) []byte { return values[column] })
	}
	k.pending = k.pending[:0]
	if c.Kind == rowchange.Delete {
		k.contents.Return(func(column int) []byte { return c.Old[column] })
	}
}

func (k *keylessTable) postpone(values [][]byte) {
	const sliceHeader = 24
	k.pending = append(k.pending, values)
	k.pendingBytes += sliceHeader
	for _, value := range values {
		k.pendingBytes += sliceHeader + len(value)
	}
}

// finishComparison follows the last change of s.keyless.
func (s *summary) finishComparison() {
	k := s.keyless
	if k == nil || !k.hasLoss {
		return
	}
	k.effect.EqualRows += k.contents.Count()
	if k.note != "" {
		s.notes = append(s.notes, k.note)
	}
}

// contentsOf returns the present rows of a table, and a note unless it has read all.
func (s *summary) contentsOf(ctx context.Context, t *rowchange.Table) (_ *equalrows.Contents, note string) {
	contents, err := s.readOnClone(ctx, t)
	switch {
	case err != nil:
		return &equalrows.Contents{}, equalrows.FailureNote(t.String(), err)
	case contents.Partial:
		return contents, equalrows.PartialNote(t.String())
	}
	return contents, ""
}

func (s *summary) readOnClone(ctx context.Context, t *rowchange.Table) (*equalrows.Contents, error) {
	config, err := s.clones.Start(ctx, s.Now.LSN)
	if err != nil {
		return nil, err
	}
	config = config.Copy()
	config.Database = t.Database
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	if err := session.Exec(ctx, conn, "SET search_path = pg_catalog; SET timezone = 'UTC'; "+equalrows.Settings); err != nil {
		return nil, err
	}
	return equalrows.Read(ctx, conn, t, "SET search_path TO DEFAULT")
}
