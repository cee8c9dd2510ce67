    caller_path pg_catalog.text := pg_catalog.current_setting('search_path');
    notes pg_catalog.jsonb := '{}';
    f pg_catalog.record;
    live pg_catalog.record;
    probe pg_catalog.text;
    set_back boolean;
    target numeric;
BEGIN
    SET LOCAL jit = off;
    SET LOCAL search_path = pg_catalog;
    FOR f IN WITH RECURSIVE restored AS (
            SELECT oid AS rel, relispartition, whole, coalesce('(' || nullif(query, '') || ')', whole) AS source
            FROM unnest(tables, queries) u (name, query) JOIN pg_class ON oid = to_regclass(name),
                concat(CASE relkind WHEN 'r' THEN 'ONLY ' END, name) whole),
        ancestors (rel, member) AS (SELECT rel, rel FROM restored UNION SELECT rel, inhparent FROM ancestors JOIN pg_inherits ON inhrelid = member),
        family (rel, member, above) AS (SELECT *, true FROM ancestors UNION SELECT rel, relid, false FROM restored, pg_partition_tree(rel) WHERE level > 0),
        columns AS (
            SELECT rel, member, above, a.attnum, a.attname, typcategory, coalesce(d.tableoid, t.tableoid) AS class, coalesce(d.oid, t.oid) AS object,
                coalesce(pg_get_expr(adbin, adrelid), pg_get_expr(typdefaultbin, 0)) AS expression
            FROM family JOIN restored USING (rel) JOIN pg_attribute a ON a.attrelid = member AND a.attnum > 0 AND NOT a.attisdropped
                JOIN pg_attribute own ON (own.attrelid, own.attname) = (rel, a.attname) JOIN pg_type t ON t.oid = a.atttypid
                LEFT JOIN pg_attrdef d ON (adrelid, adnum) = (member, a.attnum)
            WHERE member = rel OR relispartition OR NOT above OR NOT own.atthasdef),
        -- The text of defaults and triggers, and of the functions that they call.
        code (rel, attname, body) AS (
            SELECT rel, attname, expression COLLATE "C" FROM columns WHERE expression !~ '^nextval[(]''[^'']*''::regclass[)]$'
            UNION SELECT rel, NULL, pg_get_triggerdef(oid) FROM family JOIN pg_trigger ON tgrelid = member WHERE NOT tgisinternal AND tgtype & 20 <> 0
            UNION SELECT rel, attname, coalesce(pg_get_function_sqlbody(p.oid), prosrc)
                FROM code, regexp_matches(body, '([[:alnum:]_]+)"? *[(]', 'g') m,
                    LATERAL (SELECT oid, prosrc FROM pg_proc WHERE proname = ANY (ARRAY[m[1], lower(m[1])]::name[]) AND oid >= 16384 OFFSET 0) p),
        -- number is an expression for the sequence's value in a row, if the column shows it.
        feeds (rel, attname, seqrelid, number) AS (
            SELECT rel, attname, id, CASE WHEN NOT above THEN NULL
                WHEN typcategory = 'N' AND coalesce(expression ~ '^[(]?nextval[(]''[^'']*''::regclass[)]([)]::[a-z]+)?$', true) THEN format('r.%I', attname)
                WHEN typcategory = 'S' THEN format('pg_catalog.substring(r.%I::pg_catalog.text COLLATE "C", ', attname) || quote_literal('^' || substring(expression,
                    '^[(]''([[:alnum:]_/#-]*[[:alpha:]_/#-])''::text [|][|] [(]?nextval[(]''[^'']*''::regclass[)](?:[)]::text)?[)]$') || '(-?[0-9]+)$') || ')::numeric' END
            FROM columns, LATERAL (
                SELECT objid FROM pg_depend WHERE (refclassid, refobjid, refobjsubid) = ('pg_class'::regclass, member, attnum) AND classid = refclassid
                UNION SELECT refobjid FROM pg_depend WHERE (classid, objid, refclassid) = (class, object, 'pg_class'::regclass)) d (id)
            UNION ALL SELECT rel, attname, s.oid, NULL FROM code, regexp_matches(body, '([^''".]+)"?''', 'g') m,
                LATERAL (SELECT oid FROM pg_class WHERE relname = ANY (ARRAY[m[1], lower(m[1])]::name[]) AND relpersistence <> 't' OFFSET 0) s)
        SELECT DISTINCT ON (seqrelid, rel, source, attname) seqrelid::regclass::text AS name, q.*, direction, source, whole, attname, number, logged,
            file IS DISTINCT FROM relfilenode AS replaced,
            EXISTS (SELECT FROM pg_depend LEFT JOIN pg_attrdef d ON (d.tableoid, d.oid) = (classid, objid)
                WHERE (refclassid, refobjid) = (s.tableoid, s.oid) AND NOT EXISTS (SELECT FROM family WHERE member = adrelid)) AS shared
        FROM feeds JOIN pg_sequence q USING (seqrelid) JOIN restored USING (rel) JOIN pg_class s ON s.oid = seqrelid
            JOIN pg_namespace n ON n.oid = relnamespace CROSS JOIN sign(seqincrement::numeric) direction
            LEFT JOIN jsonb_to_recordset(history) h (name text, id oid, file oid, logged bigint)
                ON h.id = s.oid OR decode(h.name, 'hex') = convert_to(nspname || '.' || relname, getdatabaseencoding())
        ORDER BY seqrelid, rel, source, attname, number, logged * direction DESC, replaced DESC
    LOOP
        BEGIN
            EXECUTE format('SELECT *, last_value::numeric + is_called::int * $1 AS next FROM %s', f.name) INTO live USING f.seqincrement;
            -- The WAL is log_cnt values ahead of a sequence.
            set_back := (f.logged - live.next) * f.direction >= 0
                AND (f.replaced OR (f.logged - live.log_cnt::numeric * f.seqincrement - live.last_value) * f.direction > 0 OR NOT live.is_called);
            -- probe takes an expression, its rows, and the furthest value that counts.
            probe := format('SELECT pg_catalog.%s(%%1$s)::numeric FROM %%2$s WHERE %%1$s OPERATOR(pg_catalog.%s) %s AND %%1$s OPERATOR(pg_catalog.%s) %%3$s', VARIADIC
                CASE f.direction WHEN 1 THEN ARRAY['max', '>=', live.next::text, '<='] ELSE ARRAY['min', '<=', live.next::text, '>='] END);
            probe := format('SELECT %s(NULL::numeric, (%s), (%s))', CASE f.direction WHEN 1 THEN 'greatest' ELSE 'least' END,
                CASE WHEN f.number IS NOT NULL THEN format(probe, f.number, f.source || ' r',
                        coalesce(CASE WHEN f.seqcycle THEN f.logged END, CASE f.direction WHEN 1 THEN f.seqmax - 1 ELSE f.seqmin + 1 END))
                    WHEN (f.logged - live.next) * f.direction >= 0 THEN format(probe, format('(%s OPERATOR(pg_catalog.*) everpage_digits[1]::numeric)', f.direction),
                        format('%s r, pg_catalog.regexp_matches(ROW(r.%s)::pg_catalog.text COLLATE "C", ''[0-9]{1,19}'', ''g'') everpage_digits',
                            f.source, coalesce(quote_ident(f.attname), '*')), f.logged)
                    ELSE 'NULL' END,
                CASE WHEN set_back IS NOT TRUE THEN 'NULL' WHEN f.number IS NULL OR f.shared THEN f.logged::text
                    ELSE format(probe, f.number, f.whole || ' r', f.logged) END);
            PERFORM set_config('search_path', caller_path, true);
            EXECUTE probe INTO target;
            SET LOCAL search_path = pg_catalog;
        EXCEPTION
            WHEN undefined_column THEN CONTINUE; -- it was not restored
            WHEN insufficient_privilege THEN
                RAISE WARNING 'could not check whether sequence % is past the restored values: %', f.name, SQLERRM;
                CONTINUE;
        END;
        CONTINUE WHEN target IS NULL
            OR f.seqcycle AND live.is_called AND NOT f.replaced AND abs(target - live.next) * 2 > f.seqmax::numeric - f.seqmin; -- it has wrapped around
        target := greatest(f.seqmin, least(f.seqmax, live.next + ceil((target - live.next)::numeric(60, 20) / f.seqincrement) * f.seqincrement));
        BEGIN -- ALTER SEQUENCE blocks nextval, discards cached values, and makes setval transactional.
            EXECUTE format('ALTER SEQUENCE %s INCREMENT BY %s', f.name, f.seqincrement);
        EXCEPTION WHEN insufficient_privilege THEN
            RAISE 'sequence % is behind the restored values, and this role cannot advance it: connect as its owner or a superuser', f.name;
        WHEN lock_not_available THEN -- an undo reads the detail
            RAISE lock_not_available USING MESSAGE = format('could not lock sequence %s', f.name), DETAIL = format('Object %s is busy.', f.seqrelid);
        END;
        EXECUTE format('SELECT setval($1, $2::bigint) FROM %s WHERE ($2 - last_value) * $3 >= 0', f.name) USING f.seqrelid, target, f.direction;
        notes := notes || jsonb_build_object(f.name, format('sequence %s is advanced to %s', f.name, target));
    END LOOP;
    PERFORM set_config('everpage.sequences', ARRAY(SELECT value FROM jsonb_each_text(notes) ORDER BY key)::text, true),
        set_config('search_path', caller_path, true);
END
