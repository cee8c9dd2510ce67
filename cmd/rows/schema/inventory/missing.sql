-- Finds the items that are absent or incomplete. actual has the facts of the catalog row with an item's name, and is NULL
-- if there is none. The result has a row for each absent item, and for each fact that another item lacks.
SELECT label, whole_label, extension, actual IS NULL AS absent, lack
FROM (VALUES {items}) item (label, whole_label, kind, schema, whole, name, extension, facts, parents)
    LEFT JOIN pg_namespace n ON nspname = item.schema::name
    LEFT JOIN pg_class t ON t.relnamespace = n.oid AND t.relname = item.whole::name,
    LATERAL (SELECT CASE kind
        -- A table must inherit from those of its parents that exist.
        WHEN 'table' THEN (
            SELECT ARRAY[{table facts}, 'the parent=' || (NOT EXISTS (
                SELECT FROM unnest(parents) parent WHERE to_regclass(parent) IS NOT NULL
                    AND NOT EXISTS (SELECT FROM pg_inherits WHERE inhrelid = t.oid AND inhparent = to_regclass(parent))))::int]
            WHERE t.oid IS NOT NULL)
        WHEN 'column' THEN (
            SELECT ARRAY[{column facts}, 'the default=' || atthasdef::int]
            FROM pg_attribute WHERE attrelid = t.oid AND attname = item.name::name)
        -- An index that is attached partition by partition stays invalid if one of those is a foreign table.
        WHEN 'index' THEN (
            SELECT ARRAY[{index facts},
                'the validity=' || (indisvalid OR EXISTS (SELECT FROM pg_partition_tree(t.oid) JOIN pg_foreign_table ON ftrelid = relid))::int]
            FROM pg_index JOIN pg_class i ON i.oid = indexrelid WHERE indrelid = t.oid AND i.relname = item.name::name)
        WHEN 'constraint' THEN (
            SELECT ARRAY[{constraint facts},
                'the validity=' || (NOT EXISTS (SELECT FROM pg_index WHERE indexrelid = conindid AND contype <> 'f' AND NOT indisvalid))::int]
            FROM pg_constraint WHERE conrelid = t.oid AND conname = item.name::name)
        WHEN 'domain constraint' THEN (
            SELECT '{}'::text[] FROM pg_type d JOIN pg_constraint ON contypid = d.oid
            WHERE typnamespace = n.oid AND typname = item.whole::name AND conname = item.name::name)
        WHEN 'trigger' THEN (SELECT ARRAY[{trigger facts}] FROM pg_trigger WHERE tgrelid = t.oid AND tgname = item.name::name)
        WHEN 'policy' THEN (SELECT ARRAY[{policy facts}] FROM pg_policy WHERE polrelid = t.oid AND polname = item.name::name)
    END OFFSET 0) lookup (actual),
    LATERAL (
        SELECT label WHERE actual IS NULL
        UNION ALL SELECT split_part(fact, '=', 1) || ' of ' || label FROM unnest(facts) fact WHERE fact <> ALL (actual)) lacks (lack)
