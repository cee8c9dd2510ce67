// Package pgcatalog reads PostgreSQL's system catalogs from their pages at any LSN, without a server. It sees them as a
// session would that starts at the LSN: a transaction that has not committed there counts as aborted.
//
// Names maps relation names to files and back, Find searches all of history for a name, and Reader reads any column of
// any catalog. datadir.CatalogSource and datadir.CatalogHistory turn the page API's readers into sources.
package pgcatalog

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// Pages reads relations and SLRUs.
type Pages = mvcc.Pages

// Source provides the pages of the catalogs and the relation maps that locate them.
type Source interface {
	Pages
	// Cluster returns the databases and relation maps at an LSN.
	Cluster(ctx context.Context, at pg.LSN) (*Cluster, error)
}

// Cluster locates the catalogs of a database cluster at one LSN.
type Cluster struct {
	Major     pg.Major
	Databases []Directory // those that have a PG_VERSION
	RelMaps   []RelMap
}

// Directory is a database's directory in its default tablespace.
type Directory struct{ Spc, DB pg.Oid }

// RelMap is one pg_filenode.map. The shared one has Spc pg.GlobalTablespace and DB 0.
type RelMap struct {
	Spc, DB pg.Oid
	Data    []byte
}

func (c *Cluster) hasDatabase(db pg.Oid) bool {
	return slices.ContainsFunc(c.Databases, func(d Directory) bool { return d.DB == db })
}

// sharedMap returns nil if the cluster has no map of the shared catalogs.
func (c *Cluster) sharedMap() (map[pg.Oid]pg.Oid, error) {
	for _, m := range c.RelMaps {
		if m.Spc == pg.GlobalTablespace {
			return parseRelMap(m.Data)
		}
	}
	return nil, nil
}

// SubscriptionFile returns the file of pg_subscription.
func (c *Cluster) SubscriptionFile() (pg.RelFileLocator, error) {
	shared, err := c.sharedMap()
	return pg.RelFileLocator{Spc: pg.GlobalTablespace, Rel: cmp.Or(shared[oidPgSubscription], oidPgSubscription)}, err
}

// OIDs of the catalogs that are read by position, and of their indexes.
const (
	oidPgAttribute    pg.Oid = 1249
	oidPgClass        pg.Oid = 1259
	oidPgAuthid       pg.Oid = 1260
	oidPgDatabase     pg.Oid = 1262
	oidPgIndex        pg.Oid = 2610
	oidPgInherits     pg.Oid = 2611
	oidPgNamespace    pg.Oid = 2615
	oidPgOpclass      pg.Oid = 2616
	oidPgExtension    pg.Oid = 3079
	oidPgSubscription pg.Oid = 6100

	oidClassByOid       pg.Oid = 2662
	oidClassByName      pg.Oid = 2663
	oidClassByFile      pg.Oid = 3455
	oidIndexByOid       pg.Oid = 2679
	oidInheritsByMember pg.Oid = 2680
)

// catalog is the catalogs of one database, or the shared ones, at one LSN.
type catalog struct {
	*mvcc.Snapshot
	db     Directory
	maps   map[pg.Oid]pg.Oid // file numbers of the mapped catalogs in db
	shared map[pg.Oid]pg.Oid // and of the shared ones

	// located caches the files of catalogs that are not mapped. Only Names sets it and Snapshot.Known, which
	// Names.After shares between LSNs.
	located map[pg.Oid]pg.RelFileLocator
}

// openCatalog opens the catalogs of a database.
func openCatalog(src Pages, at pg.LSN, c *Cluster, db pg.Oid) (*catalog, error) {
	shared, err := c.sharedMap()
	if err != nil {
		return nil, err
	}
	for _, m := range c.RelMaps {
		if d := (Directory{m.Spc, m.DB}); d.DB == db && slices.Contains(c.Databases, d) {
			maps, err := parseRelMap(m.Data)
			return &catalog{Snapshot: &mvcc.Snapshot{Pages: src, LSN: at, Major: c.Major}, db: d, maps: maps, shared: shared}, err
		}
	}
	return nil, fmt.Errorf("database %d has no relation map", db)
}

// openShared opens the catalogs that all databases share.
func openShared(src Pages, at pg.LSN, c *Cluster) (*catalog, error) {
	shared, err := c.sharedMap()
	if shared == nil {
		return nil, cmp.Or(err, errors.New("the shared catalogs have no relation map"))
	}
	global := Directory{Spc: pg.GlobalTablespace}
	return &catalog{Snapshot: &mvcc.Snapshot{Pages: src, LSN: at, Major: c.Major}, db: global, maps: shared, shared: shared}, nil
}

// as returns the catalog at another LSN, at which pg_filenode.map must be the same.
func (k *catalog) as(src Pages, at pg.LSN) *catalog {
	then := *k
	then.Snapshot = &mvcc.Snapshot{Pages: src, LSN: at, Major: k.Major, Known: k.Known}
	return &then
}

// mapped returns the file of a catalog that pg_filenode.map names.
func (k *catalog) mapped(oid pg.Oid) pg.RelFileLocator {
	return pg.RelFileLocator{Spc: k.db.Spc, DB: k.db.DB, Rel: k.maps[oid]}
}

// parseRelMap reads pg_filenode.map, which maps the OIDs of catalogs to file numbers (RelMapFile, relmapper.c).
func parseRelMap(b []byte) (map[pg.Oid]pg.Oid, error) {
	const magic, maxMappings = 0x592717, 64
	le := binary.LittleEndian
	if len(b) < 8 || le.Uint32(b) != magic {
		return nil, errors.New("pg_filenode.map is damaged: invalid magic number")
	}
	n := le.Uint32(b[4:])
	if n > maxMappings || len(b) < 8+8*int(n) {
		return nil, fmt.Errorf("pg_filenode.map is damaged: %d mappings in %d bytes", n, len(b))
	}
	m := map[pg.Oid]pg.Oid{}
	for i := range int(n) {
		m[le.Uint32(b[8+8*i:])] = le.Uint32(b[12+8*i:])
	}
	return m, nil
}
