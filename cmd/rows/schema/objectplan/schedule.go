package objectplan

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/wal/pg"
)

// This file turns the pieces that an undo creates into PL/pgSQL, and lists what it restores and leaves out.
//
// The fate of a piece says whether it is created, is present in the destination already, or is omitted because the user
// did not select it. fate.go decides that.

// Schedule is the part of a Recovery that a destination lacks.
type Schedule struct {
	// Before and After are PL/pgSQL statements that enclose the writing of rows. One that fails adds a row to Failures.
	// The caller drops the temporary routines that they create.
	Before, After string
	Statements    []string // the SQL of the pieces in both

	Restored      []string // the labels of the objects that are created, without their parts
	Notes         []string
	Seeded        []string          // restored extensions whose tables may keep their initial rows
	Refreshed     []string          // the qualified names of the materialized views that After fills
	Successors    []string          // objects that stand for destroyed ones
	Unselected    []string          // objects that are not selected, or need one that is not
	Irrecoverable map[string]string // the reasons, by object
}

// Failures is a temporary table with the columns object and reason.
const Failures = "pg_temp.everpage_failures"

// Schedule asks the destination, in a transaction with the search path pg_catalog, which pieces it has. written are the
// tables whose rows return, by their former OIDs.
//
// After ends with three checks: that the pieces without statements have come with others, that the inventory of lost
// tables and parts is complete, and that no role can read more than before. If there is nothing to restore or to check,
// Before and After are empty.
func (r *Recovery) Schedule(ctx context.Context, conn *pgconn.PgConn, written []pg.Oid) (*Schedule, error) {
	decisions, err := askDestination(ctx, conn, r.pieces)
	if err != nil {
		return nil, err
	}
	result := &Schedule{Irrecoverable: map[string]string{}, Notes: slices.Clone(r.notes)}
	s := &scheduler{fates: decisions, agenda: newAgenda(), result: result, children: map[*piece][]*piece{}, comments: map[*piece]string{}}
	for _, p := range r.pieces {
		s.children[p.partitionParent] = append(s.children[p.partitionParent], p)
		if p.kind == "COMMENT" {
			s.comments[p.whole] += p.sql
		}
	}
	// Checks that were NOT VALID are dropped while old rows return, and are added again here.
	s.agenda.add(phaseRest, "the suspended constraints", resumeSuspended)
	for _, p := range r.pieces {
		s.take(p)
	}
	lacking, err := r.inventory.Lacking(ctx, conn)
	if err != nil {
		return nil, err
	}
	checkInventory := checkUndone(s.expectedItems(lacking))
	// refills says that a lost column gets its values back, which needs the check of access even without any DDL.
	describeAccess, checkAccess, refills := r.guardAccess(written)
	if len(result.Restored) == 0 && !refills && checkInventory == "" {
		return result, nil
	}
	setUp := setUpStatements + definitionFunction +
		"CREATE TEMPORARY TABLE " + Failures + " (object text, reason text) ON COMMIT DROP"
	before, after := s.agenda.split(afterUndoneRows)
	result.Before = "EXECUTE " + session.Literal(setUp) + ";\n" + describeAccess + joinSteps(before)
	result.After = joinSteps(after) + joinSteps(s.undefined) + checkInventory + checkAccess
	return result, nil
}

func joinSteps(steps []Step) string {
	var sql strings.Builder
	for _, step := range steps {
		sql.WriteString(step.SQL)
	}
	return sql.String()
}

// scheduler fills a Schedule.
type scheduler struct {
	*fates
	result    *Schedule
	agenda    *agenda
	undefined []Step              // each records a failure unless a piece without statements has come with another
	children  map[*piece][]*piece // by their parent
	comments  map[*piece]string   // the COMMENT statements, by their object
}

// take carries out the fate of a piece. The lists name it unless it shares the fate of its whole.
func (s *scheduler) take(p *piece) {
	result, fate := s.result, s.fate(p)
	listed := p.canBeLookedUp() && s.fate(p.whole) != fate
	switch {
	case fate == fateCreated && p.isIrrecoverable():
		result.Irrecoverable[p.label] = p.whyIrrecoverable
	case fate == fateCreated:
		s.create(p)
		if listed {
			result.Restored = append(result.Restored, p.label)
		}
		if p.keepsInitialRows {
			result.Seeded = append(result.Seeded, p.label)
		}
		if p.needsRefresh() {
			result.Refreshed = append(result.Refreshed, p.viewToRefresh)
		}
		if p.kind == "PUBLICATION" || (p.kind == "PUBLICATION TABLE" && !s.created(p.whole)) {
			result.Notes = append(result.Notes, "subscribers have missed the changes that were made without "+p.label)
		}
	case fate == fateOmitted && listed:
		result.Unselected = append(result.Unselected, p.label)
	case fate == fatePresent && listed && p.kind != kindUndefined && p.kind != kindNonObject:
		result.Successors = append(result.Successors, p.label)
	}
}

// earliest returns the first phase in which a piece can be created. A new table is empty, so its parts keep their
// phases. A table that exists has rows, which may satisfy a key or a check only once the undo has written them.
//
// The rows are written just before phaseDefaults, and phaseRest is later still.
func (s *scheduler) earliest(p *piece) phase {
	key := p.phase == phaseKeys
	tableSurvived := p.whole == nil
	switch {
	case p.kind == "TABLE ATTACH" && !s.created(p.partitionParent):
		return phaseAttach
	case p.kind == kindNonObject && key: // a successor's replica identity, which the writes may need
		return p.phase
	case s.created(p.whole), p.kind == "INDEX ATTACH":
		return max(p.phase, s.agenda.placed[p.whole])
	case p.kind == "DEFAULT":
		return phaseDefaults
	case p.kind == kindIdentitySequence,
		p.kind == "FK CONSTRAINT" && !p.canBeAddedNotValid(),
		p.kind == kindDefaultOrCheck && strings.HasPrefix(p.label, "constraint"):
		return phaseRest
	case key && (p.spansPartitions || tableSurvived || slices.ContainsFunc(p.needs, s.created)):
		return phaseRest // only the successor of a plain table gets a key first, on columns that it has
	}
	return p.phase
}

// create adds the statements of a piece. In four cases, an existing table needs others than pg_dump's.
func (s *scheduler) create(p *piece) {
	in := s.agenda.place(p, s.earliest(p))
	existing := !s.created(p.whole)
	add := func(in phase, label, ddl string) {
		s.add(in, label, ddl, p.preconditionSQL+withNeededSettings(p.kind, ddl))
	}
	switch {
	case existing && p.kind == "FK CONSTRAINT" && p.canBeAddedNotValid(): // the undo finds conflicts by this foreign key before the rows satisfy it
		add(in, p.label, strings.TrimSuffix(p.sql, ";")+" NOT VALID")
		add(phaseRest, "the validity of "+p.label, p.validateSQL)
	case existing && p.phase == phaseKeys && p.spansPartitions: // pg_dump's statement would not reach the partitions
		add(in, p.label, s.withPartitions(p))
	case in == phaseAttach && p.kind == "TABLE ATTACH" && p.whole.partitionBounds != "": // rows may have to leave the default partition
		s.add(in, p.label, p.sql, attachWithRows(p.sql, p.whole.partitionBounds))
	case p.finalTypeSQL != "": // its domain rejects NULL, and comes after the values; what needs the column waits too
		add(in, p.label, p.sql)
		add(s.agenda.place(p, max(in, phaseDefaults)), "the type of "+p.label, p.finalTypeSQL)
	default:
		add(in, p.label, p.sql)
	}
	if p.canBeLookedUp() && p.sql == "" {
		check := fmt.Sprintf("INSERT INTO %s SELECT %s, 'pg_dump does not write it' WHERE (%s) IS NOT TRUE;\n",
			Failures, session.Literal(p.label), p.presentSQL)
		s.undefined = append(s.undefined, Step{p.label, check})
	}
}

func (p *piece) canBeAddedNotValid() bool { return p.validateSQL != "" }

// withPartitions returns the statements for an index or a key of an existing partitioned table. The surviving partitions
// get theirs first, with their names and properties. The table then adopts those, and indexes its newer partitions.
func (s *scheduler) withPartitions(p *piece) (sql string) {
	for _, child := range s.children[p] {
		if child.phase == phaseKeys && child.wholeSurvives && !s.present[child] {
			sql += s.withPartitions(child) + s.comments[child] + "\n"
		}
	}
	recursive := strings.Replace(p.sql, "ALTER TABLE ONLY ", "ALTER TABLE ", 1)
	return sql + strings.Replace(recursive, " ON ONLY ", " ON ", 1)
}

// add adds DDL to a phase. run is the statement that carries it out.
func (s *scheduler) add(in phase, label, ddl, run string) {
	if ddl != "" {
		s.result.Statements = append(s.result.Statements, ddl)
		s.agenda.add(in, label, fmt.Sprintf(attempt, session.Literal(run), session.Literal(label)))
	}
}

// attempt takes statements and their label. It runs them in a subtransaction, and records an error in Failures. Errors
// that a retry may not meet, such as lock timeouts, end the undo instead.
const attempt = `BEGIN
    EXECUTE %s;
EXCEPTION WHEN lock_not_available OR transaction_rollback OR insufficient_resources OR insufficient_privilege THEN RAISE;
    WHEN OTHERS THEN INSERT INTO ` + Failures + ` VALUES (%s, SQLERRM);
END;
`
