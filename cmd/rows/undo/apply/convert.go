package apply

import (
	"cmp"
	"fmt"
	"strings"

	"everpage/cmd/rows/sqlscript"
)

// This file converts the staged texts of columns that have another type now. A value that the new type cannot hold is a
// misfit, and its row is in conflict.

// convert gives the staged values the types of their columns, and refuses the rows whose old values do not fit.
func (s *step) convert() (sql string) {
	var set, misfits, equal, nulled []string
	for _, c := range s.columns(s.sent) {
		before, after := element(s.Table.Columns, c.old), element(s.Table.Columns, c.new)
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
	} else if s.program.plan.Options.Where != "" { // for filter
		sql, set = sql+"ALTER TABLE "+s.staged+" ADD misfits int[];\n", append(set, "misfits = ARRAY["+commas(nulled...)+"]")
	}
	return sql + fmt.Sprintf("UPDATE %[1]s SET %[2]s, refusal = coalesce(%[3]s);\n%[4]sDELETE FROM %[1]s WHERE action = 'u' AND pg_catalog.bit_count(changed) = 0 AND stuck IS NULL;\n",
		s.staged, commas(set...), commas(append([]string{"refusal"}, misfits...)...), strings.Join(equal, ""))
}
