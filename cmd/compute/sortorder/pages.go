package sortorder

import (
	"context"
	"encoding/binary"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file reads a copy's catalogs from its pages, for commands that start no server on it.

const (
	pgTablespace, pgAttribute, pgDatabase, pgShdescription pg.Oid = 1213, 1249, 1262, 2396
	pgIndex, pgNamespace, pgOpclass, pgCollation, pgRange  pg.Oid = 2610, 2615, 2616, 3456, 3541
	pgClass                                                pg.Oid = 1259

	globalTablespace pg.Oid = 1664
)

// containers are anyarray, record, anyrange and anymultirange. pg_index does not name the collations of their parts.
var containers = []pg.Oid{2277, 2249, 3831, 4537}

// InputCollations is a regular expression, for Go and PostgreSQL. In a stored expression or predicate, it captures the OIDs
// of the collations that an operator or a function is given.
const InputCollations = `:inputcollids? (?:[(]o )?([0-9]+(?: [0-9]+)*)`

var inputCollations = regexp.MustCompile(InputCollations)

// addInputs adds those collations to a set.
func addInputs(set map[pg.Oid]bool, expressions string) error {
	for _, match := range inputCollations.FindAllStringSubmatch(expressions, -1) {
		for field := range strings.FieldsSeq(match[1]) {
			oid, err := strconv.ParseUint(field, 10, 32)
			if err != nil {
				return err
			}
			set[pg.Oid(oid)] = true
		}
	}
	return nil
}

// ReadRecord reads the Record of a position. The cluster of src must have the configuration files.
func ReadRecord(ctx context.Context, src datadir.Catalogs, at pg.LSN) (r Record, _ error) {
	cluster, err := src.Cluster(ctx, at)
	if err != nil {
		return r, err
	}
	for _, f := range cluster.Files {
		if f.Path == pg.ReportFile {
			r.Source = Decode(pg.ParseReport(f.Content).SortOrder)
		}
	}
	shared, err := pgcatalog.OpenReader(ctx, datadir.CatalogSource(src), at, 0)
	if err != nil {
		return r, err
	}
	r.Stamp, _, err = ReadStamp(ctx, shared)
	return r, err
}

// Examine judges the collations of all databases and their indexes at a position. What cannot be read is CannotTell.
func (m Machine) Examine(ctx context.Context, src datadir.Catalogs, at pg.LSN) Findings {
	record, err := ReadRecord(ctx, src, at)
	if err != nil {
		return Findings{unread("", err)}
	}
	catalogs := datadir.CatalogSource(src)
	databases, err := readDatabases(ctx, catalogs, at)
	if err != nil {
		return Findings{unread("", err)}
	}
	var all errgroup.Group
	all.SetLimit(8)
	for _, d := range databases {
		all.Go(func() error {
			d.err = d.read(ctx, catalogs, at, record.Source.Changes)
			return nil
		})
	}
	_ = all.Wait() // each database has its own error
	local := m.prober()
	defer local.close()
	var list Findings
	for _, d := range databases {
		if d.err != nil {
			list = append(list, unread(d.own.Database, d.err))
		}
		if d.flagged && record.HasStamp() {
			list = append(list, Finding{Collation: d.own, Verdict: VersionsDiffer, Reason: MarkedEarlier})
		}
		indexes := sync.OnceValues(func() ([]storedIndex, error) { return readStoredIndexes(ctx, catalogs, at, d.oid) })
		for _, c := range append([]Collation{d.own}, d.others...) {
			if c.Locale.portable() {
				continue
			}
			judged := local.judge(ctx, record, c)
			f := judged
			change, changed := record.ChangeOf(c)
			if changed && d.old[change][c.OID] {
				f = f.withOldIndexes()
			}
			if f.Verdict.Differs() {
				stored, err := indexes()
				if err != nil {
					list = append(list, unread(d.own.Database, err))
				}
				f.database, f.indexes = d.oid, record.unsortedOn(judged, stored)
			}
			f.tables = d.ranged[c.OID]
			if f.Verdict == NoDifference && len(f.tables) > 0 && record.Misplaces(f) {
				f.Verdict, f.Reason = VersionsDiffer, MarkedEarlier
			}
			list = append(list, f)
		}
	}
	return list
}

func unread(database string, err error) Finding {
	reason := pg.Text(fmt.Sprintf("could not read the collations: %v", err))
	return Finding{Collation: Collation{Database: database}, Verdict: CannotTell, Reason: reason, unread: true}
}

// NeedsLibrary reports whether the order of any database's own collation depends on the machine.
func NeedsLibrary(ctx context.Context, src pgcatalog.Source, at pg.LSN) (bool, error) {
	databases, err := readDatabases(ctx, src, at)
	return slices.ContainsFunc(databases, func(d *database) bool { return !d.own.Locale.portable() }), err
}

// database is one that accepts connections.
type database struct {
	oid     pg.Oid
	own     Collation
	others  []Collation                // of its indexes and range partition keys
	ranged  map[pg.Oid][]table         // by collation
	old     map[Change]map[pg.Oid]bool // the collations of the indexes from before each change
	flagged bool                       // an index has the flags of a mark
	err     error
}

// readDatabases reads pg_database. The result is sorted by name.
func readDatabases(ctx context.Context, src pgcatalog.Source, at pg.LSN) (list []*database, _ error) {
	open, err := pgcatalog.Databases(ctx, src, at)
	if err != nil {
		return nil, err
	}
	shared, err := pgcatalog.OpenReader(ctx, src, at, 0)
	if err != nil {
		return nil, err
	}
	version := "datcollversion"
	if shared.Major() < 15 {
		version = ""
	}
	locale := localeColumns(shared.Major(), "dat")
	rows, err := readAll(ctx, shared, pgDatabase, append([]string{"oid", "datname", version}, locale[:]...)...)
	if err != nil {
		return nil, err
	}
	for _, row := range rows {
		oid, text := oidOf(row[0]), texts(row)
		if slices.ContainsFunc(open, func(d pgcatalog.Database) bool { return d.Oid == oid }) {
			own := Collation{Database: text[1], OID: DefaultCollation, Version: text[2], Locale: localeOf(text[3:]), Borrowed: version == ""}
			list = append(list, &database{oid: oid, own: own})
		}
	}
	slices.SortFunc(list, func(a, b *database) int { return strings.Compare(a.own.Database, b.own.Database) })
	return list, nil
}

// read adds what the database's own catalogs say.
func (d *database) read(ctx context.Context, src pgcatalog.Source, at pg.LSN, changes []Change) error {
	borrows := d.own.Borrowed && d.own.Locale.versioned()
	sorts, err := pgcatalog.Sorts(ctx, src, at, d.oid)
	if err != nil {
		return err
	}
	if !sorts && !borrows {
		return nil
	}
	catalogs, err := pgcatalog.OpenReader(ctx, src, at, d.oid)
	if err != nil {
		return err
	}
	if err := d.readOldIndexes(ctx, catalogs, changes); err != nil {
		return err
	}
	used, err := d.readIndexes(ctx, catalogs, func(pg.Oid, bool) bool { return true })
	if err != nil {
		return err
	}
	rows, err := readAll(ctx, catalogs, pgNamespace, "oid", "nspname")
	if err != nil {
		return err
	}
	schemas := map[pg.Oid]string{}
	for _, row := range rows {
		schemas[oidOf(row[0])] = texts(row)[1]
	}
	if d.ranged, err = readRangeKeys(ctx, catalogs, schemas); err != nil {
		return err
	}
	locale := localeColumns(catalogs.Major(), "coll")
	rows, err = readAll(ctx, catalogs, pgCollation, append([]string{"oid", "collnamespace", "collname", "collversion"}, locale[:]...)...)
	if err != nil {
		return err
	}
	for _, row := range rows {
		text := texts(row)
		c := Collation{Database: d.own.Database, OID: oidOf(row[0]), Version: text[3], Locale: localeOf(text[4:])}
		if borrows && d.own.Version == "" && c.Locale.Provider == libc {
			d.own.Version = c.Version
		}
		if used[c.OID] || len(d.ranged[c.OID]) > 0 {
			c.Name = identifier(schemas[oidOf(row[1])]) + "." + identifier(text[2])
			d.others = append(d.others, c)
		}
	}
	return nil
}

// readIndexes sets d.flagged, and returns the collations that the chosen indexes may use.
func (d *database) readIndexes(ctx context.Context, catalogs *pgcatalog.Reader, chosen func(index pg.Oid, valid bool) bool) (map[pg.Oid]bool, error) {
	indexes, err := readAll(ctx, catalogs, pgIndex, "indcollation", "indclass", "indisvalid", "indcheckxmin", "indexprs", "indpred", "indexrelid")
	if err != nil {
		return nil, err
	}
	used, classes := map[pg.Oid]bool{}, map[pg.Oid]bool{}
	var expressions strings.Builder
	for _, row := range indexes {
		valid := row[2] != "\x00"
		if !chosen(oidOf(row[6]), valid) {
			continue
		}
		expressions.WriteString(row[4] + row[5])
		addVector(used, row[0])
		addVector(classes, row[1])
		if !valid && row[3] != "\x00" {
			d.flagged = true
		}
	}
	if err := addInputs(used, expressions.String()); err != nil {
		return nil, err
	}
	return used, addParts(ctx, catalogs, used, classes)
}

// addParts adds the collations that operator classes may use for the parts of values: the default for jsonb, and also
// those of all columns and ranges for a container.
func addParts(ctx context.Context, catalogs *pgcatalog.Reader, used, classes map[pg.Oid]bool) error {
	rows, err := readAll(ctx, catalogs, pgOpclass, "oid", "opcintype")
	if err != nil {
		return err
	}
	const jsonb = 3802
	if slices.ContainsFunc(rows, func(row []string) bool { return classes[oidOf(row[0])] && oidOf(row[1]) == jsonb }) {
		used[DefaultCollation] = true
	}
	onContainer := func(row []string) bool { return classes[oidOf(row[0])] && slices.Contains(containers, oidOf(row[1])) }
	if !slices.ContainsFunc(rows, onContainer) {
		return nil
	}
	used[DefaultCollation] = true
	for catalog, column := range map[pg.Oid]string{pgAttribute: "attcollation", pgRange: "rngcollation"} {
		err := catalogs.Scan(ctx, catalog, []string{column}, func(values [][]byte) error {
			used[oidOf(string(values[0]))] = true
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// readAll returns columns of a catalog in their stored form. NULL is empty, and so is a column without a name.
func readAll(ctx context.Context, catalogs *pgcatalog.Reader, catalog pg.Oid, columns ...string) (rows [][]string, _ error) {
	named := slices.DeleteFunc(slices.Clone(columns), func(name string) bool { return name == "" })
	err := catalogs.Scan(ctx, catalog, named, func(values [][]byte) error {
		row := make([]string, len(columns))
		for i, name := range columns {
			if name != "" {
				row[i], values = string(values[0]), values[1:]
			}
		}
		rows = append(rows, row)
		return nil
	})
	return rows, err
}

// texts returns a row without the padding of its names.
func texts(row []string) []string {
	out := make([]string, len(row))
	for i, value := range row {
		out[i], _, _ = strings.Cut(value, "\x00")
	}
	return out
}

func oidOf(value string) pg.Oid {
	var b [4]byte
	copy(b[:], value)
	return binary.LittleEndian.Uint32(b[:])
}

// addVector adds the elements of an oidvector to a set.
func addVector(set map[pg.Oid]bool, vector string) {
	const header = 20
	for i := header; i < len(vector); i += 4 {
		set[oidOf(vector[i:])] = true
	}
}
