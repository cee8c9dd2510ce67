DECLARE
    kind text;
    affected text;
BEGIN
    FOREACH kind IN ARRAY '{format,path}'::text[] LOOP
        CONTINUE WHEN current_setting(concat(@doubt, kind)) = '';

        -- PostgreSQL accepts only immutable functions in indexes, generated columns and partition keys, but it takes the word of
        -- their author. A materialized view may use any function, and reaches further ones through the views that it reads.
        WITH RECURSIVE written AS (
            SELECT oid, relkind FROM pg_class WHERE oid >= 16384 AND relpersistence <> 't' AND relispopulated AND (@scope)
        ), rules (relation, rule) AS (
            SELECT w.oid, r.oid FROM written w JOIN pg_rewrite r ON ev_class = w.oid WHERE relkind = 'm'
            UNION SELECT relation, r.oid FROM rules
                JOIN pg_depend ON (classid, objid, refclassid) = ('pg_rewrite'::regclass::oid, rule, 'pg_class'::regclass::oid)
                JOIN pg_rewrite r ON ev_class = refobjid AND ev_type = '1'
        ), computed (relation, classid, objid) AS (
            SELECT relation, 'pg_rewrite'::regclass::oid, rule FROM rules
            UNION ALL SELECT oid, 'pg_class'::regclass::oid, oid FROM written WHERE relkind IN ('r', 'p')
            UNION ALL SELECT w.oid, 'pg_class'::regclass::oid, indexrelid FROM written w JOIN pg_index ON indrelid = w.oid
            UNION ALL SELECT w.oid, d.tableoid, d.oid FROM written w JOIN pg_attrdef d ON adrelid = w.oid
                JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE attgenerated = 's'
        )
        SELECT min(relation::regclass::text) INTO affected FROM (
            SELECT oid FROM written WHERE relkind = 'm' AND kind = 'format'
            UNION ALL SELECT relation FROM computed JOIN pg_depend d USING (classid, objid)
            WHERE refclassid IN ('pg_proc'::regclass::oid, 'pg_operator'::regclass::oid) AND refobjid >= 16384
                AND NOT EXISTS (SELECT FROM pg_depend e WHERE e.classid = d.refclassid AND e.objid = d.refobjid AND e.deptype = 'e')
        ) found (relation);

        IF affected IS NOT NULL THEN
            RAISE 'the computed values of % may depend on settings, but %', affected, current_setting(concat(@doubt, kind))
                USING ERRCODE = @state;
        END IF;
    END LOOP;
END
