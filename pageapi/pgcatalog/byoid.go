package pgcatalog

import (
	"context"

	"everpage/wal/pg"
)

// ByOid returns a relation of a database by its OID. ok is false if either does not exist.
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

// After returns the names at a later LSN, at which the given transaction commits. It reuses the databases, schemas and
// catalog files that n has read, so none of those may have changed in between. src replaces the source. The result and n
// share state, and must not be used concurrently.
func (n *Names) After(src Source, at pg.LSN, xid pg.TransactionID) *Names {
	later := &Names{src: src, at: at, cluster: n.cluster, databases: n.databases, open: map[pg.Oid]*namesOf{}}
	for db, d := range n.open {
		d.Known[xid] = at
		later.open[db] = &namesOf{d.as(src, at), d.database, d.schemas}
	}
	return later
}

// DatabaseNames returns every visible row of pg_database, including that of a database that is being dropped.
func DatabaseNames(ctx context.Context, src Source, at pg.LSN) (map[pg.Oid]string, error) {
	names := map[pg.Oid]string{}
	return names, scanShared(ctx, src, at, oidPgDatabase, databaseSize, func(_ pg.Major, t heapTuple) error {
		names[oidAt(t.data)] = nameAt(t.data[4:])
		return nil
	})
}
