package rescue

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/sqlscript"
	"everpage/wal/pg"
)

// Logical replication carries no DDL. A subscriber keeps the rows of a table that the publisher drops, and lacks a table
// that the publisher creates. So the rows that fill a restored or new table must not be published: they would arrive
// twice, or stop the replication.

// mayPublish tests whether a server can have subscribers. From PostgreSQL 19 on, it raises its WAL level on demand.
const mayPublish = `(pg_catalog.current_setting('wal_level') = 'logical' OR pg_catalog.current_setting('effective_wal_level', true) IS NOT NULL)`

// publishedItem is a FROM item with a row for each publication and each table whose rows it publishes.
const publishedItem = `(SELECT p.oid, pubname, leaf FROM pg_publication p, pg_get_publication_tables(pubname::text) t,
        LATERAL (SELECT t.relid UNION SELECT relid::oid FROM pg_partition_tree(t.relid)) l (leaf)
    WHERE ` + mayPublish + `) published (publication, name, leaf)`

// familyOf is a query for the OIDs of a table and its partitions. table is an expression of type regclass.
func familyOf(table string) string {
	return fmt.Sprintf("SELECT %[1]s::oid UNION SELECT relid::oid FROM pg_partition_tree(%[1]s)", table)
}

// Mute returns a statement after which the publications of a table publish none of this transaction's writes, until
// Unmute. Decoding sees the catalogs as each write saw them, so other transactions are not affected. Unless only is nil,
// it names the publications that may be muted. Both statements work under any search path.
func Mute(table string, only []string) string {
	return sqlscript.Do(fmt.Sprintf(`DECLARE
    path pg_catalog.text := pg_catalog.current_setting('search_path');
    unmute pg_catalog.text := '';
    muted pg_catalog.record;
BEGIN
    SET LOCAL search_path = pg_catalog;
    FOR muted IN SELECT pubname, pubowner, concat_ws(',', CASE WHEN pubinsert THEN 'insert' END, CASE WHEN pubupdate THEN 'update' END,
            CASE WHEN pubdelete THEN 'delete' END, CASE WHEN pubtruncate THEN 'truncate' END) AS actions
        FROM pg_publication WHERE (%t OR pubname = ANY (ARRAY[%s]::name[])) AND oid IN (SELECT publication FROM `+publishedItem+`
            WHERE leaf IN (%s)) ORDER BY oid
    LOOP
        IF NOT pg_has_role(muted.pubowner, 'USAGE') THEN
            RAISE 'publication %% would send the rows of %% to subscribers that have them already or lack the table: to prevent that, connect as a superuser or as a member of role %%',
                muted.pubname, %s, muted.pubowner::regrole;
        END IF;
        EXECUTE format('ALTER PUBLICATION %%I SET (publish = '''')', muted.pubname);
        unmute := unmute || format('ALTER PUBLICATION %%I SET (publish = %%L);', muted.pubname, muted.actions);
    END LOOP;
    PERFORM set_config('everpage.unmute', unmute, true), set_config('search_path', path, true);
END`, only == nil, literals(only), familyOf(session.Literal(table)+"::regclass"), session.Literal(table))) + ";\n"
}

// Unmute ends the effect of Mute.
const Unmute = "DO $unmute$ BEGIN EXECUTE pg_catalog.current_setting('everpage.unmute'); END $unmute$;\n"

// CopyToSubscriber returns the steps that give a subscriber the publisher's rows of a table.
func CopyToSubscriber(table string) string {
	return fmt.Sprintf("pause the table's writers and run: pg_dump -a -t %s -f rows.sql PUBLISHER && "+
		"psql -1 -v ON_ERROR_STOP=1 -c 'SET session_replication_role = replica' -c %s -f rows.sql SUBSCRIBER",
		hint.QuoteName(table), hint.QuoteName("DELETE FROM ONLY "+table))
}

// UnpublishedNote is the note for rows that return to a published table.
var UnpublishedNote = "the rows of dropped tables are not published again, because subscribers keep theirs; if a subscriber's differ, then for each table or partition, " +
	CopyToSubscriber("TABLE")

// findPublications sets r.Publications.
func (r *Recovery) findPublications(ctx context.Context) error {
	rows, err := session.Query(ctx, r.dump.source.conn, "SELECT leaf, name FROM "+publishedItem)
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
	for _, m := range r.filled() {
		tables = append(tables, relationID(m.oid))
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
	const published = "SELECT o.* FROM " + objectsItem + " JOIN " + publishedItem + " ON leaf = objid LIMIT 1"
	return r.source.queryObjects(ctx, published, tables, func(objectID, []string) { r.result.Notes = append(r.result.Notes, UnpublishedNote) })
}

// copyUnpublished copies the rows into a table that this transaction has created.
func (j *job) copyUnpublished(ctx context.Context, into string) (err error) {
	if err := j.sink.exec(ctx, Mute(into, nil)); err != nil {
		return err
	}
	if j.result.Rows, err = j.copyRows(ctx, into, j.table.columns); err != nil {
		return err
	}
	return j.sink.exec(ctx, Unmute)
}

// formerPublications returns the publications whose subscribers have the rows already: the target has succeeded a
// dropped table that they published.
func (a *appender) formerPublications(ctx context.Context) ([]string, error) {
	if a.As != a.table.name {
		return nil, nil
	}
	rows, err := session.Query(ctx, a.source.conn, "SELECT publication, name, array_agg(leaf) FROM "+publishedItem+
		" JOIN pg_class c ON c.oid = leaf WHERE relkind = 'r' AND leaf IN ("+familyOf("$1::oid::regclass")+") GROUP BY 1, 2", a.table.oid)
	if err != nil {
		return nil, err
	}
	var former []string
	for _, row := range rows {
		dropped, err := firsts(session.Query(ctx, a.conn, `SELECT DISTINCT NOT EXISTS (SELECT FROM pg_class WHERE oid = leaf)
			FROM pg_publication p, unnest($3::oid[]) leaf WHERE p.oid = $1::oid AND pubname = $2`, row...))
		if err != nil {
			return nil, err
		}
		if len(dropped) > 1 {
			return nil, fmt.Errorf("the subscribers of publication %s have kept the rows of the dropped partitions of %s: append to each partition by its own name",
				row[1], a.target())
		}
		if slices.Contains(dropped, "t") {
			former = append(former, row[1])
		}
	}
	return former, nil
}

// muting runs fn, which writes the target's rows, so that no subscriber gets them twice.
func (a *appender) muting(ctx context.Context, fn func() error) error {
	if a.muted == nil {
		return fn()
	}
	a.note(UnpublishedNote)
	if err := a.sink.exec(ctx, Mute(a.target(), a.muted)); err != nil {
		return err
	}
	if err := fn(); err != nil {
		return err
	}
	return a.sink.exec(ctx, Unmute)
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
