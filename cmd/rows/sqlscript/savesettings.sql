DECLARE
    names pg_catalog.text[] := @names;
    chosen pg_catalog.name := @role;
    client_path pg_catalog.text;
    path_source pg_catalog.text;
    s pg_catalog.record;
    r pg_catalog.record;
    server pg_catalog.text;
    value pg_catalog.text;
    own pg_catalog.text;
    meaning pg_catalog.text;
    own_meaning pg_catalog.text;
    problem pg_catalog.text;
    differing pg_catalog.name[] := '{}';
BEGIN
    SET LOCAL search_path TO DEFAULT;
    SELECT setting, source INTO client_path, path_source FROM pg_catalog.pg_settings WHERE name OPERATOR(pg_catalog.=) 'search_path';
    SET LOCAL search_path = pg_catalog;
    PERFORM set_config(name, NULL, true) FROM unnest(names) name WHERE name <> 'search_path';
    PERFORM set_config(concat(@doubt, kind), '', true) FROM unnest('{format,path}'::text[]) kind;
    IF chosen <> '' AND NOT EXISTS (SELECT FROM pg_roles WHERE rolname = chosen) THEN
        RAISE 'role "%" of --settings-of does not exist', chosen;
    END IF;

    FOR s IN SELECT lower(name COLLATE "C") AS name, setting, boot_val, source FROM pg_settings WHERE lower(name COLLATE "C") = ANY (names) LOOP
        IF s.name = 'search_path' THEN
            s.setting := client_path;
            s.source := path_source;
        END IF;

        -- The server's value applies to roles for which the catalog has none. It is NULL if this session cannot read it.
        server := NULL;
        IF s.source IN ('default', 'environment variable', 'configuration file', 'command line') THEN
            server := s.setting;
        ELSIF current_setting('is_superuser')::boolean THEN
            server := coalesce(
                substring(encode(pg_read_binary_file('postmaster.opts', 0, 65536, true), 'escape')
                    FROM concat('(?i).*"(?:-c|--)?', replace(s.name, '_', '[-_]'), '=([^"]*)"')),
                (SELECT setting FROM pg_file_settings WHERE lower(name COLLATE "C") = s.name AND error IS NULL ORDER BY seqno DESC LIMIT 1),
                s.boot_val);
        END IF;

        -- The first row is that of the chosen role. Without a choice, the other roles that can connect follow.
        problem := NULL;
        FOR r IN
            WITH stored (role, in_database, pending, value) AS (
                SELECT setrole, setdatabase <> 0, false, option_value FROM pg_db_role_setting, pg_options_to_table(setconfig)
                WHERE lower(option_name COLLATE "C") = s.name AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
                UNION ALL SELECT CASE p[1] WHEN '' THEN 0::oid ELSE to_regrole(p[1])::oid END, true, true, p[3]
                FROM (SELECT NULL::text[] @pending) v (p) WHERE p[2] = s.name
            )
            SELECT DISTINCT ON (1, 2, 3) is_chosen, found.value, CASE WHEN s.name = 'search_path' THEN n.nspname END AS own_schema, rolname
            FROM pg_roles o
                CROSS JOIN LATERAL (VALUES (rolname = coalesce(nullif(chosen, ''), session_user))) c (is_chosen)
                LEFT JOIN pg_namespace n ON nspname = rolname
                LEFT JOIN LATERAL (SELECT stored.value FROM stored WHERE role IN (0, o.oid) ORDER BY role DESC, in_database DESC, pending LIMIT 1) found ON true
            WHERE is_chosen OR (chosen = '' AND rolcanlogin AND has_database_privilege(o.oid, current_database(), 'CONNECT'))
            ORDER BY 1 DESC, 2, 3, 4
        LOOP
            value := coalesce(r.value, server);
            IF s.name = 'search_path' THEN
                meaning := ARRAY(
                    SELECT nspname FROM regexp_matches(value, '"((?:[^"]|"")*)"|([^",[:space:]]+)', 'g') WITH ORDINALITY e (m, n)
                        JOIN pg_namespace ON nspname = replace(coalesce(replace(m[1], '""', '"'), lower(m[2] COLLATE "C") COLLATE "default"), '$user', r.rolname)
                    ORDER BY n);
            ELSIF value IS NOT NULL THEN
                BEGIN
                    PERFORM set_config(s.name, coalesce(server, s.setting), true); -- a DateStyle may give only one of its parts
                    value := set_config(s.name, value, true);
                EXCEPTION WHEN invalid_parameter_value THEN
                    value := s.setting; -- a locale that this machine lacks
                END;
                meaning := regexp_replace(value, '^(Etc/)?(UTC|UCT|GMT|Universal|Zulu)$', 'UTC');
            END IF;
            IF value IS NULL THEN
                meaning := NULL;
            END IF;

            IF r.is_chosen THEN
                own := value;
                own_meaning := meaning;
            ELSIF meaning IS DISTINCT FROM own_meaning THEN
                differing := differing || ARRAY[session_user, r.rolname];
                problem := format('roles %I and %I may differ in %s (%s and %s); name the application''s role with --settings-of',
                    session_user, r.rolname, s.name, coalesce(own, 'the server''s'), coalesce(value, 'the server''s'));
            END IF;
        END LOOP;

        IF s.name = 'search_path' AND chosen = '' AND s.source = 'client' THEN
            own := s.setting;
        ELSIF s.name = 'search_path' AND chosen <> '' THEN
            own := regexp_replace(own, '"?[$]user"?', replace(quote_ident(chosen), chr(92), repeat(chr(92), 2)), 'g');
        END IF;
        IF own IS NULL THEN
            problem := format('this session has its own %s, which hides that of the server; %sconnect as a superuser',
                s.name, CASE s.source WHEN 'client' THEN 'unset PGTZ, PGDATESTYLE and PGOPTIONS, or ' END);
        END IF;

        PERFORM set_config(concat(@saved, s.name), coalesce(own, s.setting), true);
        IF problem IS NOT NULL THEN
            PERFORM set_config(concat(@doubt, CASE s.name WHEN 'search_path' THEN 'path' ELSE 'format' END), problem, true);
        END IF;
    END LOOP;
    PERFORM set_config(concat(@doubt, 'roles'), differing::text, true);
END
