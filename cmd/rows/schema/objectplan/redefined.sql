-- everpage_definition returns the statements that give an existing object the definition that it has here, or NULL.
CREATE OR REPLACE FUNCTION pg_temp.everpage_definition(type text, names text[], arguments text[]) RETURNS text LANGUAGE plpgsql {settings} AS $$
DECLARE
    id oid;
BEGIN
    IF pg_temp.everpage_exists(type, names, arguments) IS NOT TRUE THEN
        RETURN NULL;
    END IF;
    id := (pg_get_object_address(type, names, arguments)).objid;
    CASE type
    WHEN 'function', 'procedure' THEN
        RETURN pg_get_functiondef(id);
    WHEN 'view' THEN
        RETURN (SELECT format('CREATE OR REPLACE VIEW %s %s AS %s', id::regclass, 'WITH (' || array_to_string(reloptions, ', ') || ')', pg_get_viewdef(id))
            FROM pg_class WHERE oid = id);
    WHEN 'table' THEN
        RETURN (SELECT format('ALTER TABLE ONLY %s %s ROW LEVEL SECURITY, %s ROW LEVEL SECURITY', id::regclass,
                CASE WHEN relrowsecurity THEN 'ENABLE' ELSE 'DISABLE' END, CASE WHEN relforcerowsecurity THEN 'FORCE' ELSE 'NO FORCE' END)
            FROM pg_class WHERE oid = id);
    WHEN 'default value' THEN
        RETURN (SELECT format('ALTER TABLE ONLY %s ALTER %I SET DEFAULT %s', adrelid::regclass, attname, pg_get_expr(adbin, adrelid))
            FROM pg_attrdef JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE oid = id);
    WHEN 'policy' THEN
        RETURN (SELECT concat_ws(E';\n', 'DROP ' || object,
                concat('CREATE ', object, CASE WHEN NOT polpermissive THEN ' AS RESTRICTIVE' END,
                    ' FOR ' || CASE polcmd WHEN 'r' THEN 'SELECT' WHEN 'a' THEN 'INSERT' WHEN 'w' THEN 'UPDATE' WHEN 'd' THEN 'DELETE' END,
                    ' TO ' || array_to_string(nullif(polroles, '{0}')::regrole[], ', '),
                    ' USING (' || pg_get_expr(polqual, polrelid) || ')', ' WITH CHECK (' || pg_get_expr(polwithcheck, polrelid) || ')'),
                'COMMENT ON ' || object || ' IS ' || quote_literal(obj_description(id, 'pg_policy')))
            FROM pg_policy, format('POLICY %I ON %s', polname, polrelid::regclass) object WHERE oid = id);
    WHEN 'trigger' THEN
        RETURN (SELECT concat_ws(E';\n', 'DROP ' || object, pg_get_triggerdef(id),
                -- Each statement recurses, so a partition needs one only if it differs from its parent.
                (SELECT string_agg(format('ALTER TABLE %s %s TRIGGER %I', c.tgrelid::regclass,
                        CASE c.tgenabled WHEN 'D' THEN 'DISABLE' WHEN 'A' THEN 'ENABLE ALWAYS' WHEN 'R' THEN 'ENABLE REPLICA' ELSE 'ENABLE' END,
                        c.tgname), E';\n' ORDER BY level, c.tgrelid)
                    FROM (SELECT t.tgrelid, 0 UNION SELECT relid::oid, level FROM pg_partition_tree(t.tgrelid)) tree (relid, level)
                        JOIN pg_trigger c ON (c.tgrelid, c.tgname) = (relid, t.tgname) LEFT JOIN pg_trigger p ON p.oid = c.tgparentid
                    WHERE c.tgenabled <> coalesce(p.tgenabled, 'O')),
                'COMMENT ON ' || object || ' IS ' || quote_literal(obj_description(id, 'pg_trigger')))
            FROM pg_trigger t, format('TRIGGER %I ON %s', tgname, tgrelid::regclass) object WHERE t.oid = id);
    ELSE
        RETURN NULL;
    END CASE;
END $$;
