-- everpage_access describes who may read a relation. A role is a name as GRANT takes it.
CREATE OR REPLACE FUNCTION pg_temp.everpage_access(relation oid) RETURNS jsonb LANGUAGE sql STRICT SET timezone = 'UTC' AS $$
    SELECT jsonb_build_object('owner', relowner::regrole, 'secured', relrowsecurity, 'forced', relforcerowsecurity,
        'query', CASE relkind WHEN 'v' THEN pg_get_viewdef(oid) END,
        'options', ARRAY(SELECT option_name FROM pg_options_to_table(reloptions)
            WHERE CASE WHEN option_name IN ('security_barrier', 'security_invoker') THEN option_value::boolean END ORDER BY 1),
        'readers', ARRAY(SELECT DISTINCT jsonb_build_object('role', CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END, 'column', name)
            FROM (SELECT NULL, coalesce(relacl, acldefault('r', relowner))
                UNION ALL SELECT attname, attacl FROM pg_attribute WHERE attrelid = relation AND NOT attisdropped) a (name, acl), aclexplode(nullif(acl, '{}'))
            WHERE privilege_type = 'SELECT' ORDER BY 1),
        'policies', (SELECT coalesce(jsonb_object_agg(polname, jsonb_build_object('permissive', polpermissive, 'condition', pg_get_expr(polqual, polrelid),
                'roles', ARRAY(SELECT CASE r WHEN 0 THEN 'PUBLIC' ELSE r::regrole::text END FROM unnest(polroles) r ORDER BY 1))), '{}')
            FROM pg_policy WHERE polrelid = relation AND polcmd IN ('r', '*') AND polqual IS NOT NULL))
    FROM pg_class WHERE oid = relation
$$;

CREATE OR REPLACE FUNCTION pg_temp.everpage_acts_as(who oid, role text) RETURNS boolean LANGUAGE sql AS $$
    SELECT CASE role WHEN 'PUBLIC' THEN true ELSE coalesce(pg_has_role(who, to_regrole(role)::oid, 'USAGE'), false) END
$$;

-- everpage_reads tests whether a role has the privilege to read a column.
CREATE OR REPLACE FUNCTION pg_temp.everpage_reads(access jsonb, who oid, col text) RETURNS boolean LANGUAGE sql AS $$
    SELECT access IS NOT NULL AND (pg_has_role(who, 'pg_read_all_data', 'USAGE') OR EXISTS (SELECT FROM jsonb_array_elements(access -> 'readers') r
        WHERE coalesce(r ->> 'column', col) = col AND pg_temp.everpage_acts_as(who, r ->> 'role')))
$$;

-- everpage_conditions returns the permissive or restrictive conditions under which a role sees a row.
CREATE OR REPLACE FUNCTION pg_temp.everpage_conditions(access jsonb, who oid, permissive boolean) RETURNS text[] LANGUAGE sql AS $$
    SELECT CASE WHEN rolbypassrls OR access -> 'secured' = 'false' OR (access -> 'forced' = 'false' AND pg_temp.everpage_acts_as(who, access ->> 'owner'))
        THEN ARRAY(SELECT 'true' WHERE permissive)
        ELSE ARRAY(SELECT value ->> 'condition' FROM jsonb_each(access -> 'policies') WHERE (value -> 'permissive')::boolean = permissive
            AND EXISTS (SELECT FROM jsonb_array_elements_text(value -> 'roles') r WHERE pg_temp.everpage_acts_as(who, r))) END
    FROM pg_roles WHERE oid = who
$$;

-- everpage_within tests whether a role certainly sees no more of a column under one description than under an earlier one.
CREATE OR REPLACE FUNCTION pg_temp.everpage_within(access jsonb, earlier jsonb, who oid, col text) RETURNS boolean LANGUAGE sql AS $$
    SELECT pg_temp.everpage_reads(earlier, who, col) AND access -> 'query' = earlier -> 'query' AND access -> 'options' @> (earlier -> 'options')
        AND ('true' = ANY (allowed) OR pg_temp.everpage_conditions(access, who, true) <@ allowed)
        AND pg_temp.everpage_conditions(access, who, false) @> pg_temp.everpage_conditions(earlier, who, false)
    FROM pg_temp.everpage_conditions(earlier, who, true) allowed
$$;

-- everpage_gainers returns the roles that may read more of a relation than under both of its earlier descriptions. The
-- refilled columns get lost values back, which nobody could read just before the undo.
CREATE OR REPLACE FUNCTION pg_temp.everpage_gainers(relation oid, original jsonb, recent jsonb, refilled name[]) RETURNS oid[] LANGUAGE plpgsql AS $$
DECLARE
    access jsonb := pg_temp.everpage_access(relation);
    policy text;
BEGIN
    -- What the undo has restored equals the original, but may print differently after being parsed again.
    IF recent IS NULL THEN
        access := jsonb_set(access, '{query}', original -> 'query');
    END IF;
    FOR policy IN SELECT jsonb_object_keys(original -> 'policies') EXCEPT SELECT jsonb_object_keys(recent -> 'policies') LOOP
        access := jsonb_set(access, ARRAY['policies', policy, 'condition'], original -> 'policies' -> policy -> 'condition');
    END LOOP;
    IF access IS NULL OR access = original THEN
        RETURN NULL;
    END IF;
    RETURN (SELECT array_agg(r.oid ORDER BY rolname) FROM pg_roles r
        WHERE NOT rolsuper AND rolname !~ '^pg_' AND has_any_column_privilege(r.oid, relation, 'SELECT') AND pg_temp.everpage_conditions(access, r.oid, true) <> '{}'
            AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = relation AND attnum > 0 AND NOT attisdropped AND pg_temp.everpage_reads(access, r.oid, attname)
                AND NOT pg_temp.everpage_within(access, original, r.oid, attname)
                AND (attname = ANY (refilled) OR NOT pg_temp.everpage_within(access, recent, r.oid, attname)) OFFSET 0));
END $$;

-- everpage_withhold takes back the restored grants, and then the restored policies, by which a role gains access. It
-- fails if that is not enough.
CREATE OR REPLACE PROCEDURE pg_temp.everpage_withhold(relation regclass, original jsonb, recent jsonb, refilled name[]) LANGUAGE plpgsql AS $$
DECLARE
    gainers oid[] := pg_temp.everpage_gainers(relation, original, recent, refilled);
    opening record;
    gainer regrole;
BEGIN
    IF gainers IS NULL THEN
        RETURN;
    END IF;
    FOR opening IN
        SELECT 1, jsonb_build_array(r -> 'role') AS roles,
                format('grant of SELECT on %s%s to %s', 'column ' || quote_ident(r ->> 'column') || ' of ', pg_describe_object('pg_class'::regclass, relation, 0), r ->> 'role') AS label,
                format('REVOKE SELECT %s ON %s FROM %s CASCADE;%s', '(' || quote_ident(r ->> 'column') || ')', relation, r ->> 'role',
                    -- Revoking a table also revokes its columns.
                    (SELECT string_agg(format('GRANT SELECT (%I) ON %s TO %s', c ->> 'column', relation, c ->> 'role'), ';')
                        FROM jsonb_array_elements(recent -> 'readers') c WHERE c -> 'role' = r -> 'role' AND c -> 'column' <> 'null')) AS statement
            FROM (SELECT jsonb_array_elements(pg_temp.everpage_access(relation) -> 'readers') EXCEPT SELECT jsonb_array_elements(recent -> 'readers')) added (r)
        UNION ALL SELECT 2, value -> 'roles', format('policy %I of table %s', key, relation), format('DROP POLICY %I ON %s', key, relation)
            FROM jsonb_each(pg_temp.everpage_access(relation) -> 'policies') WHERE value -> 'permissive' = 'true' AND recent -> 'policies' -> key IS NULL
        ORDER BY 1, 3
    LOOP
        gainer := (SELECT who FROM unnest(gainers) who, jsonb_array_elements_text(opening.roles) r WHERE pg_temp.everpage_acts_as(who, r) LIMIT 1);
        CONTINUE WHEN gainer IS NULL;
        EXECUTE opening.statement;
        INSERT INTO pg_temp.everpage_failures VALUES (opening.label,
            format('role %s could read more than before the accident, because the row security or the definition of %s is not as it was', gainer, relation));
        gainers := pg_temp.everpage_gainers(relation, original, recent, refilled);
    END LOOP;
    IF gainers IS NOT NULL THEN
        RAISE 'these roles could read data in % that they could not read before the accident: %', relation, array_to_string(gainers::regrole[], ', ')
            USING HINT = 'Give the table its former owner, row security and policies, or revoke their SELECT on it. You can grant that again after the undo.';
    END IF;
END $$;
