package rowchange

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/stored"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file uses the clones at the two moments of a comparison. Each describes a table by its own catalogs, and prints
// the tuples of its moment, which are sent to it. The two lists of columns are merged into one Table.

// printer has the clones describe the tables of one database and print their tuples.
type printer struct {
	clones   *clones
	database *database
	conns    [2]*pgconn.PgConn  // by side; nil where the database does not exist
	tables   map[pg.Oid]*Table  // the roots of partition trees that have been described
	spools   [2]*pageread.Spool // by side: the changed tuples of the tree that is being compared
}

// connect waits for both clones and connects to them, unless that was done before.
func (p *printer) connect(ctx context.Context) error {
	p.clones.launch(ctx)
	for i, name := range []string{p.database.old.Database, p.database.new.Database} {
		if name == "" || p.conns[i] != nil {
			continue
		}
		config, err := p.clones.Start(ctx, p.clones.at[i])
		if err != nil {
			return err
		}
		config = session.ForDatabase(config, name)
		config.RuntimeParams["timezone"] = "UTC"
		config.RuntimeParams["jit"] = "off"
		conn, err := pgconn.ConnectConfig(ctx, config)
		if err != nil {
			return err
		}
		p.conns[i] = conn
		if err := session.Exec(ctx, conn, "SET search_path = pg_catalog"); err != nil {
			return err
		}
		if err := stored.PrepareQueries(ctx, conn); err != nil {
			return err
		}
	}
	return nil
}

func (p *printer) close(ctx context.Context) {
	for _, conn := range p.conns {
		if conn != nil {
			conn.Close(ctx)
		}
	}
}

// describe sets l.table and l.queries. Both queries return the merged columns, with NULL for those that their side
// lacks. l.old and l.new are the table at the earlier and the later moment, or nil where it does not exist.
func (p *printer) describe(ctx context.Context, l *leaf) error {
	if l.table != nil {
		return nil
	}
	if err := p.connect(ctx); err != nil {
		return err
	}
	var root *Table
	if r := p.database.root(l.relationPair); r != l.latest() {
		if root = p.tables[r.Oid]; root == nil {
			var err error
			if root, _, err = p.table(ctx, p.database.pair(r.Oid), nil); err != nil {
				return err
			}
			p.tables[r.Oid] = root
		}
	}
	t, sides, err := p.table(ctx, l.relationPair, root)
	if err != nil {
		return err
	}
	for i, r := range []*pgcatalog.Relation{l.old, l.new} {
		if r == nil {
			continue
		}
		names := make([]string, len(t.Columns))
		for _, c := range sides[i] {
			names[columnIndex(t.Columns, c.Number)] = c.Name
		}
		if l.queries[i], err = stored.NewQuery(ctx, p.conns[i], pgx.Identifier{r.Schema, r.Name}.Sanitize(), names); err != nil {
			return err
		}
	}
	l.table = t
	return nil
}

// table describes a table at both moments, and returns its columns at each.
func (p *printer) table(ctx context.Context, pair relationPair, root *Table) (t *Table, sides [2][]Column, err error) {
	t = p.database.table(pair.latest())
	t.Root = root
	last := later
	for i, r := range []*pgcatalog.Relation{pair.old, pair.new} {
		if r != nil {
			last = side(i)
			if sides[i], err = columnsOf(ctx, p.conns[i], r.Oid); err != nil {
				return nil, sides, err
			}
		}
	}
	if pair.existsAtBoth() {
		t.Columns = mergeColumns(sides[earlier], sides[later])
	} else {
		// The table exists on one side only, so none of its columns counts as added or dropped.
		t.Columns = mergeColumns(sides[last], sides[last])
	}
	if root != nil {
		sortLike(t.Columns, root)
	}
	t.Key, err = keyOf(ctx, p.conns[last], t)
	return t, sides, err
}

// columnsOf returns a table's stored columns, each with the value that rows older than the column have in it.
func columnsOf(ctx context.Context, conn *pgconn.PgConn, table pg.Oid) ([]Column, error) {
	rows, err := session.Query(ctx, conn, `SELECT attnum, attname, format_type(atttypid, atttypmod), attgenerated <> '', attidentity,
			atthasmissing, array_to_string(attmissingval, '')
		FROM pg_attribute WHERE attrelid = $1::oid AND attnum > 0 AND NOT attisdropped AND attgenerated <> 'v' ORDER BY attnum`, fmt.Sprint(table))
	if err != nil {
		return nil, err
	}
	columns := make([]Column, len(rows))
	for i, r := range rows {
		columns[i] = Column{Name: r[1], Type: r[2], Generated: r[3] == "t"}
		if r[4] != "" {
			columns[i].Identity = r[4][0]
		}
		if r[5] == "t" {
			columns[i].Missing = append([]byte{}, r[6]...)
		}
		if columns[i].Number, err = strconv.Atoi(r[0]); err != nil {
			return nil, err
		}
	}
	return columns, nil
}

func columnIndex(columns []Column, number int) int {
	return slices.IndexFunc(columns, func(c Column) bool { return c.Number == number })
}

// mergeColumns matches the columns of two moments by number. Only an added column keeps Missing, which tells whether a
// row has more than the default in it.
func mergeColumns(old, new []Column) (merged []Column) {
	for _, c := range new {
		i := columnIndex(old, c.Number)
		if c.Added = i < 0; !c.Added {
			c.Missing = nil
			c.setOld(old[i].Name, old[i].Type)
		}
		merged = append(merged, c)
	}
	for _, c := range old {
		if c.Dropped = columnIndex(new, c.Number) < 0; c.Dropped {
			c.Missing = nil
			merged = append(merged, c)
		}
	}
	slices.SortFunc(merged, func(a, b Column) int { return a.Number - b.Number })
	return merged
}

func (c *Column) setOld(name, typ string) {
	if name != c.Name {
		c.OldName = name
	}
	if typ != c.Type {
		c.OldType = typ
	}
}

// sortLike puts the columns of a partition into the order of its root's.
//
// Columns that the root lacks go last, since their index -1 is converted to the largest uint.
func sortLike(columns []Column, root *Table) {
	position := func(c Column) uint {
		return uint(slices.IndexFunc(root.Columns, func(r Column) bool { return r.Name == c.Name && r.Dropped == c.Dropped }))
	}
	slices.SortStableFunc(columns, func(a, b Column) int { return cmp.Compare(position(a), position(b)) })
}

// keyOf returns the indexes in t.Columns of the table's key. The query finds the valid unique indexes on plain columns
// that cover all rows and cannot contain NULL. It prefers the primary key, then the replica identity, then the fewest
// columns, then the lowest OID. This choice must agree with tabledef.Table.Key.
func keyOf(ctx context.Context, conn *pgconn.PgConn, t *Table) (key []int, err error) {
	rows, err := session.Query(ctx, conn, `SELECT unnest(columns) FROM (
		SELECT columns FROM pg_index, LATERAL (SELECT (indkey::int2[])[0:indnkeyatts - 1]) k(columns)
		WHERE indrelid = $1::oid AND indisunique AND indisvalid AND indpred IS NULL AND indexprs IS NULL AND NOT EXISTS (
			SELECT FROM pg_attribute WHERE attrelid = indrelid AND attnum = ANY (columns) AND (NOT attnotnull OR attgenerated = 'v'))
			AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = indrelid AND contype = 'n' AND NOT convalidated AND conkey && columns)
		ORDER BY indisprimary DESC, indisreplident DESC, indnkeyatts, indexrelid LIMIT 1) best`, fmt.Sprint(t.OID))
	if err != nil {
		return nil, err
	}
	for _, r := range rows {
		number, err := strconv.Atoi(r[0])
		if err != nil {
			return nil, err
		}
		key = append(key, columnIndex(t.Columns, number))
	}
	return key, nil
}

// each prints the gone tuples of a table as deletions, or its fresh ones as insertions.
func (p *printer) each(ctx context.Context, s side, l *leaf, fn func(Change) error) error {
	set := l.gone
	if s == later {
		set = l.fresh
	}
	return p.eachBatch(ctx, s, l, set, func(batch []mvcc.Tuple) error {
		rows := l.queries[s].Print(ctx, batch)
		defer rows.Close()
		for _, t := range batch {
			row, err := rows.Next()
			if err != nil {
				return err
			}
			change := Change{Table: l.table, Kind: Delete, Old: row, OldTID: t.TID, OldXmin: t.Xmin(), deleted: t.Tuple}
			if s == later {
				change = Change{Table: l.table, Kind: Insert, New: row, NewTID: t.TID, NewXmin: t.Xmin()}
			}
			if err := fn(change); err != nil {
				return err
			}
		}
		return nil
	})
}

// eachBatch passes on tuples that the scan of a leaf has found, in the order of their TIDs and up to batchRows at a time.
func (p *printer) eachBatch(ctx context.Context, s side, l *leaf, set pageread.TIDSet, fn func([]mvcc.Tuple) error) error {
	var tids []heap.TID
	flush := func() error {
		if len(tids) == 0 {
			return nil
		}
		tuples, err := p.spools[s].Read(ctx, l.file(s), tids)
		if err != nil {
			return err
		}
		batch := make([]mvcc.Tuple, len(tids))
		for i, tid := range tids {
			if tuples[i] == nil {
				return pageapi.Errorf(pageapi.Internal, "tuple %s of table %s is missing when its page is read again", tid, nameOf(l.latest()))
			}
			batch[i] = mvcc.Tuple{Tuple: tuples[i], TID: tid}
		}
		tids = tids[:0]
		return fn(batch)
	}
	for tid := range set.All() {
		tids = append(tids, tid)
		if len(tids) < batchRows {
			continue
		}
		if err := flush(); err != nil {
			return err
		}
	}
	return flush()
}
