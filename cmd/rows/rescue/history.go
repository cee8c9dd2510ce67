package rescue

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/schema/sequences"
	"everpage/cmd/rows/trace/rowtrace"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// history tells the states of sequences, and an updated row from another row that has taken its key.
type history struct {
	pages     *pageapi.Client
	target    pageapi.Position
	database  pg.Oid
	sequences []sequences.State // as of the target
}

// UseHistory must precede a rescue that appends rows, or restores columns or definitions. from is the source's session.
func (b *Batch) UseHistory(ctx context.Context, pages *pageapi.Client, target pageapi.Position, from *pgconn.PgConn) error {
	rows, err := session.Query(ctx, from, "SELECT oid FROM pg_catalog.pg_database WHERE datname OPERATOR(pg_catalog.=) pg_catalog.current_database()")
	if err != nil {
		return err
	}
	b.history = history{pages: pages, target: target}
	if _, err = fmt.Sscan(rows[0][0], &b.history.database); err == nil {
		b.history.sequences, err = sequences.Read(ctx, pages, target.Branch, b.history.database, target.LSN)
	}
	return err
}

// vacancies are the rows of the source that have given up their keys since the recovery target.
type vacancies struct {
	condition    string          // on the source's row p; empty if there are none
	unidentified string          // likewise, for those of them that may live on under other keys
	files        map[string]bool // the database's file numbers at the end of the history; nil if that is unreadable or stale

	// written has the rows that have been written at all, each after a semicolon: the OID of its table, its TID, and its
	// latest xmin, or 0 if it has given up its key.
	written []byte
}

const trustAdvice = "the history cannot tell an updated row from one that has taken its key: if keys are never reused, specify --trust-keys"

// findVacancies follows those rows p of a source's table that meet a condition. key is an array constant of column
// names. A rescue must work without the later history, as at a kept point, so the lack of it is only noted.
func (j *job) findVacancies(ctx context.Context, oid, key, where string) (vacancies, error) {
	v, err := j.trace(ctx, oid, key, where)
	if e, ok := errors.AsType[*pageapi.Error](err); ok && e.Code != pageapi.Unavailable && e.Code != pageapi.Exhausted && ctx.Err() == nil {
		j.note("an updated row cannot be told from one that has taken its key, because the later history cannot be read: " + err.Error())
		return vacancies{}, nil
	}
	return v, err
}

func (j *job) trace(ctx context.Context, oid, key, where string) (v vacancies, err error) {
	h := j.history
	end, err := h.pages.Resolve(ctx, pageapi.Target{Branch: h.target.Branch, CatchUp: 5 * time.Second})
	if err != nil {
		return v, err
	} else if end.Stale != "" {
		j.note(fmt.Sprintf("a key that another row has taken after %s cannot be told from an update: %s", end.LSN, end.Stale))
	}
	now := pageapi.Position{Branch: h.target.Branch, LSN: max(end.LSN, h.target.LSN)}
	names, err := pgcatalog.OpenNames(ctx, datadir.CatalogSource(h.pages.Past(now.Branch)), now.LSN)
	if err != nil {
		return v, err
	}
	v.files = map[string]bool{}
	if names.Databases()[h.database] != "" {
		relations, err := names.Relations(ctx, h.database)
		if err != nil {
			return v, err
		}
		for _, r := range relations {
			v.files[fmt.Sprint(r.File.Rel)] = true
		}
	}
	marks, err := undomark.Read(ctx, h.pages, now, h.target.LSN)
	if err != nil {
		return v, err
	}
	tracer := &rowtrace.Tracer{Pages: h.pages, From: h.target.LSN, Until: now, Undos: marks, TrustKeys: j.TrustKeys}
	leaves, err := j.source.leavesOf(ctx, h.database, oid, key)
	if err != nil {
		return v, err
	}
	for _, t := range leaves {
		var vacated, unidentified []heap.TID
		err := j.source.follow(ctx, tracer, t, where, func(start pageread.TupleID, r *rowtrace.Trace) {
			xmin := r.Xmin
			if !r.KeepsKey(t) {
				xmin = 0
				vacated = append(vacated, start.TID)
			}
			if r.Fate != rowtrace.RowExists && r.Fate != rowtrace.RowDeleted {
				unidentified = append(unidentified, start.TID)
			}
			if xmin != start.Xmin {
				v.written = fmt.Appendf(v.written, ";%d (%d,%d) %d", t.OID, start.TID.Block, start.TID.Item, xmin)
			}
		})
		if err != nil {
			return v, err
		}
		v.condition = orTuples(v.condition, t.OID, vacated)
		v.unidentified = orTuples(v.unidentified, t.OID, unidentified)
	}
	if end.Stale != "" {
		v.files = nil
	}
	return v, nil
}

// orTuples extends a condition on row p, which may be empty, to some tuples of a table.
func orTuples(condition string, table pg.Oid, tids []heap.TID) string {
	if len(tids) == 0 {
		return condition
	}
	var list []byte
	for _, tid := range tids {
		list = fmt.Appendf(list, `,"(%d,%d)"`, tid.Block, tid.Item)
	}
	if condition != "" {
		condition += " OR "
	}
	return condition + fmt.Sprintf("p.tableoid OPERATOR(pg_catalog.=) '%d' AND p.ctid OPERATOR(pg_catalog.=) ANY ('{%s}')", table, list[1:])
}

// leavesOf describes a table, or its partitions. key is an array constant of column names.
func (s *source) leavesOf(ctx context.Context, database pg.Oid, oid, key string) (leaves []*rowchange.Table, _ error) {
	columns, err := session.Query(ctx, s.conn, `SELECT c.oid || ' ' || attnum, nspname, relname, attname, attname = ANY ($2::name[])
		FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_attribute ON attrelid = c.oid AND attnum > 0 AND NOT attisdropped
		WHERE relkind = 'r' AND c.oid IN (SELECT $1::oid UNION SELECT relid FROM pg_partition_tree($1::oid)) ORDER BY c.oid, attnum`, oid, key)
	if err != nil {
		return nil, err
	}
	t := &rowchange.Table{}
	for _, r := range columns {
		var table pg.Oid
		c := rowchange.Column{Name: r[3]}
		if _, err := fmt.Sscan(r[0], &table, &c.Number); err != nil {
			return nil, err
		}
		if table != t.OID {
			t = &rowchange.Table{DatabaseOID: database, OID: table, Schema: r[1], Name: r[2]}
			leaves = append(leaves, t)
		}
		if r[4] == "t" {
			t.Key = append(t.Key, len(t.Columns))
		}
		t.Columns = append(t.Columns, c)
	}
	return leaves, nil
}

// follow traces the rows p of a leaf that meet a condition.
func (s *source) follow(ctx context.Context, tracer *rowtrace.Tracer, t *rowchange.Table, where string, fn func(pageread.TupleID, *rowtrace.Trace)) error {
	err := s.reading(ctx, &table{userPath: true}, func() error {
		return session.Exec(ctx, s.conn, fmt.Sprintf("CLOSE ALL; DECLARE tuples CURSOR FOR SELECT ctid, xmin FROM ONLY %s p WHERE %s", t.Quoted(), where))
	})
	if err != nil {
		return err
	}
	for {
		rows, err := session.Query(ctx, s.conn, "FETCH 65536 tuples")
		if err != nil || len(rows) == 0 {
			return err
		}
		starts, traces := make([]pageread.TupleID, len(rows)), make([]*rowtrace.Trace, len(rows))
		for i, r := range rows {
			start := &starts[i]
			if _, err := fmt.Sscanf(r[0]+r[1], "(%d,%d)%d", &start.TID.Block, &start.TID.Item, &start.Xmin); err != nil {
				return err
			}
			traces[i] = &rowtrace.Trace{TID: start.TID, Xmin: start.Xmin, At: tracer.From}
		}
		if err := tracer.Follow(ctx, t, traces); err != nil {
			return err
		}
		for i, trace := range traces {
			fn(starts[i], trace)
		}
	}
}
