package apply

import (
	"slices"

	"everpage/pageapi/pgcatalog"
)

// This file connects the counters of plan.Options.AddBack with the destination's columns. A counter is reverted by its
// difference: if the transactions took it from 10 to 0 and it is 3 now, it becomes 13. See reversal in match.go.

// addBackName returns the name of a column for plan.Options.AddBack, or "" if a difference cannot be added to it exactly.
// The row has other values by now, so it must be found by a key that does not include the column.
func (s *step) addBackName(c column) string {
	exact := slices.Contains([]string{"smallint", "integer", "bigint", "numeric"}, c.baseType)
	foundWithoutIt := s.hasKey() && !s.inRowKey(c)
	if !exact || !c.storedThroughout() || !foundWithoutIt {
		return ""
	}
	return s.Table.String() + "." + pgcatalog.RelName{Relation: s.Table.Columns[c.oldIndex].Name}.String()
}

// resolveAddBack marks the counters among the destination's columns. It fails for one that the plan has not found in any
// changed table, or whose column does not qualify.
func (p *Program) resolveAddBack() error {
	for _, c := range p.plan.Counters {
		// c.OID is that of the counter's table, or 0 if none was found. SkippedXIDs are the transactions that
		// --skip-transactions has left out of the plan.
		if c.OID == 0 && len(p.options.Staying.SkippedXIDs) == 0 { // the transactions that stay may be all that changed it
			return c.NotFound()
		}
		for _, s := range p.steps {
			if s.Table.OID != c.OID {
				continue
			}
			i := slices.IndexFunc(s.dest.columns, func(now column) bool { return now.oldIndex == c.Index })
			if i < 0 || s.addBackName(s.dest.columns[i]) == "" {
				return c.Errorf("the table must have a key, and the column must be of an integer type or numeric, and not be generated, dropped or part of the key")
			}
			s.dest.columns[i].isCounter = true
		}
	}
	return nil
}
