-- Follows an attempt that failed with the error of the variables message and detail, and was rolled back; see
-- attempt.go. It records which object was busy, or 0 if that is not known, and waits for the row that was locked.
    failures oid[] := current_setting('everpage.failures');
    deadline timestamptz := clock_timestamp() + current_setting('lock_timeout')::interval;
    rel oid := coalesce(substring(detail, '^Object ([0-9]+) is busy'), '0');
    root regclass := coalesce(pg_partition_root(rel), rel::regclass);
    busy_row text[] := regexp_match(detail, 'at ([(][0-9,]+[)]) (FOR (?:UPDATE|NO KEY UPDATE|SHARE|KEY SHARE))$');
    -- The row's holder may ask for a lock on the whole table. It must get that before it checks for a deadlock.
    slice text := greatest(1, 1000 * extract(epoch FROM least(current_setting('deadlock_timeout')::interval / 2, deadline - clock_timestamp())))::int;
BEGIN
    IF cardinality(failures) >= 12 THEN
        RAISE 'could not get the locks: %', message USING HINT = {hint};
    END IF;
    PERFORM set_config('everpage.failures', (failures || root::oid)::text, true);
    PERFORM pg_sleep(random() * 0.005 * cardinality(failures) ^ 2);
    WHILE busy_row IS NOT NULL LOOP
        BEGIN
            PERFORM set_config('lock_timeout', slice, true);
            {database settings}
            EXECUTE pg_catalog.format('SELECT FROM %s WHERE tableoid OPERATOR(pg_catalog.=) $1 AND ctid OPERATOR(pg_catalog.=) $2 %s', root, busy_row[2])
            USING rel, busy_row[1]::pg_catalog.tid;
            RAISE no_data_found; -- releases the row
        EXCEPTION
            WHEN no_data_found OR serialization_failure THEN EXIT;
            WHEN lock_not_available OR deadlock_detected THEN NULL;
        END;
        IF clock_timestamp() >= deadline THEN
            RAISE 'could not lock a row of % within lock_timeout', root USING HINT = {hint};
        END IF;
    END LOOP;
END
