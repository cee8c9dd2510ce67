-- This block gives each row t of a table the values of the staged row s with the same key. The table is locked, and has the
-- rescued columns; everpage_existing lists the columns that it had before. A staged row that is in conflict gets the
-- current values, so that the final UPDATE keeps them, and is marked in everpage_conflict.
DECLARE
    target regclass := {target};
    original oid := {original};                        -- the table's OID in the source
    key_names name[] := ARRAY[{key_names}];
    key_numbers int2[] := ARRAY[{key_numbers}];
    key_list text := {key_list};
    columns name[] := ARRAY[{columns}];                -- that are rescued
    others name[] := ARRAY[{others}]::name[];          -- neither rescued nor in the key
    followed name[] := ARRAY[{followed}]::name[];      -- the columns that the history follows into a successor
    doubts text[] := ARRAY[{doubts}]::text[];          -- for each, why its old values do not fit there, or ''
    same_key text := {same_key};                       -- the condition that joins t and s
    keep text := {keep};                               -- assignments of the current values to s
    fill text := {fill};                               -- the final UPDATE
    skip_conflicts boolean := {skip_conflicts};
    taken text := {taken};                             -- what to say of rows that may be other ones

    family oid[] := ARRAY(SELECT target::oid UNION SELECT relid::oid FROM pg_catalog.pg_partition_tree(target));
    conflicts bigint;
    duplicate text;
    differs text;
    enable text := '';
    o record;
BEGIN
    -- The old key must still identify one row on each side.
    IF EXISTS (SELECT FROM pg_catalog.pg_inherits JOIN pg_catalog.pg_class c ON c.oid = inhrelid
               WHERE inhparent = target::oid AND NOT relispartition) THEN
        RAISE 'other tables inherit from % now, so no key identifies its rows: rescue into a new table and merge manually', target;
    END IF;
    FOR o IN
        SELECT k.name, attname
        FROM ROWS FROM (pg_catalog.unnest(key_names), pg_catalog.unnest(key_numbers)) k (name, attnum)
        JOIN pg_catalog.pg_attribute USING (attnum)
        WHERE attrelid = target::oid AND attrelid = original AND NOT attisdropped AND attname <> k.name
    LOOP
        RAISE 'key column % of % has been renamed to %: rescue into a new table and merge manually', o.name, target, o.attname;
    END LOOP;
    EXECUTE pg_catalog.format('
        SELECT ROW(%1$s)::pg_catalog.text FROM %2$s t
        WHERE EXISTS (SELECT FROM pg_temp.everpage_rows s WHERE %3$s)
        GROUP BY %1$s HAVING pg_catalog.count(*) > 1 LIMIT 1', key_list, target, same_key) INTO duplicate;
    IF duplicate IS NOT NULL THEN
        RAISE 'several rows of % have the key % now: rescue into a new table and merge manually', target, duplicate;
    END IF;
    EXECUTE pg_catalog.format('
        SELECT FROM %s t JOIN pg_temp.everpage_rows s ON %s
        GROUP BY t.tableoid, t.ctid HAVING pg_catalog.count(*) > 1 LIMIT 1', target, same_key);
    GET DIAGNOSTICS conflicts = ROW_COUNT;
    IF conflicts > 0 THEN
        RAISE 'several rescued rows match one row of %: rescue into a new table and merge manually', target;
    END IF;

    -- A successor, which is an existing column with a rescued one's name, must hold the old values unchanged. Its own value
    -- is a conflict, unless it is NULL, the old value, or the initial one with which the column was added.
    --
    -- No migration may have converted its values. Where the history cannot tell, an own value in another type may be the
    -- result of one, unless both types are strings.
    FOR o IN
        SELECT attname,
            pg_catalog.format_type(t.atttypid, t.atttypmod) AS type,
            (t.atttypid, t.atttypmod) <> (s.atttypid, s.atttypmod) AS retyped,
            tt.typcategory = 'S' AND st.typcategory = 'S' AS strings,
            doubts[pg_catalog.array_position(followed, attname)] AS doubt,
            CASE WHEN t.atttypid = 'numeric'::regtype::oid AND st.typcategory = 'N' THEN 'numeric' ELSE 'text COLLATE "C"' END AS compared,
            ARRAY(SELECT (attmissingval::text::text[])[1] FROM pg_catalog.pg_attribute
                  WHERE attname = t.attname AND atthasmissing AND attrelid = ANY (family)) AS initial
        FROM pg_catalog.pg_attribute t JOIN pg_catalog.pg_attribute s USING (attname)
        JOIN pg_catalog.pg_type tt ON tt.oid = t.atttypid
        JOIN pg_catalog.pg_type st ON st.oid = s.atttypid
        WHERE t.attrelid = target::oid AND s.attrelid = 'pg_temp.everpage_rows'::regclass::oid
            AND attname = ANY (columns) AND attname IN (TABLE pg_temp.everpage_existing)
    LOOP
        IF o.doubt <> '' THEN
            RAISE 'the rescued values cannot be converted, because %: rename that column first', o.doubt;
        END IF;
        IF o.retyped THEN
            BEGIN
                EXECUTE pg_catalog.format('
                    SELECT pg_catalog.count(*) FROM pg_temp.everpage_rows
                    WHERE %1$I::text::%3$s <> %1$I::text::%2$s::%3$s', o.attname, o.type, o.compared) INTO conflicts;
            EXCEPTION WHEN data_exception THEN
                RAISE 'column % is of type % now, which does not hold its values (%): rename that column first', o.attname, o.type, SQLERRM;
            END;
            IF conflicts > 0 THEN
                RAISE 'column % is of type % now, which does not hold % of its values unchanged: rename that column first', o.attname, o.type, conflicts;
            END IF;
            EXECUTE pg_catalog.format('ALTER TABLE pg_temp.everpage_rows ALTER %1$I TYPE %2$s USING %1$I::text::%2$s', o.attname, o.type);
        END IF;
        EXECUTE pg_catalog.format('
            UPDATE pg_temp.everpage_rows s SET %1$I = t.%1$I, everpage_conflict = true
            FROM %2$s t
            WHERE %3$s
                AND t.%1$I::text IS NOT NULL
                AND t.%1$I::text COLLATE "C" IS DISTINCT FROM s.%1$I::text
                AND pg_catalog.concat(t.%1$I) COLLATE "C" <> ALL ($1)', o.attname, target, same_key) USING o.initial;
        GET DIAGNOSTICS conflicts = ROW_COUNT;
        IF conflicts > 0 AND o.retyped AND NOT o.strings AND (o.doubt IS NULL OR target::oid <> original) THEN
            RAISE 'the rescued values cannot be converted, because column % has another type and other values now, and the history does not show its migration: rename that column first', o.attname;
        ELSIF conflicts > 0 AND NOT skip_conflicts THEN
            RAISE '% rows have another value in column % now, so nothing was written: --skip-conflicts keeps those values and fills the other rows', conflicts, o.attname;
        ELSIF conflicts > 0 THEN
            RAISE WARNING '% rows keep their current value in column %', conflicts, o.attname;
        END IF;
    END LOOP;

    -- A staged row that may have given up its key has the texts of its other values in everpage_others. Row t is the same
    -- row if it has not been written (everpage_xmin), or if it has other columns and all are equal. Neither counts if the
    -- old row may live on under another key (everpage_unidentified).
    SELECT pg_catalog.string_agg(pg_catalog.format('t.%I::text COLLATE "C" IS DISTINCT FROM s.everpage_others[%s]::%s::text',
            attname, n, pg_catalog.format_type(atttypid, atttypmod)), ' OR ')
        INTO differs
        FROM pg_catalog.unnest(others) WITH ORDINALITY u (attname, n) JOIN pg_catalog.pg_attribute USING (attname)
        WHERE attrelid = target::oid;
    EXECUTE pg_catalog.format('
        UPDATE pg_temp.everpage_rows s SET %s, everpage_conflict = true
        FROM %s t
        WHERE %s
            AND s.everpage_others IS NOT NULL
            AND (s.everpage_unidentified OR (t.xmin IS DISTINCT FROM s.everpage_xmin AND (%s)))',
        keep, target, same_key, coalesce(differs, 'true'));
    GET DIAGNOSTICS conflicts = ROW_COUNT;
    IF conflicts > 0 AND NOT skip_conflicts THEN
        RAISE '% rows of % %, so nothing was written: --skip-conflicts leaves them alone and fills the other rows', conflicts, target, taken;
    ELSIF conflicts > 0 THEN
        RAISE WARNING '% rows %, and get no value', conflicts, taken;
    END IF;

    -- The rows are written while the triggers and rules for UPDATE are disabled, except those that implement constraints.
    FOR o IN
        SELECT tgrelid::regclass AS relation, 'TRIGGER' AS kind, tgname AS name, tgenabled AS mode
        FROM pg_catalog.pg_trigger
        WHERE tgrelid = ANY (family) AND tgtype::int & 16 <> 0 AND tgenabled IN {firing}
            AND NOT EXISTS (SELECT FROM pg_catalog.pg_constraint WHERE oid = tgconstraint AND contype <> 't')
            AND (NOT tgisinternal OR tgparentid <> '0')
        UNION ALL
        SELECT ev_class::regclass, 'RULE', rulename, ev_enabled
        FROM pg_catalog.pg_rewrite
        WHERE ev_class = target::oid AND ev_type = '2' AND ev_enabled IN {firing}
    LOOP
        EXECUTE pg_catalog.format('ALTER TABLE ONLY %s DISABLE %s %I', o.relation, o.kind, o.name);
        enable := pg_catalog.format('%s ALTER TABLE ONLY %s ENABLE %s %s %I;',
            enable, o.relation, CASE o.mode WHEN 'A' THEN 'ALWAYS' WHEN 'R' THEN 'REPLICA' END, o.kind, o.name);
    END LOOP;
    EXECUTE fill;
    EXECUTE enable;
END
