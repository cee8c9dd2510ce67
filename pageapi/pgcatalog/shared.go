package pgcatalog

import (
	"context"
	"encoding/binary"
	"slices"

	"everpage/wal/heap"
	"everpage/wal/pg"
)

// scanShared calls fn for each visible row of a shared catalog, until it fails. A row must have least(major) bytes.
func scanShared(ctx context.Context, src Source, at pg.LSN, rel pg.Oid, least func(pg.Major) int, fn func(pg.Major, heapTuple) error) error {
	c, err := src.Cluster(ctx, at)
	if err != nil {
		return err
	}
	k, err := openShared(src, at, c)
	if err != nil {
		return err
	}
	return k.scanVisible(ctx, k.mapped(rel), least(k.Major), func(t heapTuple) error { return fn(k.Major, t) })
}

func always(n int) func(pg.Major) int { return func(pg.Major) int { return n } }

// HasSubscriptions reports whether pg_subscription has a row.
func HasSubscriptions(ctx context.Context, src Source, at pg.LSN) (found bool, err error) {
	err = scanShared(ctx, src, at, oidPgSubscription, always(0), func(pg.Major, heapTuple) error {
		found = true
		return nil
	})
	return found, err
}

// Role is a row of pg_authid.
type Role struct {
	Oid       pg.Oid
	Name      string
	Superuser bool
	CanLogin  bool
}

// Roles reads pg_authid.
func Roles(ctx context.Context, src Source, at pg.LSN) (roles []Role, err error) {
	err = scanShared(ctx, src, at, oidPgAuthid, always(80), func(_ pg.Major, t heapTuple) error {
		d := t.data
		roles = append(roles, Role{Oid: oidAt(d), Name: nameAt(d[4:]), Superuser: d[68] != 0, CanLogin: d[72] != 0})
		return nil
	})
	return roles, err
}

// Database is a row of pg_database.
type Database struct {
	Oid      pg.Oid
	Name     string
	Template bool
	// LoginTriggers reports whether the database may have login event triggers (PostgreSQL 17 and later).
	LoginTriggers bool
}

// databaseOffsets returns those of datistemplate and datconnlimit in pg_database. After oid, datname, datdba and
// encoding, 14 has the names datcollate and datctype, and later versions the byte datlocprovider.
func databaseOffsets(major pg.Major) (template, limit int) {
	if major < 15 {
		return 204, 208
	}
	return 77, 80
}

func databaseSize(major pg.Major) int {
	_, limit := databaseOffsets(major)
	return limit + 4
}

// Databases returns the databases that accept connections.
func Databases(ctx context.Context, src Source, at pg.LSN) (list []Database, err error) {
	const invalid = -2 // datconnlimit after an interrupted DROP DATABASE (DATCONNLIMIT_INVALID_DB)
	err = scanShared(ctx, src, at, oidPgDatabase, databaseSize, func(major pg.Major, t heapTuple) error {
		d := t.data
		if template, limit := databaseOffsets(major); d[template+1] != 0 && int32(binary.LittleEndian.Uint32(d[limit:])) != invalid {
			list = append(list, Database{oidAt(d), nameAt(d[4:]), d[template] != 0, major >= 17 && d[template+2] != 0})
		}
		return nil
	})
	return list, err
}

// Locales returns datcollate and datctype of each database, by its name. A locale that cannot be read is left out.
func Locales(ctx context.Context, src Source, at pg.LSN) (map[string][]string, error) {
	locales := map[string][]string{}
	return locales, scanShared(ctx, src, at, oidPgDatabase, databaseSize, func(major pg.Major, t heapTuple) error {
		locales[nameAt(t.data[4:])] = LocalesOfRow(major, t.data)
		return nil
	})
}

// LocalesOfRow returns datcollate and datctype from the data of a pg_database tuple, as far as they can be read.
func LocalesOfRow(major pg.Major, row []byte) (locales []string) {
	if len(row) < databaseSize(major) {
		return nil
	}
	if major < 15 {
		return []string{nameAt(row[76:]), nameAt(row[76+64:])}
	}
	textColumn := heap.Column{Length: heap.Variable, Align: 4}
	for offset := 96; len(locales) < 2; { // they follow the columns of fixed length
		v, end, err := textColumn.Read(row, offset)
		if err == nil {
			v, err = heap.Detoast(v, nil)
		}
		if err != nil {
			break
		}
		locales, offset = append(locales, string(v)), end
	}
	return locales
}

// WithExtension returns the sorted names of the databases, other than templates, in which an extension is installed.
func WithExtension(ctx context.Context, src Source, at pg.LSN, extension string) ([]string, error) {
	c, err := src.Cluster(ctx, at)
	if err != nil {
		return nil, err
	}
	databases, err := Databases(ctx, src, at)
	if err != nil {
		return nil, err
	}
	var found []string
	for _, d := range databases {
		if d.Template {
			continue
		}
		k, err := openCatalog(src, at, c, d.Oid)
		if err != nil {
			return nil, err
		}
		rows, err := k.classes(ctx)
		if err != nil {
			return nil, err
		}
		loc, err := k.find(rows, oidPgExtension)
		if err != nil {
			return nil, err
		}
		err = k.scan(ctx, loc, 68, func(t heapTuple) {
			if t.visible && nameAt(t.data[4:]) == extension {
				found = append(found, d.Name)
			}
		})
		if err != nil {
			return nil, err
		}
	}
	slices.Sort(found)
	return found, nil
}
