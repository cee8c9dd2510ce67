package apply

import (
	"cmp"
	"fmt"
	"strings"

	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/trace/conversion"
	"everpage/cmd/rows/undo/plan"
)

// This file brings old values to today's types. A value is a misfit, and its row is in conflict, in two cases:
//
//   - The plan has a doubt: a migration did more to the other rows than a cast, or may have. See package conversion.
//   - Today's type cannot hold the value unchanged. The destination finds that out when it casts the staged texts.
//
// For example, after ALTER price TYPE int USING price * 100, the old price 5 is doubtful although it is an integer.
// After a plain change from numeric to int, 5 fits and 5.5 does not. Doubts are applied in Go, by the projection that
// turns each row of a batch into a staged row. Casts are applied in SQL.

// migrationRefusal returns the refusal of the current row if it depends on a value that is older than a doubtful
// migration, or nil. A row depends on the values that it gets back. Without a key, it also depends on those by which it
// is found.
//
// Three values of each column are checked: the old one that it gets back, the initial one that a returning row gets in a
// newer column, and the new one by which a row without a key is found.
func (p *projection) migrationRefusal() []byte {
	// Doubts is keyed by the batch's columns. Each has the commit of its migration.
	if !p.isWritten() || p.Conversion.Doubts == nil {
		return nil
	}
	for i := range p.dest.columns {
		c := &p.dest.columns[i]
		source := p.oldValueIndex(c)
		var found *conversion.Doubt
		if getsOldValueBack := p.marks[i]&plan.MarkDiffers != 0; getsOldValueBack {
			found = p.missed(p.Conversion.Doubts[source], p.row.ValidFrom, p.olds[i])
		}
		if found == nil && p.row.Action == plan.Insert {
			hasOwnValue := source >= 0
			found = p.missedFilling(c, hasOwnValue)
		}
		if found == nil && p.row.Action != plan.Insert && !p.hasKey() {
			found = p.missed(p.Conversion.Doubts[c.newIndex], p.row.ValidUntil, p.news[i])
		}
		if found != nil {
			return misfitReason(found.Reason).text()
		}
	}
	return nil
}

// missedFilling returns the first doubt about what a returning row gets in an added column, or nil. The row has missed the
// work of other transactions if it was deleted before. What the selected ones filled in stays in the other rows, but
// never returns with this one, unless it has a value of its own to get back.
func (p *projection) missedFilling(c *column, hasOwnValue bool) *conversion.Doubt {
	for i, d := range c.added.Doubts {
		missed := p.row.ValidUntil < p.program.plan.Offset(d.Commit.End)
		if p.program.plan.Outline.Set.Contains(d.Commit.XID) {
			missed = !hasOwnValue
		}
		if missed {
			return &c.added.Doubts[i]
		}
	}
	return nil
}

// missed returns the first doubt about a migration that a value has missed, or nil. position is when the value was in
// use, as plan.Plan.Offset counts it. A value is exempt from a migration that was seen to leave it alone.
func (s *step) missed(doubts []conversion.Doubt, position int64, value []byte) *conversion.Doubt {
	for i, d := range doubts {
		if position < s.program.plan.Offset(d.Commit.End) && d.Concerns(value) {
			return &doubts[i]
		}
	}
	return nil
}

// casts collects the parts of the statements that convert the staged rows of a table.
type casts struct {
	functions   string   // the statements that create the casting functions
	assignments []string // that replace each value with its cast, which is NULL for a misfit
	refusals    []string // expressions for the refusal of a row whose old value is a misfit, or else NULL
	misfits     []string // expressions for the index of a column whose old or new value is a misfit, or else NULL
	unchanged   string   // the statements that forget a change if both values have the same cast
}

// convertTypes gives the staged values the types of their columns, and refuses the rows whose old values do not fit. With
// --where, it lists the misfits of each row for step.applyWhere: a condition that reads one cannot be decided.
func (s *step) convertTypes() string {
	var all casts
	// OldType is empty unless the transactions changed its type.
	for _, c := range s.columns(s.isStaged) {
		before, after := s.oldColumn(c), s.newColumn(c)
		known := len(all.misfits)
		all.add(s, c, "old", cmp.Or(before.OldType, before.Type))
		all.add(s, c, "new", after.Type)
		for _, d := range s.Conversion.Doubts[c.oldIndex] {
			all.misfits = append(all.misfits, fmt.Sprintf("CASE WHEN valid_from < %d THEN %d END", s.program.plan.Offset(d.Commit.End), c.index))
		}
		s.dest.columns[c.index].mayNotFit = len(all.misfits) > known
	}
	sql := all.functions
	if s.program.plan.Options.Where != "" && len(all.misfits) > 0 {
		sql += "ALTER TABLE " + s.staged + " ADD misfits int[];\n"
		all.assignments = append(all.assignments, "misfits = ARRAY["+commas(all.misfits...)+"]")
	}
	if len(all.assignments) == 0 {
		return ""
	}
	refusals := append([]string{"refusal"}, all.refusals...)
	sql += fmt.Sprintf("UPDATE %s SET %s,\n    refusal = coalesce(%s);\n", s.staged, commas(all.assignments...), commas(refusals...))
	sql += all.unchanged
	return sql + "DELETE FROM " + s.staged + " WHERE action = 'u' AND pg_catalog.bit_count(changed) = 0 AND stuck IS NULL;\n"
}

// add casts the old or the new value of a column, if the batch has it in another type. version is "old" or "new", and
// from is that type, or "" if the batch has no such value.
func (all *casts) add(s *step, c column, version, from string) {
	if from == "" || (from == c.typ && !c.typeOIDChanged) {
		return
	}
	function := fmt.Sprintf("pg_temp.everpage_%s_%d", version, c.number)
	all.functions += sqlscript.Converter(function, from, c.typ)
	if c.textDependsOnSearchPath() || strings.HasPrefix(from, "reg") {
		all.functions += "ALTER FUNCTION " + function + sqlscript.FixedClauses("search_path") + ";\n"
	}
	value := field(version)(c)
	ifMisfit := func(result string) string {
		return fmt.Sprintf("CASE WHEN %[1]s IS NOT NULL AND %[2]s(%[1]s) IS NULL THEN %[3]s END", value, function, result)
	}
	all.assignments = append(all.assignments, fmt.Sprintf("%[1]s = %[2]s(%[1]s)", value, function))
	all.misfits = append(all.misfits, ifMisfit(fmt.Sprint(c.index)))
	if version == "old" {
		why := misfitReason(fmt.Sprintf("column %s is of type %s now", c.quoted(), c.typ))
		all.refusals = append(all.refusals, ifMisfit(why.sql()))
		all.unchanged += fmt.Sprintf("UPDATE %s SET changed = pg_catalog.set_bit(changed, %d, 0) WHERE action = 'u' AND old%s = new%[3]s;\n",
			s.staged, c.index, c.slot)
	}
}
