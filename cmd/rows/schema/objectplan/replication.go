package objectplan

import (
	"context"
	"fmt"
	"strconv"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/schema/replication"
	"everpage/wal/pg"
)

// findPublications sets r.Publications.
func (r *Recovery) findPublications(ctx context.Context) error {
	rows, err := session.Query(ctx, r.dump.source.conn, "SELECT leaf, name FROM "+replication.PublishedItem)
	if err != nil {
		return err
	}
	r.Publications = map[pg.Oid][]string{}
	for _, row := range rows {
		oid, err := strconv.ParseUint(row[0], 10, 32)
		if err != nil {
			return err
		}
		if r.ofID[relationID(row[0])] != nil {
			r.Publications[pg.Oid(oid)] = append(r.Publications[pg.Oid(oid)], row[1])
		}
	}
	return nil
}

// unsubscribed is a condition under which the destination has a subscription, and that lacks a table.
func unsubscribed(subscription, table string) string {
	return fmt.Sprintf(`EXISTS (SELECT FROM pg_subscription s JOIN pg_database d ON d.oid = subdbid WHERE datname = current_database() AND subname = %s
    AND NOT EXISTS (SELECT FROM pg_subscription_rel WHERE srsubid = s.oid AND srrelid = to_regclass(%s)))`, session.Literal(subscription), session.Literal(table))
}

// planReplication makes an omission of each subscription that a restored table has left, and notes if one was published.
func (r *restorer) planReplication(ctx context.Context) error {
	var tables []objectID
	for _, oid := range r.result.Tables {
		tables = append(tables, relationID(oid))
	}
	const subscriptions = "SELECT o.*, subname FROM " + objectsItem + " JOIN pg_subscription_rel ON srrelid = objid JOIN pg_subscription s ON s.oid = srsubid"
	err := r.source.queryObjects(ctx, subscriptions, tables, func(o objectID, row []string) {
		table := r.namings[o].identity
		gap := objects.SubscriptionGap(row[0], table)
		r.omitSubscriptions += fmt.Sprintf(";\nUPDATE pg_temp.everpage_units SET omits = omits || %s::text WHERE id = %d AND %s",
			session.Literal(gap.Label+": "+gap.Reason), r.byObject[o].id, unsubscribed(row[0], table))
	})
	if err != nil {
		return err
	}
	const published = "SELECT o.* FROM " + objectsItem + " JOIN " + replication.PublishedItem + " ON leaf = objid LIMIT 1"
	return r.source.queryObjects(ctx, published, tables, func(objectID, []string) { r.result.Notes = append(r.result.Notes, replication.UnpublishedNote) })
}

// replicaIdentityDetails continues detailsQuery. A successor of a table or an index that has no replica identity of its
// own choice gets the original's.
const replicaIdentityDetails = `
	UNION ALL SELECT 'the replica identity', relreplident = 'f', format('ALTER TABLE %s REPLICA IDENTITY FULL', oid::regclass),
			format('(SELECT relreplident <> ''d'' FROM pg_class WHERE oid = to_regclass(%L))', oid::regclass)
		FROM pg_class WHERE (tableoid, oid, 0) = (classid, objid, objsubid)
	UNION ALL SELECT 'the replica identity', indisreplident, format('DO %L', format('BEGIN EXECUTE concat(%L, (%s LIMIT 1)); END',
				format('ALTER TABLE %s REPLICA IDENTITY USING INDEX ', indrelid::regclass), candidates)), format('NOT EXISTS (%s)', candidates)
		FROM pg_index, format('SELECT quote_ident(i.relname) FROM pg_index JOIN pg_class i ON i.oid = indexrelid JOIN pg_class t ON t.oid = indrelid
			WHERE t.oid = to_regclass(%L) AND t.relreplident IN (''d'', ''i'') AND indisunique AND substring(pg_get_indexdef(indexrelid), '' USING .*'') = %L
				AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = t.oid AND indisreplident)',
			indrelid::regclass, substring(pg_get_indexdef(indexrelid), ' USING .*')) candidates
		WHERE indexrelid = CASE classid WHEN 'pg_class'::regclass THEN objid
			ELSE (SELECT conindid FROM pg_constraint WHERE (tableoid, oid) = (classid, objid) AND contype <> 'f') END`
