package undo

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/sqlscript"
)

// binding connects a column of the destination with those of a batch.
type binding struct {
	old, new  int  // the batch's columns with its values before and after the transactions; -1 if there is none
	touched   bool // an update changed it
	filled    bool // it succeeds a column that the transactions dropped
	restored  bool // the program adds it
	retyped   bool // its type is not the one that printed the values, whatever its name
	converted bool // its staged values may not fit, and are NULL then
	addBack   bool // Options.AddBack names it
}

func (b binding) known() bool { return b.old >= 0 || b.new >= 0 }

// bind finds each column in the batch by its number. Failing that, it succeeds the vanished column of its name.
func (s *step) bind() {
	former := s.table.Columns
	numbered := map[int]bool{}
	for _, c := range s.now.columns {
		numbered[c.number] = !s.succeeds()
	}
	vanished := func(name string, added bool) int {
		for _, spelling := range []func(rowchange.Column) string{
			func(f rowchange.Column) string { return f.Name }, func(f rowchange.Column) string { return f.OldName },
		} {
			if i := slices.IndexFunc(former, func(f rowchange.Column) bool { return !numbered[f.Number] && f.Added == added && spelling(f) == name }); i >= 0 {
				return i
			}
		}
		return -1
	}
	for i := range s.now.columns {
		c := &s.now.columns[i]
		c.new = slices.IndexFunc(former, func(f rowchange.Column) bool { return numbered[f.Number] && f.Number == c.number })
		if c.old = c.new; c.new < 0 {
			c.old, c.new = vanished(c.name, false), vanished(c.name, true)
		} else if former[c.new].Added {
			if c.old = vanished(former[c.new].Name, false); c.old < 0 {
				c.old = vanished(c.name, false)
			}
		}
		switch {
		case c.old < 0:
		case !former[c.old].Dropped:
			c.new = c.old
		case c.generated && former[c.old].Generated:
			c.old = -1
		default:
			c.filled = true
			c.restored = !slices.ContainsFunc(s.found.columns, func(f column) bool { return f.number == c.number })
		}
		if f := element(former, c.new); c.missing == nil && f.Added && f.Type == c.typ { // a rewrite clears attmissingval
			c.missing = f.Missing
		}
		c.touched = element(s.updated, c.old) || element(s.updated, c.new)
	}
}

// succeeds reports whether the destination's table only has the name of the batch's.
func (s *step) succeeds() bool { return s.now.oid != formatOID(s.table.OID) }

// namesake returns the OID of the table that now has a table's former name, or "".
func namesake(ctx context.Context, conn *pgconn.PgConn, t *rowchange.Table) (string, error) {
	rows, err := session.Query(ctx, conn, fmt.Sprintf(tableQuery, 0, session.Literal(t.Schema), session.Literal(t.Name)))
	return element(element(rows, 0), 0), err
}

// noteNamesake adds a note if another table has taken the name of the one that is written.
func (s *step) noteNamesake(ctx context.Context, conn *pgconn.PgConn) error {
	if s.role != roleTarget || s.tableName() == s.table.String() {
		return nil
	}
	oid, err := namesake(ctx, conn, s.table)
	if oid != "" {
		s.owner.note("table %s has been renamed to %s, which the undo writes; the table that is now named %[1]s is another one, and does not get these changes", s.table, s.tableName())
	}
	return err
}

// checkColumns fails if lost values have no place in the table, and notes those that later DDL has made obsolete.
func (s *step) checkColumns() error {
	for i, f := range s.table.Columns {
		j := slices.IndexFunc(s.now.columns, func(c column) bool { return c.old == i || f.Added && c.new == i })
		switch {
		case f.Generated || !s.updated[i] && (f.Added || !s.has(insertRow)):
		case j < 0 && (f.Dropped || s.succeeds()):
			return s.refuse("table %s has no column %s for the lost values", s.now.name, f.Name)
		case j < 0:
			s.owner.note("column %s of table %s has been dropped since, and is not restored", f.Name, s.now.name)
		case s.now.columns[j].generated:
			return s.refuse("column %s of table %s is generated now", s.now.columns[j].quoted(), s.now.name)
		case s.now.columns[j].typ != cmp.Or(f.OldType, f.Type):
			s.owner.note("column %s of table %s was of type %s, and is of type %s now; values that fit are restored unchanged",
				f.Name, s.now.name, cmp.Or(f.OldType, f.Type), s.now.columns[j].typ)
		}
	}
	return nil
}

// convert gives the staged values the types of their columns, and refuses the rows whose old values do not fit.
func (s *step) convert() (sql string) {
	var set, misfits, equal, nulled []string
	for _, c := range s.columns(s.sent) {
		before, after := element(s.table.Columns, c.old), element(s.table.Columns, c.new)
		for _, v := range []struct{ prefix, typ string }{{"old", cmp.Or(before.OldType, before.Type)}, {"new", after.Type}} {
			if v.typ == "" || (v.typ == c.typ && !c.retyped) {
				continue
			}
			function, value := fmt.Sprintf("pg_temp.everpage_%s_%d", v.prefix, c.number), field(v.prefix)(c)
			sql += sqlscript.Converter(function, v.typ, c.typ)
			if c.qualified() || strings.HasPrefix(v.typ, "reg") {
				sql += "ALTER FUNCTION " + function + sqlscript.FixedClauses("search_path") + ";\n"
			}
			unfit := fmt.Sprintf("CASE WHEN %s IS NOT NULL AND %s(%[1]s) IS NULL THEN", value, function)
			s.now.columns[c.index].converted, nulled = true, append(nulled, fmt.Sprintf("%s %d END", unfit, c.index))
			set = append(set, fmt.Sprintf("%s = %s(%[1]s)", value, function))
			if v.prefix == "old" {
				misfits = append(misfits, fmt.Sprintf("%s %s END", unfit,
					misfitReason(fmt.Sprintf("column %s is of type %s now", c.quoted(), c.typ)).sql()))
				equal = append(equal, fmt.Sprintf("UPDATE %s SET changed = pg_catalog.set_bit(changed, %d, 0) WHERE action = 'u' AND old%s = new%[3]s;\n", s.staged, c.index, c.slot))
			}
		}
	}
	if sql == "" {
		return ""
	} else if s.owner.Where != "" { // for filter
		sql, set = sql+"ALTER TABLE "+s.staged+" ADD misfits int[];\n", append(set, "misfits = ARRAY["+commas(nulled...)+"]")
	}
	return sql + fmt.Sprintf("UPDATE %[1]s SET %[2]s, refusal = coalesce(%[3]s);\n%[4]sDELETE FROM %[1]s WHERE action = 'u' AND pg_catalog.bit_count(changed) = 0 AND stuck IS NULL;\n",
		s.staged, commas(set...), commas(append([]string{"refusal"}, misfits...)...), strings.Join(equal, ""))
}
