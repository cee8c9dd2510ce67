package pgcatalog

import (
	"context"

	"everpage/wal/pg"
)

// ByOid names a relation of a database. ok is false if either does not exist.
func (n *Names) ByOid(ctx context.Context, db, rel pg.Oid) (named Named, ok bool, err error) {
	if n.databases[db] == "" {
		return named, false, nil
	}
	d, err := n.database(ctx, db)
	if err != nil {
		return named, false, err
	}
	row, ok, err := d.byOid(ctx, rel)
	if err != nil || !ok {
		return named, false, err
	}
	named, err = d.named(ctx, row)
	return named, err == nil, err
}

// DatabaseNames returns every visible row of pg_database, including that of a database that is being dropped.
func DatabaseNames(ctx context.Context, src Source, at pg.LSN) (map[pg.Oid]string, error) {
	names := map[pg.Oid]string{}
	return names, scanShared(ctx, src, at, oidPgDatabase, databaseSize, func(_ pg.Major, t heapTuple) error {
		names[oidAt(t.data)] = nameAt(t.data[4:])
		return nil
	})
}
