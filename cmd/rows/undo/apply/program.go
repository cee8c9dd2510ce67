package apply

import (
	"fmt"
	"slices"
	"strconv"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/schema/objectplan"
	"everpage/cmd/rows/schema/sequences"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/rows/undo/report"
	"everpage/cmd/rows/undo/undoguard"
)

// This file defines the Program, and has the order of its statements: setUp, then findConflicts (judge.go), then write.
// run.go and script.go put these into a transaction.

// Program is the SQL that carries out a plan at one destination. Its texts are in the database's encoding.
type Program struct {
	plan    *plan.Plan
	options Options

	// The destination.
	probe        undoguard.Probe // an empty transaction that Prepare committed there; see destination.go
	databaseName string          // the database's name now
	encoding     string
	where        string // plan.Options.Where in that encoding
	cannotMark   bool   // the undo leaves no mark there, and so cannot add differences back

	// What the program knows of the history, beyond the plan.
	pastCatalogs       *plan.Pasts       // a cache of the system catalogs at past positions
	formerForeignKeys  []*plan.Reference // the plan's former foreign keys, until accountForNewWrites reads them anew
	beforeTransactions *snapshot         // tells which xmins are newer than the first transaction; nil unless it is needed
	beforeOtherWork    *snapshot         // like beforeTransactions, but no undo counts as newer; nil unless it is needed
	historyEnd         *snapshot         // tells which xmins are newer than Outline.Now
	staleReason        string            // Options.Stale, or what a run has found out to that effect
	goneSince          int64             // adds to plan.GoneAlready the rows that the last attempt found deleted since the plan

	// The rows.
	batches         []*plan.Batch      // those of the plan, without replacedRecords
	replacedRecords []*rowchange.Table // tables whose deleted migration records do not return; see records.go
	steps           steps
	allSteps        steps // including those without a role

	// The objects.
	schedule                    objectplan.Schedule // what the destination lacks of the plan's objects
	restoredTypes               []restoredType      // the changes of column types that are reverted
	ddlBeforeRows, ddlAfterRows string              // the statements that restore objects, around the writing of rows
	restoredForeignKeys         map[string][]link   // restored foreign keys of tables that were not dropped, by label
	refreshLocks                tableLocks          // of the materialized views to refresh
	restoredProperties          []string            // the labels of a dropped database's grants and settings that are restored

	// Statements that fail unless the definitions are those that the program was made for.
	tableChecks string // before it restores objects
	typeChecks  string // after that

	// For the report.
	notes         []string            // including those of the plan
	omitted       []report.LeftOut    // tables that are not written
	subscriptions map[string][]string // the names of those that feed a table or its partitions, by the table's OID

	outcome
}

// outcome is what a run leaves for later calls, besides its report.
type outcome struct {
	advancedSequence  bool              // it advanced a sequence
	firstToRely       bool              // it relies on changes in the history, and no run since its end has left an origin for that
	missingParentKeys []plan.OrphanKeys // the keys of missing parents, for NameTransactions
	variants          []*Variant        // what it found with its own options and, if it was blocked, with others
	omissions         []string          // those of its report, for a script to repeat
	warnings          []string          // likewise
	rehearsedOrphans  int64             // the rows that NOT VALID foreign keys let return without a parent in the rehearsal
}

// note adds a note to the report, unless that has it.
func (p *Program) note(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(p.notes, text) {
		p.notes = append(p.notes, text)
	}
}

// nothingToRun reports whether there is nothing to run.
// If others have deleted rows that the undo would delete (foundGone), it may still have to record that in a mark.
func (p *Program) nothingToRun() bool {
	return len(p.steps) == 0 && p.ddlBeforeRows+p.ddlAfterRows+p.revertRenames() == "" && !p.foundGone()
}

// setUp restores the objects that the rows need, converts and selects the staged rows, and locks and matches them. It
// returns the statements that precede the attempts, and those that begin one. No lock keeps a staged text from changing
// its meaning, so types are checked both here and after the last write.
//
// There are two orders:
//
//   - If no object is restored first, the staged rows are converted and selected before any table is locked. The attempt
//     only checks the definitions and matches the rows.
//   - Otherwise the rows may need those objects, and everything is part of the attempt. Restoring a column may rewrite
//     its table, so what the xmins tell is saved before that, and applied after it (rewrite.go).
func (p *Program) setUp() (unlocked, locked string) {
	rows := "ANALYZE " + namesTable + ";\n" + p.typeChecks + p.steps.forStaged((*step).updateEnumLabels) + sqlscript.UseDatabasePath
	rows += p.steps.forStaged(func(s *step) string {
		sql := s.expectXminOfRetyping() + s.convertTypes()
		if p.where != "" && s.SelectedRows > 0 {
			sql += s.applyWhere(p.where)
		}
		return s.createIndexes(s.staged, "n") + sql + "ANALYZE " + s.staged + " (n, action, selected, refusal, untouched);\n"
	})
	if p.plan.Options.Related {
		rows += p.steps.selectRelated()
	}
	lockParents, _ := p.steps.lockParents()
	match := p.steps.forStaged((*step).match) + lockParents
	checks := p.tableChecks + p.steps.forWritten((*step).refuseRewritten)
	if p.ddlBeforeRows == "" {
		return rows + sqlscript.UseFixedSettings + p.excludeOtherUndos(), checks + p.steps.cacheIndexes() + match
	}
	var save, restore string
	for _, s := range p.steps {
		before, after := s.carryXminsOverRewrite()
		save += before
		restore += after
	}
	objects := sqlscript.UseFixedSettings + p.ddlBeforeRows + p.steps.cacheIndexes() + sqlscript.UseFixedSettings
	return p.excludeOtherUndos(), checks + p.refuseObjectTriggers() + sqlscript.UseDatabasePath + p.saveFilenodes() + save + objects + rows + restore + match
}

// checkSettings fails if a table that the program writes has values that depend on a setting in which roles differ. It runs
// before the first row is written, and again for the indexes and views that are restored after the rows.
var checkSettings = sqlscript.UseFixedSettings + sqlscript.CheckWritten + sqlscript.UseDatabasePath

// write carries out the plans, restores the remaining objects, and marks the transaction as an undo.
//
// It also refreshes materialized views and advances sequences. Renames are reverted last, since all other statements use
// the present names. The mark calls the undo whole if nothing is left out, no object failed, no row is in conflict or
// merged only in part, and all staged rows are selected.
func (p *Program) write() string {
	// setUp has locked the parent rows that were free. This check ends the attempt if a needed one was busy, or is new.
	_, checkParents := p.steps.lockParents()
	sql := checkSettings + checkParents + p.withDefinitionsSuspended(p.steps.writeRows()) + sqlscript.UseFixedSettings + p.typeChecks + p.ddlAfterRows +
		sqlscript.UseDatabasePath + p.checkRestoredForeignKeys()
	// That check may have dropped a foreign key which a migration record needs.
	sql += sqlscript.UseFixedSettings + p.requireObjectsOfMigrationRecords() + sqlscript.UseDatabasePath
	sql += withApplicationSettings(p.refreshViews()) + checkSettings
	var tables []sequences.Table
	whole := []string{strconv.FormatBool(len(p.newReport().LeftOut) == 0), p.restoredAll(), notExists(conflictsTable, "NOT merged OR "+partlyMerged)}
	for _, s := range p.steps {
		if s.isWritten() {
			tables = append(tables, sequences.Table{Name: s.dest.name, Rows: s.restoredValues()})
		}
		if p.plan.HasTableFilter() {
			whole = append(whole, notExists(s.staged, "NOT selected"))
		}
	}
	return sql + sequences.Advance(tables, p.plan.Sequences) + ";\n" + sqlscript.UseFixedSettings +
		p.revertRenames() + dropFunctions + p.mark(allOf(whole...))
}

// dropFunctions drops the temporary functions. The end of the session would do so in another transaction with DDL.
const dropFunctions = `FOR everpage_name IN SELECT oid::regprocedure FROM pg_proc WHERE pronamespace = pg_my_temp_schema() AND proname ~ '^everpage_' LOOP
    EXECUTE concat('DROP ROUTINE ', everpage_name);
END LOOP;
`
