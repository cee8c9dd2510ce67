package rescue

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/schema/sequences"
	"everpage/cmd/rows/trace/conversion"
	"everpage/cmd/rows/trace/reference"
	"everpage/cmd/rows/trace/rowtrace"
	"everpage/pageapi"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file asks the history what has happened to rows and columns since the recovery target. A rescue must also work
// without that later history, as at a kept point. So its lack is no error here: each answer says how far it reaches.

// history gives access to the stored pages and commits of the lineage from which the source was cloned.
type history struct {
	*rowchange.Source
	target    pageapi.Position // the recovery target
	database  pg.Oid
	sequences []sequences.State // as of the target
}

// UseHistory must precede a rescue that appends rows, or restores columns or definitions. from is the source's session.
func (b *Batch) UseHistory(ctx context.Context, lineage *rowchange.Source, target pageapi.Position, from *pgconn.PgConn) error {
	rows, err := session.Query(ctx, from, databaseQuery)
	if err != nil {
		return err
	}
	b.history = history{Source: lineage, target: target}
	if _, err := fmt.Sscan(rows[0][0], &b.history.database); err != nil {
		return err
	}
	b.history.sequences, err = sequences.Read(ctx, lineage.Pages, target.Branch, b.history.database, target.LSN)
	return err
}

const databaseQuery = "SELECT oid FROM pg_catalog.pg_database WHERE datname OPERATOR(pg_catalog.=) pg_catalog.current_database()"

const trustAdvice = "the history cannot tell an updated row from one that has taken its key: if keys are never reused, specify --trust-keys"

// reach is the extent of the later history. It is zero if that cannot be read.
type reach struct {
	end      pageapi.Position
	undos    *undomark.Marks // the undos that committed between the recovery target and end
	complete bool            // it has all that the primary has committed
	// filesAtEnd are the database's file numbers at the end. A table of the destination that has another one was created,
	// truncated or rewritten where the history did not see it.
	filesAtEnd map[string]bool
}

// consult finds the end of the later history, and calls read to read it. A node's error that a retry would meet again,
// such as expired history, becomes a note. The returned reach is then zero, and what read has found is incomplete. Other
// errors fail the rescue, and so does damage: history that exists may show that a row lives on.
func (j *job) consult(ctx context.Context, read func(reach) error) (reach, error) {
	later, err := j.findEnd(ctx)
	if err == nil {
		err = read(later)
	}
	e, fromNode := errors.AsType[*pageapi.Error](err)
	transientOrDamage := []pageapi.Code{pageapi.Unavailable, pageapi.Exhausted, pageapi.Corrupt, pageapi.Internal}
	if fromNode && !slices.Contains(transientOrDamage, e.Code) && ctx.Err() == nil {
		j.note("keys that were changed or reused since, and migrations, are not known, because the later history cannot be read: " + err.Error())
		return reach{}, nil
	}
	return later, err
}

// findEnd returns the reach of the history, after waiting briefly for the primary's latest commits.
func (j *job) findEnd(ctx context.Context) (reach, error) {
	h := j.history
	end, err := h.Pages.Resolve(ctx, pageapi.Target{Branch: h.target.Branch, CatchUp: 5 * time.Second})
	if err != nil {
		return reach{}, err
	}
	upToDate := end.Stale == ""
	if !upToDate {
		j.note(fmt.Sprintf("a key that another row has taken after %s cannot be told from an update: %s", end.LSN, end.Stale))
	}
	later := reach{
		end:        pageapi.Position{Branch: h.target.Branch, LSN: max(end.LSN, h.target.LSN)},
		complete:   upToDate,
		filesAtEnd: map[string]bool{},
	}
	moment, err := pageread.Open(ctx, h.Pages, later.end.Branch, later.end.LSN)
	if err != nil {
		return reach{}, err
	}
	catalog, err := moment.Catalog(ctx, h.database)
	if err != nil {
		return reach{}, err
	}
	for _, r := range catalog.Relations {
		later.filesAtEnd[fmt.Sprint(r.File.Rel)] = true
	}
	later.undos, err = undomark.Read(ctx, h.Pages, later.end, h.target.LSN)
	return later, err
}

// readMappings tells what migrations have done to the columns of a table of the source.
func (j *job) readMappings(ctx context.Context, oid string) (mappings []conversion.Mapping, _ reach, _ error) {
	var table pg.Oid
	if _, err := fmt.Sscan(oid, &table); err != nil {
		return nil, reach{}, err
	}
	h := j.history
	later, err := j.consult(ctx, func(later reach) (err error) {
		reader := conversion.NewReader(conversion.History{Pages: h.Pages, Clone: h.Clone, From: h.target.LSN, Until: later.end, Undos: later.undos})
		mappings, err = reader.Map(ctx, h.database, table)
		for _, note := range reader.Notes {
			j.note(note)
		}
		return session.JoinClose(err, reader.Close())
	})
	return mappings, later, err
}

// keyQuestion asks whether rows of the source still hold their keys.
type keyQuestion struct {
	table string                     // its OID
	key   []string                   // the names of the key's columns in the source
	rows  string                     // a FROM clause for the rows p of interest; empty for all
	keep  func(rowtrace.Holder) bool // chooses among the rows that were written since
}

// everLostKey keeps the rows that have been without their keys at some time.
func everLostKey(h rowtrace.Holder) bool { return h.Outcome != rowtrace.KeyKept }

// traceKeys returns the rows that q.keep chooses, each with what has become of its key. The caller joins that list to
// the table by TID; a row that is not listed counts as having kept its key. It runs in a transaction of the source.
func (j *job) traceKeys(ctx context.Context, q keyQuestion) (*reference.Holders, reach, error) {
	h := j.history
	table, err := j.source.keyedTable(ctx, h.database, q)
	if err != nil {
		return nil, reach{}, err
	}
	// With stale statistics, the join of a table with its holders could take quadratic time.
	if err := session.Exec(ctx, j.source.conn, "SET LOCAL enable_nestloop = off"); err != nil {
		return nil, reach{}, err
	}
	var only map[pg.Oid]pageread.TIDSet
	if q.rows != "" {
		if only, err = j.source.locate(ctx, q.rows); err != nil {
			return nil, reach{}, err
		}
	}
	holders := &reference.Holders{}
	later, err := j.consult(ctx, func(later reach) error {
		tracer := &rowtrace.Tracer{Pages: h.Pages, From: h.target.LSN, Until: later.end, Undos: later.undos, TrustKeys: j.TrustKeys}
		return tracer.Holders(ctx, table, only, func(found rowtrace.Holder) {
			if q.keep(found) {
				holders.Add(found)
			}
		})
	})
	return holders, later, err
}

// keyedTable describes the table of a question for the tracer.
func (s *source) keyedTable(ctx context.Context, database pg.Oid, q keyQuestion) (*rowchange.Table, error) {
	t, err := tableOf(ctx, s.conn, q.table)
	if err != nil {
		return nil, err
	}
	keyed := &rowchange.Table{DatabaseOID: database, Schema: t.schema, Name: t.name}
	if _, err := fmt.Sscan(t.oid, &keyed.OID); err != nil {
		return nil, err
	}
	for i, c := range t.columns {
		keyed.Columns = append(keyed.Columns, rowchange.Column{Number: c.number, Name: c.name})
		if slices.Contains(q.key, c.name) {
			keyed.Key = append(keyed.Key, i)
		}
	}
	return keyed, nil
}

// locate returns the TIDs of the rows p of a FROM clause, by the table or partition that stores them.
func (s *source) locate(ctx context.Context, from string) (map[pg.Oid]pageread.TIDSet, error) {
	located := map[pg.Oid]pageread.TIDSet{}
	err := s.underUserPath(ctx, func() error {
		rows := s.conn.ExecParams(ctx, "SELECT pg_catalog.concat(p.tableoid, p.ctid) FROM "+from, nil, nil, nil, nil)
		defer rows.Close()
		for rows.NextRow() {
			var leaf pg.Oid
			var tid heap.TID
			if _, err := fmt.Sscanf(string(rows.Values()[0]), "%d(%d,%d)", &leaf, &tid.Block, &tid.Item); err != nil {
				return err
			}
			if located[leaf] == nil {
				located[leaf] = pageread.TIDSet{}
			}
			located[leaf].Add(tid)
		}
		_, err := rows.Close()
		return err
	})
	return located, err
}
