package apply

// The search for conflicts takes a round for each link of a chain of rows that refer to each other. A caller that leaves out
// whole transactions needs only the beginning of such a chain, since package blocking finds the rest in one pass. So with
// Options.SomeConflicts, a long search is cut short. That happens only once a conflict is certain to block the run.

// wasCutShort tests whether the search has ended early.
const wasCutShort = "pg_catalog.current_setting('everpage.cut_short', true) = 'on'"

// cutShort returns the statements that end the search at the start of a round. everpage_count has the number of rounds
// so far. The limit is below that of countRound, which would start another attempt and lock out all writers.
func (p *Program) cutShort() string {
	if !p.options.SomeConflicts || p.options.SkipConflicts || len(p.plan.Outline.Set.Transactions) == 1 {
		return ""
	}
	return `IF everpage_count > 15 AND EXISTS (SELECT FROM ` + conflictsTable + ` WHERE NOT merged) THEN
    SET LOCAL everpage.cut_short = 'on';
    EXIT everpage_search;
END IF;
`
}

// searchLabel precedes the loop that cutShort leaves.
const searchLabel = "<<everpage_search>>\n"
