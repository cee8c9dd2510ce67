-- An example for "everpage branch create staging --init mask.sql". See docs/reference/branches.md#masking.

-- Disable triggers and rules, which could copy the old values to an audit table or suppress a change. The triggers of
-- foreign keys stay enabled, so that a masked key cascades.
SET session_replication_role = origin;
CREATE TEMPORARY TABLE suspended AS
    SELECT tgrelid::regclass AS relation, 'TRIGGER' AS kind, tgname AS name, tgenabled AS mode FROM pg_trigger
    WHERE tgenabled IN ('O', 'A') AND tgconstraint NOT IN (SELECT oid FROM pg_constraint WHERE contype <> 't')
    UNION ALL
    SELECT ev_class, 'RULE', rulename, ev_enabled FROM pg_rewrite WHERE ev_enabled IN ('O', 'A');
DELETE FROM suspended USING pg_class WHERE oid = relation AND (relkind NOT IN ('r', 'p') OR relpersistence = 't');
DO $$
DECLARE
    s record;
BEGIN
    FOR s IN TABLE suspended LOOP
        EXECUTE format('ALTER TABLE ONLY %s DISABLE %s %I', s.relation, s.kind, s.name);
    END LOOP;
END $$;

-- Derive new values from the key, not from the old value: the hash of an email address can be guessed.
UPDATE customers SET
    name = 'Customer ' || id,
    email = 'customer' || id || '@example.com',
    phone = CASE WHEN phone IS NOT NULL THEN '+1 555 0100' END;

-- Remove what developers do not need.
TRUNCATE api_tokens;

-- A column that was added since this script was written may need masking. Fail until somebody has decided.
DO $$
DECLARE
    unknown text := (SELECT string_agg(attname, ', ') FROM pg_attribute
        WHERE attrelid = 'customers'::regclass AND attnum > 0 AND NOT attisdropped AND attname NOT IN ('id', 'name', 'email', 'phone'));
BEGIN
    IF unknown IS NOT NULL THEN
        RAISE 'the masking script does not know these columns of customers: %', unknown;
    END IF;
END $$;

-- Keep this last. It runs the deferred checks, and restores the triggers and rules.
SET CONSTRAINTS ALL IMMEDIATE;
DO $$
DECLARE
    s record;
BEGIN
    FOR s IN SELECT suspended.* FROM suspended JOIN pg_class ON oid = relation LOOP
        EXECUTE format('ALTER TABLE ONLY %s ENABLE %s %s %I', s.relation, CASE s.mode WHEN 'A' THEN 'ALWAYS' END, s.kind, s.name);
    END LOOP;
END $$;
DROP TABLE suspended;
