package objectplan

import "everpage/cmd/rows/sqlscript"

// A NOT VALID check constraint tolerates old rows, but rejects them when they are written again. So if a table has
// kept such a constraint and gets a column, a partition or a child back, the constraint is dropped before the rows
// are written, and added again afterwards.

const createSuspended = "CREATE TEMPORARY TABLE everpage_suspended (statements text) ON COMMIT DROP;\n"

// suspensionDetails continues detailsQuery, with the statements that suspend the constraints for a column or a table.
// They leave alone one that has been validated since, or that a child also has of its own.
const suspensionDetails = `
	UNION ALL SELECT 'suspension', true, format($f$BEGIN
		INSERT INTO pg_temp.everpage_suspended SELECT concat(%3$L, quote_nullable(obj_description(c.oid, 'pg_constraint')), (
				SELECT string_agg(concat('; ALTER TABLE ', conrelid::regclass, ' VALIDATE CONSTRAINT ', quote_ident(conname)), '')
				FROM pg_constraint WHERE oid = ANY (%5$L)))
			FROM pg_constraint c WHERE oid = %4$L AND NOT convalidated
				AND NOT EXISTS (SELECT FROM pg_constraint WHERE conname = c.conname AND coninhcount + conislocal::int > 1);
		IF FOUND THEN
			ALTER TABLE %1$s DROP CONSTRAINT %2$I;
		END IF;
	END$f$, conrelid::regclass, conname,
			format('ALTER TABLE %1$s ADD CONSTRAINT %2$I %3$s; COMMENT ON CONSTRAINT %2$I ON %1$s IS ', conrelid::regclass, conname, pg_get_constraintdef(k.oid)),
			k.oid, ARRAY(SELECT oid FROM pg_constraint WHERE conname = k.conname AND convalidated AND coninhcount > 0)), ''
		FROM (WITH RECURSIVE up (id) AS (SELECT objid UNION SELECT inhparent FROM up JOIN pg_inherits ON inhrelid = id) TABLE up) up
			JOIN pg_constraint k ON conrelid = id
		WHERE classid = 'pg_class'::regclass AND contype = 'c' AND conislocal AND NOT convalidated`

// resumeSuspended adds the constraints again. Unlike a piece, it cannot be left out if it fails.
var resumeSuspended = sqlscript.Do(`DECLARE
    addition text;
BEGIN
    FOR addition IN TABLE pg_temp.everpage_suspended LOOP
        CALL pg_temp.everpage_evaluate(addition);
    END LOOP;
END`) + ";\n"
