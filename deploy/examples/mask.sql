-- An example for "everpage branch create staging --init mask.sql". See docs/branches.md.

-- Without this, an audit trigger would copy the old values to another table. It also turns off foreign key checks.
SET session_replication_role = replica;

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
