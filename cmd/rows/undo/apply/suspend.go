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
// inserted again. Such a constraint is tolerant. A check is dropped for the writes, and added again after them. A
// foreign key needs no suspension, since a replica session does not enforce it.

// afterWrites has the statements that reinstate the suspended definitions.
const afterWrites sqlscript.Pending = "everpage.after_writes"

// suspending encloses the writes in the statements that suspend and reinstate definitions.
func (p *Program) suspending(writes string) string {
	suspend := evaluating(p.steps.join(roleTarget, (*step).suspendChecks)) + p.steps.join(roleTarget, (*step).lendIdentity)
	if suspend == "" {
		return writes
	}
	return suspend + sqlscript.UseDatabasePath + writes + sqlscript.UseFixedSettings + afterWrites.Run()
}

var constraintNames = nameCatalogOf(2606, "pg_constraint", "conname", "conrelid")

// findTolerant marks the constraints that old rows may have violated: they are not validated, and are older than the
// transactions. A merge must not be able to form new combinations of their values.
func (s *step) findTolerant(ctx context.Context) error {
	for _, k := range slices.Concat(s.now.checks, s.now.constraints) {
		// notValid is the name of a constraint that is NOT VALID. A foreign key is left to the step of its child.
		if k.notValid == "" || k.child.root != s.now.oid {
			continue
		}
		// AddBack reverts counters by their differences, which yields values that no old row had.
		combines := len(s.program.plan.Options.AddBack) > 0 || (s.program.options.Merge && len(k.child.columns) > 1)
		if combines && s.updates(k.child) {
			continue
		}
		if k.foreign { // rejectStrangers finds the rows whose parents have gone since
			k.tolerant = slices.ContainsFunc(s.program.references, func(r *plan.Reference) bool { return r.Batch == s.Batch && r.NotValid && r.Name == k.notValid })
			continue
		}
		then, err := s.program.pasts.At(ctx, s.program.plan.Outline.Set.First().Start, s.Table.DatabaseOID)
		if err != nil {
			return err
		}
		names, err := then.NamesIn(constraintNames)
		if err != nil {
			return err
		}
		// Parent is the constraint's table. If that was dropped and loaded again, FormerOID is that of the dropped one.
		k.tolerant = slices.ContainsFunc(names, func(n plan.FormerName) bool {
			return n.Name == k.notValid && n.Parent == formatOID(s.program.plan.FormerOID(s.Batch))
		})
	}
	return nil
}

// countOrphans is an expression for the number of planned rows that tolerant foreign keys let return without a parent.
func (all steps) countOrphans() string {
	counts := []string{"0::bigint"}
	for _, s := range all {
		for _, k := range s.now.constraints {
			if s.role == roleTarget && k.foreign && k.tolerant && s.addsKeys(k.child) {
				counts = append(counts, "(SELECT pg_catalog.count(*) FROM "+all.orphans(s, k)+")")
			}
		}
	}
	return "(" + strings.Join(counts, " + ") + ")"
}

// suspendChecks drops the tolerant check constraints that a planned row violates. If the table is busy, the next attempt
// locks it against readers first.
//
// It looks for a violation in the present version t of each planned row p, since even an update of other columns is
// checked, and in the values after the undo.
func (s *step) suspendChecks() (sql string) {
	for _, k := range s.now.checks {
		if !k.tolerant {
			continue
		}
		// The predicate of a check selects the rows that violate it, so s.after returns only those.
		violations := []string{findsRows(fmt.Sprintf("SELECT FROM (SELECT tableoid, ctid FROM %s WHERE %s) t JOIN %s p ON (p.rel, p.tid) = (t.tableoid, t.ctid)",
			s.now.from, k.child.predicate, s.planned))}
		if s.addsKeys(k.child) {
			violations = append(violations, "EXISTS "+s.after(k.child))
		}
		oid := fmt.Sprintf("(SELECT oid FROM pg_catalog.pg_constraint WHERE conrelid = %s::regclass::oid AND conname = %s)",
			session.Literal(s.now.name), session.Literal(k.notValid))
		// Validated would list copies of the constraint in child tables. A tolerant check has none (checksQuery).
		check := notvalid.Check{Table: s.now.name, Name: pgx.Identifier{k.notValid}.Sanitize(), OID: oid, Validated: "'{}'"}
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

// lendIdentity gives REPLICA IDENTITY FULL to a table whose own identity returns only after its rows. Without any,
// PostgreSQL refuses to update or delete the rows of a published table.
//
// As long as a restored column is not filled, a subscriber finds no row by that identity. That is harmless for the
// filling itself, since the subscriber has kept the column. It would lose other changes, so a step that has both gets no
// identity.
func (s *step) lendIdentity() string {
	if s.found.oid == "" { // the program creates the table, which has no rows to update or delete
		return ""
	}
	restored := slices.ContainsFunc(s.program.schedule.Statements, func(sql string) bool {
		return strings.Contains(sql, s.now.name) && strings.TrimPrefix(element(identityPattern.FindStringSubmatch(sql), 1), "ONLY ") == s.now.name
	})
	fills := slices.ContainsFunc(s.now.columns, func(c column) bool { return c.filled })
	reverts := s.Has(plan.Delete) || slices.ContainsFunc(s.now.columns, func(c column) bool { return c.touched && !c.filled })
	if !restored || (fills && reverts) {
		return ""
	}
	const reinstate = `(
    SELECT format('ALTER TABLE %s REPLICA IDENTITY %s', everpage_name, CASE relreplident WHEN 'd' THEN 'DEFAULT' ELSE 'NOTHING' END)
    FROM pg_class WHERE oid = everpage_name::regclass)`
	return sqlscript.UseFixedSettings + `FOR everpage_name IN
    SELECT oid::regclass FROM pg_class
    WHERE oid IN ` + treeOf(s.now.name) + ` AND relkind = 'r'
        AND relreplident IN ('d', 'i') AND pg_get_replica_identity_index(oid) IS NULL AND EXISTS (TABLE pg_publication)
LOOP
    ` + afterWrites.Add(reinstate) + `    EXECUTE format('ALTER TABLE %s REPLICA IDENTITY FULL', everpage_name);
END LOOP;
`
}
