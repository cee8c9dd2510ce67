package pgcatalog

import (
	"context"
	"fmt"
	"maps"
	"strings"

	"everpage/wal/pg"
)

// Relation is a row of pg_class.
type Relation struct {
	Oid          pg.Oid
	Schema, Name string
	Kind         byte              // relkind
	Persistence  byte              // relpersistence
	Method       pg.Oid            // relam
	File         pg.RelFileLocator // Rel is 0 without storage
	Parent       pg.Oid            // the partitioned table of a partition, unless it is being detached
	Inherits     []pg.Oid          // the parents of a table that inherits without being a partition
	// Copied reports whether File was filled as a transient table (make_new_heap), as by VACUUM FULL and unlike by TRUNCATE.
	// It is reliable only at the commit that gave the relation its file: the evidence is a dead row of pg_class.
	Copied bool
}

// Databases returns the names of all databases, unquoted.
func (n *Names) Databases() map[pg.Oid]string { return maps.Clone(n.databases) }

// Relations returns all relations of a database, including the shared catalogs, by OID.
func (n *Names) Relations(ctx context.Context, db pg.Oid) (map[pg.Oid]*Relation, error) {
	d, err := n.database(ctx, db)
	if err != nil {
		return nil, err
	}
	all, dead, partitions := map[pg.Oid]*Relation{}, map[pg.Oid]bool{}, map[pg.Oid]bool{}
	err = d.scan(ctx, d.mapped(oidPgClass), d.classSize(), func(t heapTuple) {
		r := d.classOf(t)
		if !t.visible {
			dead[r.oid] = true
			return
		}
		partitions[r.oid] = r.partition
		all[r.oid] = &Relation{Oid: r.oid, Schema: d.schemas[r.namespace], Name: r.name, Kind: r.kind,
			Persistence: t.data[114+d.relAllFrozen()], Method: r.method, File: r.file(db)}
	})
	if err != nil {
		return nil, fmt.Errorf("could not read pg_class of database %s: %w", quoted(d.database), err)
	}
	for _, r := range all {
		r.Copied = dead[r.File.Rel] && all[r.File.Rel] == nil
	}
	inherits := all[oidPgInherits]
	if inherits == nil {
		return nil, fmt.Errorf("pg_class of database %s has no row for pg_inherits", quoted(d.database))
	}
	const detachPending = 12 // the offset of inhdetachpending
	return all, d.scan(ctx, inherits.File, detachPending+1, func(t heapTuple) {
		switch child, parent := all[oidAt(t.data)], oidAt(t.data[4:]); {
		case !t.visible || child == nil || t.data[detachPending] != 0:
		case partitions[child.Oid]:
			child.Parent = parent
		default:
			child.Inherits = append(child.Inherits, parent)
		}
	})
}

// FileVersions calls fn for each row version in a database's pg_class, visible or not, with the transaction that wrote it.
// Just before a commit, those include all files that the transaction gave to a relation, even if it then dropped that.
func (n *Names) FileVersions(ctx context.Context, db pg.Oid, fn func(relation pg.Oid, file pg.RelFileLocator, xmin pg.TransactionID)) error {
	d, err := n.database(ctx, db)
	if err != nil {
		return err
	}
	return d.scan(ctx, d.mapped(oidPgClass), d.classSize(), func(t heapTuple) {
		r := d.classOf(t)
		fn(r.oid, r.file(db), t.Xmin())
	})
}

// serverEncodings are the names of the values of pg_database.encoding (pg_enc).
var serverEncodings = strings.Fields(`SQL_ASCII EUC_JP EUC_CN EUC_KR EUC_TW EUC_JIS_2004 UTF8 MULE_INTERNAL
	LATIN1 LATIN2 LATIN3 LATIN4 LATIN5 LATIN6 LATIN7 LATIN8 LATIN9 LATIN10 WIN1256 WIN1258 WIN866 WIN874 KOI8R WIN1251 WIN1252
	ISO_8859_5 ISO_8859_6 ISO_8859_7 ISO_8859_8 WIN1250 WIN1253 WIN1254 WIN1255 WIN1257 KOI8U`)

// Encodings returns the name of each database's encoding.
func (n *Names) Encodings(ctx context.Context) (map[pg.Oid]string, error) {
	const offset = 72 // after oid, datname and datdba
	k, err := openShared(n.src, n.at, n.cluster)
	if err != nil {
		return nil, err
	}
	encodings := map[pg.Oid]string{}
	return encodings, k.scan(ctx, k.mapped(oidPgDatabase), offset+4, func(t heapTuple) {
		if e := oidAt(t.data[offset:]); t.visible && int(e) < len(serverEncodings) {
			encodings[oidAt(t.data)] = serverEncodings[e]
		}
	})
}
