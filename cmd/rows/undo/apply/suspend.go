package apply

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/notvalid"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/plan"
)

// Some definitions tolerate the old rows, but not the writes that bring them back: constraints that are NOT VALID, and
// the replica identity of a published table that has yet to be restored. This file decides which of them stand in the
// way, and suspends those during the writes. Package notvalid explains the first kind.
//
// For example, a row with price 0 predates CHECK (price > 0) NOT VALID. It could stay in the table, but cannot be
// inserted again. Such a constraint exempts old rows. A check is dropped for the writes, and added again after them. A
// foreign key needs no suspension, since a replica session does not enforce it.

// afterWrites has the statements that reinstate the suspended definitions.
const afterWrites sqlscript.Pending = "everpage.after_writes"

// withDefinitionsSuspended encloses the writes in the statements that suspend and reinstate definitions.
func (p *Program) withDefinitionsSuspended(writes string) string {
	suspend := withExpressionSettings(p.steps.forWritten((*step).suspendChecks)) + p.steps.forWritten((*step).lendReplicaIdentity)
	if suspend == "" {
		return writes
	}
	return suspend + sqlscript.UseDatabasePath + writes + sqlscript.UseFixedSettings + afterWrites.Run()
}

var constraintNames = nameCatalogOf(2606, "pg_constraint", "conname", "conrelid")

// findConstraintsExemptingOldRows marks the constraints that old rows may have violated: they are not validated, and are
// older than the transactions. A merge must not be able to form new combinations of their values.
func (s *step) findConstraintsExemptingOldRows(ctx context.Context) error {
	for _, k := range slices.Concat(s.dest.checks, s.dest.constraints) {
		// A foreign key is left to the step of its child.
		if k.isValidated() || !s.isTableOf(k.child) {
			continue
		}
		// AddBack reverts counters by their differences, which yields values that no old row had.
		combines := len(s.program.plan.Options.AddBack) > 0 || (s.program.options.Merge && len(k.child.columns) > 1)
		if combines && s.updatesKeys(k.child) {
			continue
		}
		if k.foreign { // rejectReferencesToReusedKeys finds the rows whose parents have gone since
			k.exemptsOldRows = slices.ContainsFunc(s.program.formerForeignKeys, func(r *plan.Reference) bool {
				return r.Batch == s.Batch && r.NotValid && r.Name == k.notValidName
			})
			continue
		}
		then, err := s.program.pastCatalogs.At(ctx, s.program.plan.Outline.Set.First().Start, s.Table.DatabaseOID)
		if err != nil {
			return err
		}
		names, err := then.NamesIn(constraintNames)
		if err != nil {
			return err
		}
		// Parent is the constraint's table. If that was dropped and loaded again, FormerOID is that of the dropped one.
		k.exemptsOldRows = slices.ContainsFunc(names, func(n plan.FormerName) bool {
			return n.Name == k.notValidName && n.Parent == formatOID(s.program.plan.FormerOID(s.Batch))
		})
	}
	return nil
}

// countOrphans is an expression for the number of planned rows that such foreign keys let return without a parent.
func (all steps) countOrphans() string {
	counts := []string{"0::bigint"}
	for _, s := range all {
		for _, k := range s.dest.constraints {
			if s.isWritten() && k.foreign && k.exemptsOldRows && s.addsKeys(k.child) {
				counts = append(counts, "(SELECT pg_catalog.count(*) FROM "+all.orphans(s, k)+")")
			}
		}
	}
	return "(" + strings.Join(counts, " + ") + ")"
}

// suspendChecks drops the checks that exempt old rows, if a planned row violates them. If the table is busy, the next
// attempt locks it against readers first.
//
// It looks for a violation in the present version t of each planned row p, since even an update of other columns is
// checked, and in the values after the undo.
func (s *step) suspendChecks() (sql string) {
	for _, k := range s.dest.checks {
		if !k.exemptsOldRows {
			continue
		}
		// The predicate of a check selects the rows that violate it, so keysAfterUndo returns only those.
		violations := []string{findsRows(fmt.Sprintf("SELECT FROM (SELECT tableoid, ctid FROM %s WHERE %s) t JOIN %s p ON (p.rel, p.tid) = (t.tableoid, t.ctid)",
			s.dest.fromItem, k.child.predicate, s.planned))}
		if s.addsKeys(k.child) {
			violations = append(violations, "EXISTS "+s.keysAfterUndo(k.child))
		}
		oid := fmt.Sprintf("(SELECT oid FROM pg_catalog.pg_constraint WHERE conrelid = %s::regclass::oid AND conname = %s)",
			session.Literal(s.dest.name), session.Literal(k.notValidName))
		// Validated would list copies of the constraint in child tables. Such a check has none (checksQuery).
		check := notvalid.Check{Table: s.dest.name, Name: pgx.Identifier{k.notValidName}.Sanitize(), OID: oid, Validated: "'{}'"}
		drop := sqlscript.UseFixedSettings + notvalid.Suspend(check, afterWrites) + sqlscript.UseDatabaseOutput
		sql += fmt.Sprintf(`IF %s THEN BEGIN
%sEXCEPTION WHEN lock_not_available THEN
    RAISE lock_not_available USING MESSAGE = SQLERRM, DETAIL = pg_catalog.format('Object %%s is busy.', %s);
END; END IF;
`, anyOf(violations...), drop, oid)
	}
	return sql
}

// identityPattern matches DDL that gives a table its replica identity.
var identityPattern = ddlPattern(`.*?ALTER TABLE {table}\s+(?:REPLICA IDENTITY|ADD CONSTRAINT {name} PRIMARY KEY)`)

// lendReplicaIdentity gives REPLICA IDENTITY FULL to a table whose own identity returns only after its rows. Without any,
// PostgreSQL refuses to update or delete the rows of a published table.
//
// As long as a restored column is not filled, a subscriber finds no row by that identity. That is harmless for the
// filling itself, since the subscriber has kept the column. It would lose other changes, so a step that has both gets no
// identity.
func (s *step) lendReplicaIdentity() string {
	if s.createsTable() { // it has no rows to update or delete
		return ""
	}
	restored := slices.ContainsFunc(s.program.schedule.Statements, func(sql string) bool {
		return strings.Contains(sql, s.dest.name) && strings.TrimPrefix(elementOrZero(identityPattern.FindStringSubmatch(sql), 1), "ONLY ") == s.dest.name
	})
	fills := s.anyColumn(func(c column) bool { return c.replacesDropped })
	reverts := s.Has(plan.Delete) || s.anyColumn(func(c column) bool { return c.updated && !c.replacesDropped })
	if !restored || (fills && reverts) {
		return ""
	}
	const reinstate = `(
    SELECT format('ALTER TABLE %s REPLICA IDENTITY %s', everpage_name, CASE relreplident WHEN 'd' THEN 'DEFAULT' ELSE 'NOTHING' END)
    FROM pg_class WHERE oid = everpage_name::regclass)`
	return sqlscript.UseFixedSettings + `FOR everpage_name IN
    SELECT oid::regclass FROM pg_class
    WHERE oid IN ` + treeOf(s.dest.name) + ` AND relkind = 'r'
        AND relreplident IN ('d', 'i') AND pg_get_replica_identity_index(oid) IS NULL AND EXISTS (TABLE pg_publication)
LOOP
    ` + afterWrites.Add(reinstate) + `    EXECUTE format('ALTER TABLE %s REPLICA IDENTITY FULL', everpage_name);
END LOOP;
`
}
