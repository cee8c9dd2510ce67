package rescue

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// This file finds the columns whose values the destination would misread, for every method. Values travel as text, and
// for two kinds of types the catalogs say what a text means:
//
//   - An enum. After RENAME VALUE 'pro' TO 'legacy' and ADD VALUE 'pro', an old row would get the new value. A label that
//     is merely gone needs no check: a row that has it fails to load.
//   - A composite type. After DROP ATTRIBUTE fax and ADD ATTRIBUTE mobile, a fax number would become a mobile number.
//
// A part is such a type within a column, and its members are its labels or attributes. The source's parts are sent to the
// destination, which compares each with its own part at the same place. So the check needs no history, and works in a
// script. It has the rule that an undo applies to catalog pages.

// partsQuery describes the parts of a table, whose name it takes as a literal. It looks through arrays, domains and ranges.
// The path of a part has the positions of the attributes that lead to it. Its members are in parallel arrays, in order:
// ids has the OIDs of labels or the numbers of attributes, and types is empty for a member that is a part itself.
const partsQuery = `
	WITH RECURSIVE used (name, path, id) AS (
	    SELECT attname::text, '', atttypid FROM pg_attribute WHERE attrelid = %s::regclass AND attnum > 0
	    UNION ALL
	    SELECT name, path || step, inner_type
	    FROM used JOIN pg_type t ON t.oid = id, LATERAL (
	        VALUES ('', typelem), ('', typbasetype)
	        UNION ALL SELECT '', rngsubtype FROM pg_range WHERE id IN (rngtypid, rngmultitypid)
	        UNION ALL SELECT '.' || row_number() OVER (ORDER BY attnum), atttypid FROM pg_attribute
	            WHERE attrelid = typrelid AND attnum > 0 AND NOT attisdropped) steps (step, inner_type))
	SELECT name, path, id, typtype::text AS kind, array_agg(member_id ORDER BY place) AS ids,
	       array_agg(member ORDER BY place) AS members, array_agg(member_type ORDER BY place) AS types
	FROM used JOIN pg_type t ON t.oid = id, LATERAL (
	    SELECT enumsortorder, e.oid, enumlabel::text, '' FROM pg_enum e WHERE enumtypid = id
	    UNION ALL
	    SELECT attnum, attnum::oid, attname::text, CASE WHEN y.typtype IN ('c', 'e') THEN '' ELSE format_type(atttypid, atttypmod) END
	    FROM pg_attribute JOIN pg_type y ON y.oid = atttypid
	    WHERE attrelid = t.typrelid AND attnum > 0) m (place, member_id, member, member_type)
	GROUP BY 1, 2, 3, 4`

// misreadQuery returns the name of each misread column, and a reason. It takes the source's parts as rows of VALUES, and
// partsQuery.
//
// Equal OIDs may be chance on another cluster, so parts with equal members always agree. Otherwise an attribute must have
// the name of the old one at its position, or be that attribute under a new name. Its type must not round the old value.
const misreadQuery = `
	SELECT name, min(reason) AS reason
	FROM (VALUES %s) past (name, path, id, kind, ids, members, types)
	JOIN (%s) today USING (name, path, kind), LATERAL (
	    SELECT format('value %%L of type %%s has been renamed to %%L, and another value has its name', was, today.id::regtype, member)
	    FROM unnest(past.ids::oid[], past.members::text[]) p (id, was)
	    JOIN unnest(today.ids, today.members) t (id, member) USING (id)
	    WHERE kind = 'e' AND past.id::oid = today.id AND past.members::text[] <> today.members
	      AND member <> was AND was = ANY (today.members)
	    UNION ALL
	    SELECT format('the attributes of type %%s have changed', today.id::regtype)
	    FROM unnest(past.ids::oid[], past.members::text[], past.types::text[], today.ids, today.members, today.types)
	        a (old_number, was, old_type, number, member, type)
	    WHERE kind = 'c' AND (
	        (member = was OR ((past.id::oid, old_number) = (today.id, number) AND member <> ALL (past.members::text[])))
	        AND (type IN (old_type, 'text') OR ARRAY[type, old_type] <@ '{smallint,integer,bigint}')) IS NOT TRUE) r (reason)
	GROUP BY name`

// onMisread has the destination run PL/pgSQL statements for each misread column of a table, with a row of misreadQuery in
// the variable misread. old are columns of the source, and today those that receive their values. It returns those rows,
// except in a script.
func (j *job) onMisread(ctx context.Context, table string, old, today []column, statements string) (misread [][]string, _ error) {
	if !slices.ContainsFunc(old, func(c column) bool { return !c.builtinType }) {
		return nil, nil
	}
	// The planner overestimates the recursion, and would compile the queries for much longer than they run.
	if err := session.Exec(ctx, j.source.conn, "SET jit = off"); err != nil {
		return nil, err
	}
	if err := j.sink.exec(ctx, "SET LOCAL jit = off"); err != nil {
		return nil, err
	}
	parts, err := session.Query(ctx, j.source.conn, fmt.Sprintf(partsQuery, session.Literal(j.table.quoted())))
	if err != nil {
		return nil, err
	}
	var values []string
	for _, part := range parts {
		if i := slices.Index(rawNames(old), part[0]); i >= 0 {
			part[0] = today[i].name
			values = append(values, "("+sqlscript.Literals(part)+")")
		}
	}
	if len(values) == 0 {
		return nil, nil
	}
	query := fmt.Sprintf(misreadQuery, strings.Join(values, ",\n"), fmt.Sprintf(partsQuery, session.Literal(table)))
	if j.sink.connected() {
		if misread, err = j.sink.query(ctx, query); err != nil || len(misread) == 0 {
			return nil, err
		}
	}
	const loop = "DECLARE\n    misread record;\nBEGIN\n    FOR misread IN %s\n    LOOP\n        %s\n    END LOOP;\nEND"
	return misread, j.sink.exec(ctx, sqlscript.Do(fmt.Sprintf(loop, query, statements)))
}

// refuseMisread fails if a table would misread the values of the old columns in today's.
func (j *job) refuseMisread(ctx context.Context, table string, old, today []column) error {
	const refuse = "RAISE 'the rescued values of column % would change their meaning, because %: " +
		"rescue only the rows, into a new table, and correct them there', quote_ident(misread.name), misread.reason;"
	_, err := j.onMisread(ctx, table, old, today, refuse)
	return err
}

// keepMisreadAsText gives the misread columns of a new, empty target the type text, in which the user can correct them.
func (j *job) keepMisreadAsText(ctx context.Context) error {
	alter := "EXECUTE format('ALTER TABLE %s ALTER %I TYPE text', " + session.Literal(j.target()) + ", misread.name);"
	if !j.sink.connected() {
		alter += " RAISE WARNING 'column % has the old values as text, because %', misread.name, misread.reason;"
	}
	misread, err := j.onMisread(ctx, j.target(), j.table.columns, j.table.columns, alter)
	for _, m := range misread {
		j.note(fmt.Sprintf("column %s has the old values as text, because %s", m[0], m[1]))
	}
	return err
}
