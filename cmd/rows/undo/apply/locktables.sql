-- Locks the tables of the arrays names, recursing and levels; see lock.go. A round waits for the relation that was busy
-- last, and for no other one. Only after many rounds does it also wait, briefly, for those that were busy before.
    modes text[] := '{ACCESS SHARE,ROW SHARE,ROW EXCLUSIVE,SHARE UPDATE EXCLUSIVE,SHARE ROW EXCLUSIVE,EXCLUSIVE,ACCESS EXCLUSIVE}';
    failures oid[] := current_setting('everpage.failures');
    deadline timestamptz := clock_timestamp() + current_setting('lock_timeout')::interval;
    busy oid[] := '{}';
    exclusive oid[];
    l record;
BEGIN
    LOOP
        exclusive := '{}';
        BEGIN
            FOR l IN WITH listed AS (SELECT to_regclass(name)::oid AS id, * FROM unnest(names, recursing, levels) u (name, recurses, level)),
                wanted AS (
                    SELECT id, recurses, level FROM listed
                    -- Row locks have not succeeded.
                    UNION ALL SELECT id, recurses, 6 FROM listed WHERE (level = 3 AND 0::oid = ANY (failures)) OR (level IN (2, 3) AND (
                        cardinality(failures) >= 6 OR cardinality(array_positions(failures, coalesce(pg_partition_root(id)::oid, id))) >= 3))
                    -- A sequence or constraint could not be altered.
                    UNION ALL SELECT seqrelid, false, 7 FROM pg_sequence WHERE seqrelid = ANY (failures)
                    UNION ALL SELECT conrelid, true, 7 FROM pg_constraint WHERE oid = ANY (failures)
                    -- A partition is attached.
                    UNION ALL SELECT partdefid, true, 7 FROM listed JOIN pg_partitioned_table ON partrelid = id WHERE level = 4)
                SELECT id, id::regclass AS name, relkind IN ('r', 'p') AS lockable, relowner::regrole AS owner, max(level) AS level,
                    CASE WHEN NOT bool_or(recurses) THEN 'ONLY' END AS scope, bool_or(level = 3) AS written
                FROM wanted JOIN pg_class ON oid = id
                WHERE relkind <> 'c' -- a composite type has no rows, and ALTER TABLE rejects it
                GROUP BY id, relkind, relowner ORDER BY array_position(busy, id), id
            LOOP
                -- LOCK TABLE needs more rights than a foreign key does. The statement that needs the lock then takes it.
                CONTINUE WHEN NOT l.written AND NOT CASE WHEN NOT l.lockable THEN pg_has_role(l.owner, 'USAGE')
                    WHEN l.level = 1 THEN has_table_privilege(l.id, 'SELECT') ELSE has_table_privilege(l.id, 'UPDATE, DELETE, TRUNCATE') END;
                IF l.id = busy[1] THEN
                    PERFORM set_config('lock_timeout', greatest(1, extract(epoch FROM deadline - clock_timestamp()) * 1000)::int::text, true);
                ELSE
                    SET LOCAL lock_timeout = 1;
                END IF;
                IF NOT l.lockable THEN -- LOCK TABLE rejects it, or would lock the tables of a view
                    PERFORM set_config('lock_timeout', {harmless wait}, true) WHERE cardinality(busy) > 20 AND l.id <> busy[1];
                    EXECUTE format('ALTER TABLE %s OWNER TO %s', l.name, l.owner);
                    CONTINUE;
                END IF;
                IF l.id = busy[1] THEN
                    EXECUTE format('LOCK TABLE ONLY %s IN %s MODE', l.name, modes[l.level]);
                END IF;
                IF cardinality(busy) > 20 AND l.id = ANY (busy) THEN
                    PERFORM set_config('lock_timeout', {harmless wait}, true);
                    EXECUTE format('LOCK TABLE %s %s IN %s MODE', l.scope, l.name, modes[l.level]);
                ELSE
                    EXECUTE format('LOCK TABLE %s %s IN %s MODE NOWAIT', l.scope, l.name, modes[l.level]);
                END IF;
                IF l.level >= 6 THEN
                    exclusive := exclusive || l.id;
                END IF;
            END LOOP;
            EXIT;
        EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
            busy := l.id || busy;
        END;
        IF clock_timestamp() >= deadline THEN
            RAISE 'could not lock % within lock_timeout', l.name USING HINT = {hint};
        END IF;
        PERFORM pg_sleep(random() * 0.02);
    END LOOP;
    PERFORM set_config('everpage.exclusive', exclusive::text, true);
    -- PostgreSQL's own locks, such as the one for extending a file, count against this timeout too.
    PERFORM set_config('lock_timeout', CASE WHEN cardinality(failures) > 6 THEN {harmless wait} ELSE '5' END, true);
    PERFORM set_config(name, greatest(2000, least(20000, nullif(reset_val::int, 0)))::text, true)
    FROM pg_settings WHERE name = 'idle_in_transaction_session_timeout';
    SET LOCAL tcp_user_timeout = '20s';
END
