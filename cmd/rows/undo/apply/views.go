package apply

import (
	"fmt"

	"everpage/cmd/internal/session"
)

// This file refreshes materialized views, whose rows cannot be written. It follows the writes to their tables.

// refreshViews refreshes the materialized views that the transactions filled. The views that the program has restored
// may read those, so they are refreshed once more.
func (p *Program) refreshViews() string {
	if len(p.plan.ViewsToRefresh) == 0 {
		return ""
	}
	var oids []string
	for _, b := range p.plan.ViewsToRefresh {
		oids = append(oids, session.Literal(formatOID(b.Table.OID)))
	}
	// These are the restored views, whose OIDs are not known before the program runs.
	for _, name := range p.schedule.Refreshed {
		oids = append(oids, fmt.Sprintf(ifPopulated, equalsOperator, session.Literal(name)))
	}
	return fmt.Sprintf(refreshInOrder, equalsOperator, commas(oids...))
}

// ifPopulated yields no OID for a view whose restoration failed.
const ifPopulated = "(SELECT oid FROM pg_catalog.pg_class WHERE relispopulated AND oid%spg_catalog.to_regclass(%s))"

// refreshInOrder refreshes each view after those that it reads. The catalogs do not record what a function reads, so it
// empties all views first. One that reads an empty view fails, and is tried again in the next pass.
//
// Each pass fills at least one view, so there are as many passes as views, and a failure in the last is final.
// row_security is on meanwhile, since policies may apply to the views' owners. The arguments are equalsOperator and the
// OIDs.
const refreshInOrder = `DECLARE everpage_views pg_catalog.oid[] := ARRAY[%[2]s]::pg_catalog.oid[];
BEGIN
    FOR everpage_name IN SELECT oid::pg_catalog.regclass FROM pg_catalog.pg_class WHERE oid%[1]sANY (everpage_views) LOOP
        EXECUTE pg_catalog.concat('REFRESH MATERIALIZED VIEW ', everpage_name, ' WITH NO DATA');
    END LOOP;
    SET LOCAL row_security = on;
    FOR everpage_pass IN REVERSE pg_catalog.cardinality(everpage_views)..1 LOOP
        FOR everpage_name IN SELECT oid::pg_catalog.regclass FROM pg_catalog.pg_class
            WHERE oid%[1]sANY (everpage_views) AND NOT relispopulated ORDER BY 1
        LOOP
            BEGIN
                EXECUTE pg_catalog.concat('REFRESH MATERIALIZED VIEW ', everpage_name);
            EXCEPTION WHEN object_not_in_prerequisite_state THEN
                IF everpage_pass%[1]s1 THEN
                    RAISE;
                END IF;
            END;
        END LOOP;
    END LOOP;
    SET LOCAL row_security = off;
END;
`
