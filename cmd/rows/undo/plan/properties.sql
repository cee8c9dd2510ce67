-- The properties of database $1. Each has a kind, a label, the parts of a statement around the name of a database, and a
-- condition under which the current database has it. A setting also has its role, name and value.
WITH d AS (SELECT d.*, to_jsonb(d) AS j FROM pg_database d WHERE oid = $1::oid)
SELECT 'creation', '', 'CREATE DATABASE', concat_ws(' ',
    format('TEMPLATE template0 ENCODING %L LC_COLLATE %L LC_CTYPE %L', pg_encoding_to_char(encoding), datcollate, datctype),
    'LOCALE_PROVIDER ' || CASE j ->> 'datlocprovider' WHEN 'c' THEN 'libc'
        WHEN 'i' THEN 'icu ICU_LOCALE ' || quote_literal(coalesce(j ->> 'datlocale', j ->> 'daticulocale'))
        WHEN 'b' THEN 'builtin BUILTIN_LOCALE ' || quote_literal(j ->> 'datlocale') END,
    'ICU_RULES ' || quote_literal(j ->> 'daticurules'),
    (SELECT format('TABLESPACE %I', spcname) FROM pg_tablespace t WHERE t.oid = dattablespace)), '', '', '', ''
FROM d
UNION ALL SELECT 'attribute', '', head, tail, '', '', '', '' FROM d, LATERAL (VALUES
    ('ALTER DATABASE', 'OWNER TO ' || datdba::regrole),
    ('ALTER DATABASE', format('ALLOW_CONNECTIONS %s CONNECTION LIMIT %s IS_TEMPLATE %s', datallowconn::text, datconnlimit, datistemplate::text)),
    ('COMMENT ON DATABASE', format('IS %L', shobj_description(oid, 'pg_database'))),
    (CASE WHEN datacl IS NOT NULL THEN 'REVOKE ALL ON DATABASE' END, 'FROM PUBLIC, ' || datdba::regrole)) v (head, tail)
WHERE head IS NOT NULL
UNION ALL SELECT 'attribute', '', format('SECURITY LABEL FOR %I ON DATABASE', provider), format('IS %L', label), '', '', '', ''
FROM pg_shseclabel WHERE objoid = $1::oid AND classoid = 'pg_database'::regclass
UNION ALL SELECT 'closed', '', '', '', '', '', '', '' FROM d WHERE NOT datallowconn OR datconnlimit = 0
UNION ALL SELECT 'private', '', '', '', '', '', '', '' FROM d WHERE NOT has_database_privilege('public', oid, 'CONNECT')
UNION ALL SELECT CASE grantee WHEN 0 THEN 'attribute' ELSE 'grant' END, format('grant of %s on database %I to %s', privilege_type, datname, who),
    format('GRANT %s ON DATABASE', privilege_type), concat('TO ', who, option),
    format('has_database_privilege(to_regrole(%L), current_database(), %L)', who, concat(privilege_type, option)), '', '', ''
FROM d, aclexplode(nullif(datacl, '{}')), LATERAL (VALUES (
    CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END, CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END)) v (who, option)
UNION ALL SELECT 'setting', format('setting %s of %sdatabase %I', option_name, 'role ' || who || ' in ', datname),
    concat('ALTER ', 'ROLE ' || who || ' IN ', 'DATABASE'),
    -- The elements of these lists are stored as identifiers, and each needs its own literal.
    format('SET %I = %s', option_name, coalesce((SELECT string_agg(quote_literal(coalesce(replace(m[1], '""', '"'), m[2])), ', ')
        FROM regexp_matches(option_value, '"((?:[^"]|"")*)"|([^",\s]+)', 'g') m
        WHERE option_name IN ('search_path', 'temp_tablespaces', 'session_preload_libraries', 'local_preload_libraries')), quote_literal(option_value))),
    format('EXISTS (SELECT FROM pg_db_role_setting JOIN pg_database ON oid = setdatabase, pg_options_to_table(setconfig)
        WHERE datname = current_database() AND setrole = coalesce(to_regrole(%L)::oid, 0) AND option_name = %L)', who, option_name),
    who, lower(option_name), option_value
FROM d JOIN pg_db_role_setting ON setdatabase = oid, pg_options_to_table(setconfig), LATERAL (VALUES (nullif(setrole, 0)::regrole::text)) v (who)
