package rescue

import (
	"context"
	"fmt"

	"everpage/cmd/internal/session"
)

// This file guards the values of enums, for --append. Rows travel as text, so after RENAME VALUE 'pro' TO 'legacy' and
// ADD VALUE 'pro', an old row would get the new value. A label that is merely gone needs no check: the row fails to load.

// labelsQuery returns the values of all enums in the row type of table $1, as parallel arrays of OIDs and labels. It looks
// through composite types, arrays, domains and ranges.
const labelsQuery = `
	WITH RECURSIVE used (id) AS (
	    SELECT reltype FROM pg_class WHERE oid = $1::oid
	    UNION
	    SELECT part FROM used JOIN pg_type t ON t.oid = id, LATERAL (
	        VALUES (typelem), (typbasetype)
	        UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid
	        UNION ALL SELECT rngsubtype FROM pg_range WHERE id IN (rngtypid, rngmultitypid)) parts (part))
	SELECT array_agg(e.oid), array_agg(enumlabel) FROM pg_enum e JOIN used ON id = enumtypid HAVING count(*) > 0`

// reusedLabelsQuery takes those arrays, and finds the labels that belong to other values of their types now.
const reusedLabelsQuery = `
	SELECT quote_literal(label), renamed.enumtypid::regtype, quote_literal(renamed.enumlabel)
	FROM unnest($1::oid[], $2::name[]) former (id, label)
	JOIN pg_enum renamed ON renamed.oid = id AND renamed.enumlabel <> label
	JOIN pg_enum other ON other.enumtypid = renamed.enumtypid AND other.enumlabel = label`

// checkLabels fails if a label has another meaning in the destination than in the source.
func (a *appender) checkLabels(ctx context.Context) error {
	if !a.origin.sameCluster {
		return nil
	}
	labels, err := session.Query(ctx, a.source.conn, labelsQuery, a.table.oid)
	if err != nil || len(labels) == 0 {
		return err
	}
	reused, err := session.Query(ctx, a.conn, reusedLabelsQuery, labels[0]...)
	if err != nil || len(reused) == 0 {
		return err
	}
	label, enum, renamed := reused[0][0], reused[0][1], reused[0][2]
	return fmt.Errorf("value %s of type %s has been renamed to %s, and another value has its name, which the rescued rows would get: rescue into a new table and correct them there", label, enum, renamed)
}
