package notvalid

import (
	"fmt"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// Check is a check constraint of the destination. All fields are SQL.
type Check struct {
	Table, Name string // quoted where needed
	OID         string // an expression

	// Validated is an expression of type oid[]: the copies of the constraint in partitions and children that have been
	// validated on their own. Adding the constraint again makes all copies NOT VALID, so these are validated again.
	Validated string
}

// Suspend returns PL/pgSQL statements that drop a constraint, and add the statements that restore it to a list. Both they
// and the list must run under the fixed settings. They leave the constraint alone in three cases:
//
//   - It does not exist.
//   - It has been validated, so the table must not get a row that violates it.
//   - The table or a descendant has it from two sources, such as its own definition and a parent. It would stay there.
func Suspend(c Check, later sqlscript.Pending) string {
	resume := later.Add(fmt.Sprintf(addition, c.OID))
	resume += later.Add(fmt.Sprintf(validation, session.Literal(sqlscript.UseDatabaseOutput), session.Literal(sqlscript.UseFixedSettings), c.Validated))
	return fmt.Sprintf("IF %s THEN\n%sALTER TABLE %s DROP CONSTRAINT %s;\nEND IF;\n", fmt.Sprintf(suspendable, c.OID), resume, c.Table, c.Name)
}

// suspendable tests that none of the three cases applies to the constraint with an OID.
const suspendable = `EXISTS (
    SELECT FROM pg_constraint c
    WHERE c.oid = %s AND NOT c.convalidated AND NOT EXISTS (
        WITH RECURSIVE family (member) AS (
            SELECT c.conrelid
            UNION SELECT inhrelid FROM family JOIN pg_inherits ON inhparent = member)
        SELECT FROM family JOIN pg_constraint k ON k.conrelid = member
        WHERE k.conname = c.conname AND k.coninhcount + k.conislocal::int > 1))`

// addition composes the statements that add the constraint with an OID as it is now.
const addition = `(
    SELECT concat(
        'ALTER TABLE ', conrelid::regclass, ' ADD CONSTRAINT ', quote_ident(conname), ' ', pg_get_constraintdef(oid), '; ',
        'COMMENT ON CONSTRAINT ', quote_ident(conname), ' ON ', conrelid::regclass,
        ' IS ', quote_nullable(obj_description(oid, 'pg_constraint')))
    FROM pg_constraint WHERE oid = %s)`

// validation composes the statements that validate some constraints, between two switches of the settings.
const validation = `(
    SELECT %s || string_agg(concat('ALTER TABLE ', conrelid::regclass, ' VALIDATE CONSTRAINT ', quote_ident(conname), ';'), '') || %s
    FROM pg_constraint WHERE oid = ANY (%s))`
