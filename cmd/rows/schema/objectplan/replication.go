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

// This file finds the part that lost tables played in logical replication: the publications that sent their rows, and the
// subscriptions that filled them.

// findPublications records for an undo which publications sent the rows of each destroyed table or partition.
func (r *Recovery) findPublications(ctx context.Context) error {
	rows, err := session.Query(ctx, r.source.conn, "SELECT leaf, name FROM "+replication.PublishedItem)
	if err != nil {
		return err
	}
	r.Publications = map[pg.Oid][]string{}
	for _, row := range rows {
		oid, err := strconv.ParseUint(row[0], 10, 32)
		if err != nil {
			return err
		}
		if r.pieceOf[relationID(row[0])] != nil {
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

// planReplication prepares two reports for a rescue. A table that is created again is no longer in the subscriptions that
// filled it, so a statement adds each to the omissions of the table's unit, if the destination has that subscription. And
// if any table was published, a note says that its rows are not sent again.
func (r *rescuer) planReplication(ctx context.Context) error {
	var tables []objectID
	for _, p := range r.pieces {
		if p.kind == "TABLE" {
			tables = append(tables, p.entry.object)
		}
	}
	const subscriptions = "SELECT o.*, subname FROM " + givenObjects + " JOIN pg_subscription_rel ON srrelid = objid JOIN pg_subscription s ON s.oid = srsubid"
	err := r.source.queryObjects(ctx, subscriptions, tables, func(o objectID, row []string) {
		table := r.namings[o].identity
		gap := objects.SubscriptionGap(row[0], table)
		r.omitSubscriptions += fmt.Sprintf(";\nUPDATE pg_temp.everpage_units SET omits = omits || %s::text WHERE id = %d AND %s",
			session.Literal(gap.Label+": "+gap.Reason), r.entryOf[o].id, unsubscribed(row[0], table))
	})
	if err != nil {
		return err
	}
	const published = "SELECT o.* FROM " + givenObjects + " JOIN " + replication.PublishedItem + " ON leaf = objid LIMIT 1"
	return r.source.queryObjects(ctx, published, tables, func(objectID, []string) { r.notes = append(r.notes, replication.UnpublishedNote) })
}
