package apply

import (
	"bufio"
	"fmt"
	"io"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/sequences"
	"everpage/cmd/rows/undo/report"
)

// This file writes the program as a script for psql. A script can neither consult the history nor fill a report. It
// therefore fails where writes since the plan leave a doubt (doubt.go), or where another undo has outdated the plan
// (origin.go), and tells its results with RAISE.

// scriptExamples is how many rows of each table a script's messages show.
const scriptExamples = 20

// announce raises a message that lists the merged rows, or those in conflict, if there are any. At the level EXCEPTION,
// that ends the script. Each line of the detail joins an entry c of conflictsTable with the key of its staged row s.
func (p *Program) announce(level string, merged bool, message, hint string) string {
	if len(p.steps) == 0 {
		return ""
	}
	var lines []string
	for _, s := range p.steps {
		columns, values := s.identifyingColumns()
		prefix := fmt.Sprintf("%s (%s) = ", s.dest.name, commas(each(columns, column.quoted)...))
		lines = append(lines, fmt.Sprintf(`(SELECT pg_catalog.concat(%s, pg_catalog.to_json(%s), ': ', c.`+reasonMessageColumn+`, ' (transaction '::pg_catalog.text || c.xid::pg_catalog.text || ')')
        FROM %s c JOIN %s s USING (n) WHERE c.step = %d AND c.merged = %t ORDER BY n LIMIT %d)`,
			session.Literal(prefix), textArray(values), conflictsTable, s.staged, s.id, merged, scriptExamples))
	}
	return fmt.Sprintf(`everpage_count := (SELECT pg_catalog.count(*) FROM %s WHERE merged = %t);
IF everpage_count > 0 THEN
    RAISE %s USING MESSAGE = pg_catalog.concat(%s, everpage_count), HINT = %s,
        DETAIL = pg_catalog.array_to_string(ARRAY(%s), E'\n');
END IF;
`, conflictsTable, merged, level, session.Literal(message+": "), session.Literal(hint), strings.Join(lines, " UNION ALL "))
}

// WriteScript writes the program as a script for psql. All writes are in one statement, so that no truncated script can
// commit some of them.
func (p *Program) WriteScript(w io.Writer) error {
	s := script{bufio.NewWriterSize(w, 1<<16)}
	what := p.plan.Subject()
	fmt.Fprintf(s.w, "-- Written by everpage undo, for %s. Run it with: psql -X -f FILE DATABASE\n\\set ON_ERROR_STOP on\n\\set QUIET on\n\\set SHOW_CONTEXT never\n", what)
	if p.nothingToRun() {
		return s.w.Flush()
	}
	// The script fails on a server that shows no sign of this history, or that forked before work which the plan counts
	// on.
	if err := p.load(s, p.begin()+";\n"+block(p.plan.Guard.RequireEvidence()+p.requireLaterHistory())); err != nil {
		return err
	}
	const details = `Run "everpage undo" again for all details.`
	unlocked, locked := p.setUp()
	if !p.historyIsStale() { // a script that runs twice should say so, and not report conflicts
		locked += p.steps.forWritten((*step).refuseWrittenCounters)
	}
	locked += p.findConflicts(p.options.merging())
	if !p.options.SkipConflicts {
		locked += p.announce("EXCEPTION", conflictingRows, "nothing was written; rows in conflict with later changes",
			details+" Only --apply can merge or fill the rows that are newer than a script.")
	}
	write := unlocked + p.refuseNewerOrigins() + attemptLoop(p.tableLocks(), locked+p.refuseUnaccountedWrites()+p.write()+p.leaveOriginInScript())
	if p.options.SkipConflicts {
		write += p.announce("WARNING", conflictingRows, "rows in conflict that are left alone",
			"Their transactions may be undone only in part, so "+report.SplitRisk+". "+details)
	}
	if p.options.SkipConflicts && p.hasFailuresTable() { // they may differ from those of the rehearsal
		write += fmt.Sprintf(announceFailures, "WARNING", "these objects are not restored", "Restore them yourself.")
	}
	if p.options.Merge {
		write += p.announce("NOTICE", mergedRows, "rows that are merged with later changes", details)
	}
	p.noteOtherConditions()
	for _, note := range p.newReport().Notes {
		write += "RAISE NOTICE USING MESSAGE = " + session.Literal(note) + ";\n"
	}
	write += "FOR everpage_name IN " + sequences.Notes + " LOOP\n    RAISE NOTICE USING MESSAGE = everpage_name;\nEND LOOP;\n"
	for _, omission := range p.omissions {
		write += "RAISE NOTICE USING MESSAGE = " + session.Literal(omission) + ";\n"
	}
	for _, warning := range p.warnings {
		write += "RAISE WARNING USING MESSAGE = " + session.Literal(warning) + ";\n"
	}
	if err := s.exec(block(write) + ";\nCOMMIT"); err != nil {
		return err
	}
	fmt.Fprintf(s.w, "\\echo Undid %s.\n", what)
	return s.w.Flush()
}

// script is a sink that writes a file. Its writer keeps the first error.
type script struct{ w *bufio.Writer }

func (s script) exec(sql string) error {
	_, err := s.w.WriteString(sql + ";\n")
	return err
}

func (s script) copy(sql string, data io.Reader) error {
	fmt.Fprintln(s.w, sql+";")
	if _, err := io.Copy(s.w, data); err != nil {
		return err
	}
	_, err := s.w.WriteString("\\.\n")
	return err
}
