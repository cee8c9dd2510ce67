package rescue

import (
	"context"
	"slices"

	"everpage/cmd/internal/session"
)

// This file refuses tables whose rows an extension keeps elsewhere. A rescue reads a table with ONLY, and would silently
// miss those rows.

// ExternalRowsError says that a SELECT returns rows that a table does not store.
type ExternalRowsError struct{ Extension, Table string }

func (e *ExternalRowsError) Error() string { return "cannot rescue " + e.Table }

// checkStored fails if t or a table below it has other rows than those that are copied. TimescaleDB adds compressed rows
// only to a query without ONLY. Equal plans return equal rows, so the rows are counted only if the plans differ.
func (s *source) checkStored(ctx context.Context, t *table) error {
	// The query finds the logged tables at or below t that have no children, for which ONLY should make no difference.
	// Each row has such a leaf, its parent or else itself, and the extension to name in the error: the one that owns the
	// leaf's schema, or else all. A database with no extension other than plpgsql yields no rows.
	leaves, err := session.Query(ctx, s.conn, `WITH RECURSIVE family (oid) AS (SELECT $1::oid UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = oid)
		SELECT c.oid::regclass, coalesce((SELECT min(inhparent) FROM pg_inherits WHERE inhrelid = c.oid), c.oid)::regclass, extensions
		FROM family JOIN pg_class c USING (oid), LATERAL (SELECT coalesce(min(extname) FILTER (WHERE x.oid IN (
				SELECT refobjid FROM pg_depend WHERE (classid, objid, deptype) = ('pg_namespace'::regclass, relnamespace, 'e'))), string_agg(extname, ' or '))
			FROM pg_extension x WHERE extname <> 'plpgsql') x (extensions)
		WHERE extensions IS NOT NULL AND relkind = 'r' AND relpersistence = 'p' AND NOT EXISTS (SELECT FROM pg_inherits WHERE inhparent = c.oid)`, t.oid)
	if err != nil {
		return err
	}
	return s.underUserPath(ctx, func() error {
	next:
		for _, leaf := range leaves {
			for _, query := range []string{"EXPLAIN (COSTS OFF) SELECT FROM ", "SELECT pg_catalog.count(*) FROM "} {
				var results [2][]string
				for i, from := range []string{"ONLY " + leaf[0], leaf[0]} {
					if results[i], err = firstColumn(session.Query(ctx, s.conn, query+from)); err != nil {
						return err
					}
				}
				if slices.Equal(results[0], results[1]) {
					continue next
				}
			}
			return &ExternalRowsError{Extension: leaf[2], Table: session.Display(ctx, s.conn, leaf[1])}
		}
		return nil
	})
}
