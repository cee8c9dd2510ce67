package rescue

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/trace/conversion"
)

// This file relates a table of the destination to one of the source, for --append. It reads only the two servers'
// catalogs, so renamed tables and columns are recognized without the later history.

// kinship is what a table of the destination is to one of the source.
type kinship int

const (
	unrelatedTable  kinship = iota // another table, such as an archive; only the names of the columns connect the two
	originalTable                  // the table itself or a member of its partition tree, also in a clone or branch
	replacesDropped                // it has the table's name in the same database, and the table is gone
	replacesRenamed                // likewise, but the table lives on under another name
	standIn                        // any other that has its name, as on another cluster, or any table where none has that name
)

// columnFate is what the catalogs show of an old column's way into today's table.
type columnFate int

const (
	columnCopied  columnFate = iota // today's column is another one, or belongs to another table
	columnAltered                   // it is the same column, and DDL has touched it
	columnUntouched
)

// followedByHistory reports whether the history follows the rows and columns of the one table into the other.
func (k kinship) followedByHistory() bool { return k == originalTable || k == replacesDropped }

// storedTable is a table of either server, with its place there.
type storedTable struct {
	table
	root string // the OID at the top of its partition tree, or its own
	file string // a file number that changes when it is truncated, rewritten or created again
}

// isView reports whether t stands for a view or another relation of the source that is no table. Its root and file are
// empty.
func (t *storedTable) isView() bool { return t.root == "" }

// storedTableQuery returns the schema and name of table $1, whether it is partitioned, its root and its file. A
// partitioned table has no file, so the lowest file number among its partitions stands for it.
const storedTableQuery = `
	SELECT nspname, relname, relkind = 'p', coalesce(pg_partition_root(c.oid)::oid, c.oid),
	       greatest(relfilenode, (SELECT min(pg_relation_filenode(relid)) FROM pg_partition_tree(c.oid)))
	FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
	WHERE c.oid = $1::oid AND relkind IN ('r', 'p')`

// tableOf returns the ordinary or partitioned table that has an OID, or nil.
func tableOf(ctx context.Context, conn *pgconn.PgConn, oid string) (*storedTable, error) {
	rows, err := session.Query(ctx, conn, storedTableQuery, oid)
	if err != nil || len(rows) == 0 {
		return nil, err
	}
	r := rows[0]
	t := &storedTable{table: table{oid: oid, schema: r[0], name: r[1], partitioned: r[2] == "t"}, root: r[3], file: r[4]}
	t.columns, err = columnsOf(ctx, conn, oid)
	return t, err
}

// origin tells whether the OIDs of the destination mean the same as those of the source.
type origin struct{ sameCluster, sameDatabase bool }

// findOrigin compares the system identifiers, or the databases' OIDs if the role may not read its server's.
func (a *appender) findOrigin(ctx context.Context) (origin, error) {
	const systemQuery = "SELECT system_identifier FROM pg_control_system()"
	rows, err := session.Query(ctx, a.conn, "SELECT has_function_privilege('pg_control_system()', 'EXECUTE'), ("+databaseQuery+")")
	if err != nil {
		return origin{}, err
	}
	sameOID := rows[0][1] == fmt.Sprint(a.history.database)
	if rows[0][0] != "t" {
		return origin{sameCluster: sameOID, sameDatabase: sameOID}, nil
	}
	past, err := firstColumn(session.Query(ctx, a.source.conn, systemQuery))
	if err != nil {
		return origin{}, err
	}
	today, err := firstColumn(session.Query(ctx, a.conn, systemQuery))
	if err != nil {
		return origin{}, err
	}
	sameCluster := slices.Equal(past, today)
	return origin{sameCluster: sameCluster, sameDatabase: sameCluster && sameOID}, nil
}

// pairing is a table of the source with one of the destination.
type pairing struct {
	past, today *storedTable
	kinship     kinship
	// migratedOID is the OID of the source's table whose migrations apply. Between two members of a partition tree it is
	// their root: they number their columns differently, but always have the root's names.
	migratedOID string
	nameToday   map[string]string     // today's name for each old one that has a counterpart
	fates       map[string]columnFate // by the old name
}

// pair relates a table or view of the source to a table of the destination. It first decides their kinship, and then
// matches their columns. In the original table, a column is found by its number, which a rename keeps, and by name only
// if it was dropped and added again. In any other table, it is found by name.
func (a *appender) pair(ctx context.Context, source *table, today *storedTable) (*pairing, error) {
	past, err := tableOf(ctx, a.source.conn, source.oid)
	if err != nil {
		return nil, err
	}
	p := &pairing{past: past, today: today, migratedOID: source.oid}
	if past == nil { // a view
		p.past = &storedTable{table: *source}
	} else if p.kinship, err = a.findKinship(ctx, past, today); err != nil {
		return nil, err
	}
	old, current := p.past.columns, today.columns
	if p.kinship == originalTable && past.oid != today.oid {
		p.migratedOID = past.root
		if old, err = columnsOf(ctx, a.source.conn, p.migratedOID); err != nil {
			return nil, err
		}
		if current, err = columnsOf(ctx, a.conn, p.migratedOID); err != nil {
			return nil, err
		}
	}
	p.nameToday = map[string]string{}
	p.fates = map[string]columnFate{}
	for i, match := range conversion.Match(numbered(old), numbered(current), p.kinship == originalTable) {
		if match == conversion.NoMatch {
			continue
		}
		was, now := old[match], current[i]
		p.nameToday[was.name] = now.name
		switch {
		case p.kinship != originalTable || was.number != now.number:
			p.fates[was.name] = columnCopied
		case was.catalogXmin != now.catalogXmin:
			p.fates[was.name] = columnAltered
		default:
			p.fates[was.name] = columnUntouched
		}
	}
	return p, nil
}

// findKinship tells what a table of the destination is to one of the source.
func (a *appender) findKinship(ctx context.Context, past, today *storedTable) (kinship, error) {
	if a.origin.sameCluster && (past.oid == today.oid || past.root == today.root) {
		return originalTable, nil
	}
	if past.quoted() != today.quoted() {
		named, err := session.Query(ctx, a.conn, targetQuery, past.schema, past.name)
		if err != nil || len(named) > 0 {
			return unrelatedTable, err
		}
		return standIn, nil
	}
	if !a.origin.sameDatabase {
		return standIn, nil
	}
	remaining, err := tableOf(ctx, a.conn, past.oid)
	if err != nil || remaining != nil {
		return replacesRenamed, err
	}
	return replacesDropped, nil
}

func numbered(columns []column) (list []conversion.Column) {
	for _, c := range columns {
		list = append(list, conversion.Column{Number: c.number, Names: []string{c.name}})
	}
	return list
}

// commonColumns returns the columns that both tables have, as the source and as the destination defines them.
func (p *pairing) commonColumns() (old, today []column) {
	for _, c := range p.past.columns {
		if counterpart, ok := p.today.column(p.nameToday[c.name]); ok {
			old = append(old, c)
			today = append(today, counterpart)
		}
	}
	return old, today
}

// pastRows is a subquery for the rows of the source, with today's names for the common columns.
func (p *pairing) pastRows() string {
	var list []string
	if !p.past.isView() {
		list = append(list, "tableoid", "ctid")
	}
	old, today := p.commonColumns()
	for i := range old {
		list = append(list, old[i].quoted()+" AS "+today[i].quoted())
	}
	return fmt.Sprintf("(SELECT %s FROM %s)", strings.Join(list, ", "), p.past.fromItem())
}

// oldNames translates the names of today's columns. It leaves out those that the source lacks.
func (p *pairing) oldNames(today []string) (old []string) {
	for _, c := range p.past.columns {
		if slices.Contains(today, p.nameToday[c.name]) {
			old = append(old, c.name)
		}
	}
	return old
}
