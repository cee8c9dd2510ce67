package apply

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/undo/plan"
	"everpage/wal/pg"
)

// This file reads the definition of a table (table.go) from the destination's catalogs. The queries are kept, so that
// the program can verify under its locks that their results have not changed.

// describeTable reads the definition of a batch's table or of its successor. If there is neither, table.exists is false.
func describeTable(ctx context.Context, conn *pgconn.PgConn, b *plan.Batch) (*table, error) {
	db := database{ctx, conn}
	t := &table{expiredPartitions: map[pg.Oid]bool{}}
	lookUp := fmt.Sprintf(tableQuery, b.Table.OID, session.Literal(b.Table.Schema), session.Literal(b.Table.Name))
	if err := t.read(db, lookUp, t.setName); err != nil {
		return nil, err
	}
	if !t.exists() {
		return t, nil
	}
	for _, q := range []struct {
		sql string
		add func(catalogRow)
	}{
		{columnsQuery, t.addColumn},
		{catalogTypesQuery, t.addCatalogType},
		{indexesQuery, t.addIndexKey},
		{foreignKeysQuery, t.addForeignKey},
		{checksQuery, t.addCheck},
		{triggersQuery, func(r catalogRow) { t.replicaTriggers = append(t.replicaTriggers, r["description"]) }},
	} {
		if err := t.read(db, t.withOID(q.sql), q.add); err != nil {
			return nil, err
		}
	}
	t.assignSlots()
	if !t.partitioned() {
		return t, nil
	}
	return t, t.readExpired(db, b)
}

// readExpired finds the partitions of a batch that the table no longer has. Such a partition has expired, unless it or
// the whole table has a successor. The rows of an expired partition are conflicts. In either case the bounds may have
// changed, so the table gets one more check: that some partition accepts the row.
func (t *table) readExpired(db database, b *plan.Batch) error {
	var leaves []string
	for _, oid := range slices.Sorted(maps.Keys(b.Leaves)) {
		leaves = append(leaves, fmt.Sprintf("('%d'::oid, %s)", oid, session.Literal(b.Leaves[oid].Quoted())))
	}
	sameTable := t.oid == formatOID(b.Table.OID)
	err := t.read(db, fmt.Sprintf(leavesQuery, t.oid, commas(leaves...)), func(r catalogRow) {
		t.expiredPartitions[pg.Oid(r.number("id"))] = sameTable && !r.is("succeeded")
	})
	if err != nil || len(t.expiredPartitions) == 0 {
		return err
	}
	return t.read(db, t.withOID(routingQuery), t.addCheck)
}

func (t *table) withOID(query string) string {
	return strings.ReplaceAll(query, "$1", "'"+t.oid+"'::oid")
}

// read runs a query of catalogqueries.go, and keeps it.
func (t *table) read(db database, query string, add func(catalogRow)) error {
	t.queries = append(t.queries, query)
	result := db.conn.ExecParams(db.ctx, query, nil, nil, nil, nil).Read()
	if result.Err != nil {
		return result.Err
	}
	for _, values := range result.Rows {
		row := catalogRow{}
		for i, field := range result.FieldDescriptions {
			row[field.Name] = string(values[i])
		}
		add(row)
	}
	return nil
}

// catalogRow has the texts of a row by the names of its columns. NULL is empty.
type catalogRow map[string]string

func (r catalogRow) is(name string) bool { return r[name] == "t" }

func (r catalogRow) number(name string) int { return int(parseUint([]byte(r[name]))) }

// numbers parses the numbers of columns, which are separated by spaces.
func numbers(text string) (list []int) {
	for field := range strings.FieldsSeq(text) {
		n, _ := strconv.Atoi(field) // the server printed an int2
		list = append(list, n)
	}
	return list
}

// setName takes the row of tableQuery.
func (t *table) setName(r catalogRow) {
	t.oid = r["oid"]
	t.name = r["name"]
	t.schema = r["nspname"]
	t.relation = r["relname"]
	t.fromItem = r["from_item"]
	t.isPartition = r.is("relispartition")
}

// addColumn adds a row of columnsQuery.
func (t *table) addColumn(r catalogRow) {
	c := column{
		number:         r.number("attnum"),
		name:           r["attname"],
		typ:            r["type"],
		baseType:       r["base"],
		collate:        r["collate_clause"],
		generated:      r.is("generated"),
		identityAlways: r.is("always"),
		typeOID:        r["atttypid"],
		userType:       pg.Oid(r.number("atttypid")) >= pg.FirstNormalOid,
		notNull:        r.is("attnotnull"),
		hasDefault:     r.is("defaulted"),
	}
	// A virtual column stores nothing to undo. Its expression is kept only so that --where can read it.
	if expression := r["virtual_expression"]; expression != "" {
		t.virtualColumns = append(t.virtualColumns, fmt.Sprintf("(%s)::%s%s AS %s", expression, c.typ, c.collate, c.quoted()))
		return
	}
	if r.is("has_missing") {
		c.initialValue = []byte(r["missing"])
	}
	t.columns = append(t.columns, c)
}

// addCheck adds a row of checksQuery or routingQuery.
func (t *table) addCheck(r catalogRow) {
	// A check compares no keys. The constant lets it use the subqueries of the other constraints.
	violating := side{rootOID: t.oid, keys: []string{"true"}, predicate: r["violation"], columns: numbers(r["numbers"])}
	t.checks = append(t.checks, &constraint{name: r["message"], child: violating, notValidName: r["not_valid"]})
}

// addIndexKey adds a row of indexesQuery. The first key column begins a constraint.
func (t *table) addIndexKey(r catalogRow) {
	if r.number("k") == 1 {
		t.constraints = append(t.constraints, &constraint{
			name:                r["name"],
			nullsNotDistinct:    r.is("nulls_compare"),
			deferrable:          r.is("is_deferrable"),
			identifiesRows:      true,
			usesDefaultEquality: true,
			child:               side{rootOID: t.oid, fromItem: r["from_item"], partitionBound: r["bound"], predicate: r["predicate"], columns: numbers(r["numbers"])},
		})
	}
	k := t.constraints[len(t.constraints)-1]
	k.child.keys = append(k.child.keys, r["key"])
	k.parent = k.child
	k.operators = append(k.operators, r["operator"])
	k.collations = append(k.collations, r["collate_clause"])
	// An index identifies rows if it covers the whole table with plain NOT NULL columns. That, like the default
	// equality, must hold for each key column.
	k.identifiesRows = k.identifiesRows && r.is("identifies")
	k.usesDefaultEquality = k.usesDefaultEquality && r.is("sortable")
}

// addForeignKey adds a row of foreignKeysQuery. The first column begins a constraint.
func (t *table) addForeignKey(r catalogRow) {
	if r.number("k") == 1 {
		t.constraints = append(t.constraints, &constraint{
			name:         r["name"],
			foreign:      true,
			matchFull:    r.is("nulls_compare"),
			temporal:     r.is("temporal"),
			notValidName: r["not_valid"],
			child:        side{rootOID: r["child_root"], fromItem: r["child_from_item"], partitionBound: r["child_bound"], foreign: true},
			parent:       side{rootOID: r["parent_root"], fromItem: r["parent_from_item"], partitionBound: r["parent_bound"], foreign: true},
		})
	}
	k := t.constraints[len(t.constraints)-1]
	k.child.keys = append(k.child.keys, r["child_key"])
	k.child.columns = append(k.child.columns, r.number("child_number"))
	k.parent.keys = append(k.parent.keys, r["parent_key"])
	k.parent.columns = append(k.parent.columns, r.number("parent_number"))
	k.operators = append(k.operators, r["operator"])
	k.parentEquals = append(k.parentEquals, r["parent_equals"])
	k.collations = append(k.collations, r["collate_clause"])
}
