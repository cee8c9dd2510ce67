package apply

import (
	"fmt"

	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/plan"
)

// X deletes a row, Y inserts an equal one, and the undo of X counts that as back. A script for the undo of Y may exist by
// then. It cannot read marks, and would delete the row. This file therefore renews each row that counts as back: it gives
// the row a new version, by an UPDATE that changes no value. The script finds another xmin, which is a conflict. To the
// history, a renewal is no write (package rowlife), and the report does not count it.
//
// A renewal must have no other effect. Where it is impossible, a script still notices the rows that the undo inserts into
// that table (refuseDeletingReturns). If there are none, the undo fails unless it has TrustKeys.

// Tests of a planned row p that hold under any search path. markReturned has set the place of the row that is back.
const (
	toRenew     = "p.action" + equalsOperator + "ANY ('{k}') AND p.selected"
	atBackPlace = "t.tableoid" + equalsOperator + "p.back_rel AND t.ctid" + equalsOperator + "p.back_tid"
)

// skipRenewal records that some rows keep their versions, and skippedRenewal tests for that.
const (
	skipRenewal    = "PERFORM pg_catalog.set_config('everpage.unrenewed', 'on', true);\n"
	skippedRenewal = "pg_catalog.current_setting('everpage.unrenewed', true) IS NOT DISTINCT FROM 'on'"
)

// renew renews the rows that are back. It needs the fixed settings, and restores them. It skips the table in these cases:
//
//   - No column can be assigned, or a trigger or rule would fire.
//   - The role may not update the table.
//   - The table is published without a suitable replica identity.
//   - A row violates a constraint that is NOT VALID.
func (s *step) renew() string {
	if !s.Has(plan.Insert) {
		return ""
	}
	skip := skipRenewal
	if !s.program.plan.Options.TrustKeys {
		skip += failIf(notExists(s.planned+" p", "p.action = 'i'"),
			"the rows of table "+s.now.name+" are back already but cannot be updated, so an older undo script could delete them unnoticed",
			"Discard any such script, and add --trust-keys.")
	}
	assignment := s.neutralAssignment()
	// triggers has those that fire in a replica session. For any other session, firedBy looks them up at run time.
	if assignment == "" || len(s.now.triggers) > 0 {
		return s.ifAny(toRenew, skip)
	}
	update := fmt.Sprintf("UPDATE %s t SET %s FROM %s p WHERE %s AND %s;\n", s.now.from, assignment, s.planned, toRenew, atBackPlace)
	update = asApplication(s.allowExtension(s.now.byTID(update))) + sqlscript.UseFixedSettings
	return s.ifAny(toRenew, fmt.Sprintf(`IF current_setting('session_replication_role') <> 'replica' AND EXISTS (%[1]s) THEN
%[2]sELSE
BEGIN
%[3]sEXCEPTION WHEN insufficient_privilege OR object_not_in_prerequisite_state OR invalid_column_reference
    OR integrity_constraint_violation THEN
%[2]sEND;
END IF;
`, firedBy(s.now.name, fmt.Sprint(onUpdate)), skip, update))
}

// neutralAssignment returns a SET clause that changes no value of row t. It is empty if the table has only identity
// columns that are GENERATED ALWAYS.
func (s *step) neutralAssignment() string {
	if plain := s.columns(func(c column) bool { return !c.generated && !c.always }); len(plain) > 0 {
		return plain[0].quoted() + " = t." + plain[0].quoted()
	}
	if generated := s.columns(func(c column) bool { return c.generated }); len(generated) > 0 {
		return generated[0].quoted() + " = DEFAULT"
	}
	return ""
}

// renewsKnownRows tests whether the program has renewed versions that the history has. No run since the history's end
// can have done that before.
func (p *Program) renewsKnownRows() string {
	var tests []string
	for _, s := range p.steps {
		if s.role == roleTarget && s.Has(plan.Insert) {
			tests = append(tests, fmt.Sprintf("EXISTS (SELECT FROM %s p WHERE %s AND %s IS NOT TRUE)", s.planned, toRenew, p.atNow.precedes("p.version")))
		}
	}
	return allOf("NOT "+skippedRenewal, anyOf(tests...))
}
