-- Finds the items that are absent or incomplete. For each, complete is NULL if the catalogs have no row of its name.
SELECT label, whole_label, complete IS NULL AS absent,
    CASE WHEN complete IS NULL THEN '' WHEN kind = 'column' THEN 'NOT NULL of ' ELSE 'the validity of ' END || label AS lack
FROM (VALUES {items}) item (label, whole_label, kind, schema, whole, name, not_null)
    LEFT JOIN pg_namespace n ON nspname = item.schema::name
    LEFT JOIN pg_class t ON t.relnamespace = n.oid AND t.relname = item.whole::name,
    LATERAL (SELECT CASE kind
        WHEN 'table' THEN (SELECT true WHERE t.oid IS NOT NULL)
        WHEN 'column' THEN (SELECT attnotnull OR NOT not_null FROM pg_attribute WHERE attrelid = t.oid AND attname = item.name::name)
        -- An index that is attached partition by partition stays invalid if one of those is a foreign table.
        WHEN 'index' THEN (
            SELECT indisvalid OR EXISTS (SELECT FROM pg_partition_tree(t.oid) JOIN pg_foreign_table ON ftrelid = relid)
            FROM pg_index JOIN pg_class i ON i.oid = indexrelid WHERE indrelid = t.oid AND i.relname = item.name::name)
        WHEN 'constraint' THEN (
            SELECT NOT EXISTS (SELECT FROM pg_index WHERE indexrelid = conindid AND contype <> 'f' AND NOT indisvalid)
            FROM pg_constraint WHERE conrelid = t.oid AND conname = item.name::name)
        WHEN 'domain constraint' THEN (
            SELECT true FROM pg_type d JOIN pg_constraint ON contypid = d.oid
            WHERE typnamespace = n.oid AND typname = item.whole::name AND conname = item.name::name)
        WHEN 'trigger' THEN (SELECT true FROM pg_trigger WHERE tgrelid = t.oid AND tgname = item.name::name)
        WHEN 'policy' THEN (SELECT true FROM pg_policy WHERE polrelid = t.oid AND polname = item.name::name)
    END OFFSET 0) lookup (complete)
WHERE complete IS NOT TRUE
