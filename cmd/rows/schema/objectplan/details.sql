-- The facts about one destroyed object o (classid, objid, objsubid), from the source's catalogs. A row has the name of a
-- fact, whether it holds, and two texts. Unless a comment says otherwise, those are a statement for the destination, and
-- a condition under which the destination does not need it. details.go applies them.

-- A column.
SELECT v.*
FROM pg_attribute
    JOIN pg_type t ON t.oid = atttypid
    LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum),
    format('ALTER TABLE %s ALTER %I SET ', attrelid::regclass, attname) alter_column,
    format_type(atttypid, atttypmod) final,
    coalesce(CASE WHEN typtype = 'd' AND typdefaultbin IS NULL AND attgenerated = ''
        THEN pg_temp.everpage_nullable(atttypid, atttypmod) END, final) interim,
    LATERAL (VALUES
        -- It is added with a type that accepts NULL. An inherited one comes with its parent's.
        (CASE attgenerated WHEN '' THEN 'column' ELSE 'generated' END, true,
            CASE attinhcount WHEN 0 THEN concat(
                format('ALTER TABLE %s ADD %I %s', attrelid::regclass, attname, interim),
                ' COLLATE ' || nullif(attcollation, typcollation)::regcollation,
                ' GENERATED ALWAYS AS (' || pg_get_expr(adbin, adrelid)
                    || CASE attgenerated WHEN 's' THEN ') STORED' WHEN 'v' THEN ')' END) END, ''),
        -- It gets its own type once it has values.
        ('completion', interim <> final AND attinhcount = 0,
            format('ALTER TABLE %s ALTER %I TYPE %s%s USING coalesce(%2$I, %5$s)', attrelid::regclass, attname, final,
                ' COLLATE ' || nullif(attcollation, 0)::regcollation, coalesce(pg_get_expr(adbin, adrelid), 'NULL')), ''),
        -- Newer rows get the default if they cannot stay NULL.
        ('fill', {not null} AND atthasdef AND attgenerated = '',
            format('BEGIN IF EXISTS (SELECT FROM %1$s t WHERE t.%2$I IS NOT DISTINCT FROM NULL) THEN
                    UPDATE %1$s t SET %2$I = DEFAULT WHERE t.%2$I IS NOT DISTINCT FROM NULL;
                END IF; END', attrelid::regclass, attname), ''),
        -- From PostgreSQL 18 on, NOT NULL has a name. One that is inherited or NOT VALID comes with another piece.
        ('not null', attnotnull AND NOT EXISTS (SELECT FROM pg_constraint
                WHERE (conrelid, contype, conkey[1]) = (attrelid, 'n', attnum) AND NOT (convalidated AND conislocal)),
            (SELECT coalesce(
                    min(format('ALTER TABLE %s ADD CONSTRAINT %I %s', attrelid::regclass, conname, pg_get_constraintdef(oid))),
                    alter_column || 'NOT NULL')
                FROM pg_constraint WHERE (conrelid, contype, conkey[1], coninhcount) = (attrelid, 'n', attnum, 0)), ''),
        -- A property that was not set is NULL here, and so is left out.
        ('properties', true, concat_ws(';',
            format('COMMENT ON COLUMN %s.%I IS ', attrelid::regclass, attname) || quote_literal(col_description(attrelid, attnum)),
            alter_column || 'STATISTICS ' || nullif(attstattarget, -1),
            -- Newer minor releases maintain pg_attver themselves, and older ones reject it.
            alter_column || '(' || (SELECT string_agg(o, ', ') FROM unnest(attoptions) o WHERE NOT starts_with(o, 'pg_attver=')) || ')',
            alter_column || 'COMPRESSION ' || CASE attcompression WHEN 'p' THEN 'pglz' WHEN 'l' THEN 'lz4' END,
            alter_column || 'STORAGE ' || CASE nullif(attstorage, typstorage)
                WHEN 'p' THEN 'PLAIN' WHEN 'e' THEN 'EXTERNAL' WHEN 'm' THEN 'MAIN' WHEN 'x' THEN 'EXTENDED' END,
            (SELECT string_agg(format('ALTER TABLE %s ALTER %I OPTIONS (%I %L)', attrelid::regclass, attname, option_name, option_value), ';')
                FROM pg_options_to_table(attfdwoptions))), '')) v
WHERE (attrelid, attnum) = (objid, objsubid)

-- A table, an index or a sequence.
UNION ALL SELECT v.*
FROM pg_class c
    LEFT JOIN pg_index i ON indexrelid = c.oid
    LEFT JOIN pg_sequence ON seqrelid = c.oid
    LEFT JOIN pg_inherits ON inhrelid = c.oid AND relispartition,
    concat(c.oid::regclass) name,
    LATERAL (SELECT pg_sequence_last_value(seqrelid)::numeric + seqincrement) s (following),
    LATERAL (VALUES
        ('partitioned', relkind = 'I', '', ''),
        -- The arguments of alignPartition, and the OID of the partition's table.
        ('partition', relispartition AND relkind IN ('r', 'p'), format('%L, %L', name, inhparent::regclass), inhparent::text),
        -- The arguments of attachWithRows.
        ('bounds', relispartition AND relkind IN ('r', 'p'),
            format('%L, %L, %L', name, inhparent::regclass,
                CASE WHEN relkind IN ('r', 'p') THEN pg_get_partition_constraintdef(c.oid) END), ''),
        -- A table's successor gets its row security, and its replica identity unless it has chosen one.
        ('row security', relrowsecurity,
            concat('ALTER TABLE ', name, ' ENABLE ROW LEVEL SECURITY', CASE WHEN relforcerowsecurity THEN ', FORCE ROW LEVEL SECURITY' END),
            format('(SELECT relrowsecurity AND relforcerowsecurity >= %L FROM pg_class WHERE oid = to_regclass(%L))', relforcerowsecurity, name)),
        ('the replica identity', relreplident = 'f',
            format('ALTER TABLE %s REPLICA IDENTITY FULL', name),
            format('(SELECT relreplident <> ''d'' FROM pg_class WHERE oid = to_regclass(%L))', name)),
        -- A sequence's successor gets its value, if it counts alike and is behind. ALTER makes setval transactional.
        ('the value', NOT seqcycle AND following BETWEEN seqmin AND seqmax,
            format('ALTER SEQUENCE %1$s NO CYCLE; SELECT setval(%1$L, %2$s) FROM %1$s WHERE (%2$s - last_value::numeric) * %3$s >= 0',
                name, following - seqincrement, seqincrement),
            format('NOT EXISTS (SELECT FROM pg_sequence
                WHERE seqrelid = to_regclass(%L) AND NOT seqcycle AND seqincrement = %s AND %3$s BETWEEN seqmin AND seqmax
                    AND (%3$s - coalesce(pg_sequence_last_value(seqrelid)::numeric + seqincrement, seqstart)) * seqincrement > 0)',
                name, seqincrement, following)),
        -- A newer index that differs only in its name is a successor.
        ('equivalent', relkind IN ('i', 'I'), '',
            format('EXISTS (SELECT FROM pg_index WHERE indrelid = to_regclass(%L) AND indexrelid <> ALL (%L)
                    AND indisvalid AND indisunique = %L AND substring(pg_get_indexdef(indexrelid), '' USING .*'') = %L)',
                indrelid::regclass, ARRAY(SELECT indexrelid FROM pg_index WHERE indrelid = i.indrelid),
                indisunique, substring(pg_get_indexdef(indexrelid), ' USING .*')))) v
WHERE (c.tableoid, c.oid, 0) = (classid, objid, objsubid)

-- What a partition had in common with its table: the arguments of followTable, and the OID of that table.
UNION ALL SELECT 'inherited', true,
    format('%L, %L, %L, %L, %L', inhrelid::regclass, inhparent::regclass, shared.defaults, shared.required,
        ARRAY(SELECT conname FROM pg_constraint WHERE conrelid = inhrelid AND contype = 'c' AND coninhcount > 0 ORDER BY 1)),
    inhparent::text
FROM pg_class c
    JOIN pg_inherits ON inhrelid = c.oid,
    LATERAL (SELECT
            array_agg(own.attname ORDER BY own.attnum)
                FILTER (WHERE pg_get_expr(own_default.adbin, inhrelid) IS NOT DISTINCT FROM pg_get_expr(its_default.adbin, inhparent)),
            array_agg(own.attname ORDER BY own.attnum) FILTER (WHERE its.attnotnull)
        FROM pg_attribute own
            JOIN pg_attribute its ON (its.attrelid, its.attname) = (inhparent, own.attname)
            LEFT JOIN pg_attrdef own_default ON (own_default.adrelid, own_default.adnum) = (own.attrelid, own.attnum)
            LEFT JOIN pg_attrdef its_default ON (its_default.adrelid, its_default.adnum) = (its.attrelid, its.attnum)
        WHERE own.attrelid = inhrelid AND own.attnum > 0 AND NOT own.attisdropped) shared (defaults, required)
WHERE (c.tableoid, c.oid, 0) = (classid, objid, objsubid) AND relispartition AND relkind IN ('r', 'p')

-- A constraint.
UNION ALL SELECT v.*
FROM pg_constraint c,
    LATERAL (SELECT bool_or(relkind = 'p') FROM pg_class WHERE oid IN (conrelid, confrelid)) p (partitioned),
    LATERAL (VALUES
        ('partitioned', partitioned, '', ''),
        ('validate', contype = 'f' AND convalidated AND NOT partitioned,
            format('ALTER TABLE %s VALIDATE CONSTRAINT %I', conrelid::regclass, conname), ''),
        -- A newer one that differs only in its name is a successor, and so is any primary key.
        ('equivalent', conrelid <> 0, '',
            format('EXISTS (SELECT FROM pg_constraint WHERE conrelid = to_regclass(%L) AND oid <> ALL (%L)
                    AND contype = %L AND (contype = ''p'' OR pg_get_constraintdef(oid) = %L))',
                conrelid::regclass, ARRAY(SELECT oid FROM pg_constraint WHERE conrelid = c.conrelid),
                contype, pg_get_constraintdef(c.oid)))) v
WHERE (c.tableoid, c.oid) = (classid, objid)

-- An index, or its constraint, that was the replica identity. An equal index takes that role, unless another has it.
UNION ALL SELECT 'the replica identity', indisreplident,
    format('DO %L', format('BEGIN EXECUTE concat(%L, (%s LIMIT 1)); END',
        format('ALTER TABLE %s REPLICA IDENTITY USING INDEX ', indrelid::regclass), candidates)),
    format('NOT EXISTS (%s)', candidates)
FROM pg_index,
    format('SELECT quote_ident(i.relname) FROM pg_index JOIN pg_class i ON i.oid = indexrelid JOIN pg_class t ON t.oid = indrelid
        WHERE t.oid = to_regclass(%L) AND t.relreplident IN (''d'', ''i'')
            AND indisunique AND substring(pg_get_indexdef(indexrelid), '' USING .*'') = %L
            AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = t.oid AND indisreplident)',
        indrelid::regclass, substring(pg_get_indexdef(indexrelid), ' USING .*')) candidates
WHERE indexrelid = CASE classid WHEN 'pg_class'::regclass THEN objid
    ELSE (SELECT conindid FROM pg_constraint WHERE (tableoid, oid) = (classid, objid) AND contype <> 'f') END

-- What the object depends on.
UNION ALL SELECT v.*
FROM pg_depend d
    LEFT JOIN pg_attribute ON (attrelid, attnum) = (refobjid, refobjsubid),
    LATERAL (VALUES
        -- The OID of the partitioned table's index or constraint.
        ('parent', deptype = 'P', refobjid::text, ''),
        -- A column needs neither its identity nor its default if it has either of them again.
        (CASE d.classid WHEN refclassid THEN 'identity' ELSE 'equivalent' END,
            attnum > 0 AND (deptype = 'i' OR (deptype = 'a' AND d.classid = 'pg_attrdef'::regclass)), '',
            format('(SELECT atthasdef OR attidentity <> '''' FROM pg_attribute WHERE attrelid = to_regclass(%L) AND attname = %L)',
                attrelid::regclass, attname))) v
WHERE (d.classid, d.objid, d.objsubid, 0) = (o.classid, o.objid, 0, o.objsubid)

-- The class and OID of each object that needs a column. A view stands for its rule.
UNION ALL SELECT 'user', true, CASE WHEN ev_class IS NULL THEN d.classid ELSE refclassid END::text, coalesce(ev_class, d.objid)::text
FROM pg_depend d
    LEFT JOIN pg_rewrite w ON (w.tableoid, w.oid, rulename) = (d.classid, d.objid, '_RETURN')
WHERE (refclassid, refobjid, refobjsubid) = (o.classid, o.objid, o.objsubid) AND refobjsubid > 0

-- The place of an operator or a function in an operator family.
UNION ALL SELECT 'member', true,
    format('ALTER OPERATOR FAMILY %s ADD OPERATOR %s %s%s',
        (pg_identify_object('pg_opfamily'::regclass, amopfamily, 0)).identity, amopstrategy, amopopr::regoperator,
        (SELECT format(' FOR ORDER BY %s.%I', opfnamespace::regnamespace, opfname) FROM pg_opfamily WHERE oid = amopsortfamily)), ''
FROM pg_amop WHERE (tableoid, oid) = (classid, objid)
UNION ALL SELECT 'member', true,
    format('ALTER OPERATOR FAMILY %s ADD FUNCTION %s (%s, %s) %s',
        (pg_identify_object('pg_opfamily'::regclass, amprocfamily, 0)).identity,
        amprocnum, amproclefttype::regtype, amprocrighttype::regtype, amproc::regprocedure), ''
FROM pg_amproc WHERE (tableoid, oid) = (classid, objid)
