// Package replication keeps returning rows from the subscribers that have them already, and finds the tables that
// subscriptions feed.
//
// Logical replication carries no DDL. A subscriber keeps the rows of a table that the publisher drops, and lacks a table
// that the publisher creates. So the rows that fill a restored or new table must not be published: they would arrive
// twice, or stop the replication.
//
//	sql := Mute("orders", nil) + "INSERT INTO orders ...;" + Unmute
package replication

import (
	"fmt"

	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// mayPublish tests whether a server can have subscribers. From PostgreSQL 19 on, it raises its WAL level on demand.
const mayPublish = `(pg_catalog.current_setting('wal_level') = 'logical' OR pg_catalog.current_setting('effective_wal_level', true) IS NOT NULL)`

// PublishedItem is a FROM item with a row for each publication and each table whose rows it publishes.
const PublishedItem = `(SELECT p.oid, pubname, leaf FROM pg_publication p, pg_get_publication_tables(pubname::text) t,
        LATERAL (SELECT t.relid UNION SELECT relid::oid FROM pg_partition_tree(t.relid)) l (leaf)
    WHERE ` + mayPublish + `) published (publication, name, leaf)`

// SubscribedQuery lists the OIDs of the tables that subscriptions feed, each with a subscription's quoted name. A partition
// counts as the root of its tree. Disabled subscriptions are included, since they may be enabled again.
const SubscribedQuery = `SELECT DISTINCT coalesce(pg_partition_root(srrelid)::oid, srrelid), quote_ident(subname)
    FROM pg_subscription_rel JOIN pg_subscription s ON s.oid = srsubid ORDER BY 1, 2`

// FamilyOf is a query for the OIDs of a table and its partitions. table is an expression of type regclass.
func FamilyOf(table string) string {
	return fmt.Sprintf("SELECT %[1]s::oid UNION SELECT relid::oid FROM pg_partition_tree(%[1]s)", table)
}

// Mute returns a statement after which the publications of a table publish none of this transaction's writes, until
// Unmute. Decoding sees the catalogs as each write saw them, so other transactions are not affected. Unless only is nil,
// it names the publications that may be muted. Both statements work under any search path.
//
// The block sets each publication to publish nothing, and saves the statements that set it back in the parameter
// everpage.unmute. It fails if the role may not alter a publication.
func Mute(table string, only []string) string {
	return sqlscript.Do(fmt.Sprintf(`DECLARE
    path pg_catalog.text := pg_catalog.current_setting('search_path');
    unmute pg_catalog.text := '';
    muted pg_catalog.record;
BEGIN
    SET LOCAL search_path = pg_catalog;
    FOR muted IN SELECT pubname, pubowner, concat_ws(',', CASE WHEN pubinsert THEN 'insert' END, CASE WHEN pubupdate THEN 'update' END,
            CASE WHEN pubdelete THEN 'delete' END, CASE WHEN pubtruncate THEN 'truncate' END) AS actions
        FROM pg_publication WHERE (%t OR pubname = ANY (ARRAY[%s]::name[])) AND oid IN (SELECT publication FROM `+PublishedItem+`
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
END`, only == nil, sqlscript.Literals(only), FamilyOf(session.Literal(table)+"::regclass"), session.Literal(table))) + ";\n"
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
