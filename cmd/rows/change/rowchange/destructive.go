package rowchange

import (
	"context"
	"strings"

	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file selects the transactions that truncated or dropped anything, when the user names no table. A commit dropped an
// object if it removed more versions of the object's catalog row than it wrote. Some drops lose nothing, and do not count:
//
//   - temporary relations, and what belongs to them;
//   - TOAST tables and the old indexes of REINDEX CONCURRENTLY, which are replaced;
//   - indexes, constraints and statistics objects that were created again under their names, as by ALTER COLUMN TYPE.

// objectCatalogs have a row for each object, which begins with its OID. pg_class must come first.
var objectCatalogs = strings.Fields(`pg_class pg_type pg_constraint pg_trigger pg_rewrite pg_namespace pg_proc pg_extension
	pg_policy pg_collation pg_conversion pg_cast pg_operator pg_opclass pg_opfamily pg_language pg_statistic_ext pg_publication
	pg_event_trigger pg_foreign_server pg_foreign_data_wrapper pg_user_mapping pg_ts_config pg_ts_dict`)

// containerOffsets tell where the rows of those catalogs have the OID of the object's schema or relation.
//
// 68 is the column after the OID and a name of 64 bytes. For a catalog that is not listed, offset 0 yields the object
// itself.
var containerOffsets = map[string]int{"pg_class": 68, "pg_type": 68, "pg_constraint": 68, "pg_trigger": 4, "pg_rewrite": 68,
	"pg_proc": 68, "pg_policy": 68, "pg_statistic_ext": 4}

// destructive adds the transactions that truncated any table of a database, or destroyed any of its objects.
func (r *selector) destructive(ctx context.Context, t *scope) error {
	if err := t.readSchema(ctx); err != nil {
		return err
	}
	for _, oid := range t.schema.OIDs() {
		if len(t.schema.Commits(oid)) == 0 {
			continue
		}
		list, err := t.schema.Table(ctx, oid)
		if err != nil {
			return err
		}
		for i, d := range list {
			// add ignores the end of a table that outlasts the span.
			if r.wantsEndingEvent(list, i) {
				r.add(d.Ended)
			}
		}
	}
	if !r.wants("drop") {
		return nil
	}
	temporary := map[objectAt]bool{}
	for _, catalog := range objectCatalogs {
		d := &dropCount{catalog: catalog, major: t.After.Major, temporary: temporary, balance: map[objectAt]int{}, names: map[objectAt]string{}}
		pair := t.catalogsAtEnds.pairs(func(r *pgcatalog.Relation) bool { return pageread.IsSystem(r) && r.Name == catalog })[0]
		if err := t.catalogVersions(ctx, pair, d.add); err != nil {
			return err
		}
		for _, commit := range d.commits() {
			r.add(commit)
		}
	}
	return nil
}

// objectAt is an object in one commit.
type objectAt struct {
	mvcc.Commit
	oid pg.Oid
}

// dropCount finds the drops in one catalog.
type dropCount struct {
	catalog   string
	major     pg.Major
	temporary map[objectAt]bool   // the dropped temporary relations and their schemas; pg_class fills it for all catalogs
	balance   map[objectAt]int    // the versions that were written, less those that were removed
	names     map[objectAt]string // of the objects that may be created again
}

// add counts a version of a catalog row: 1 for the commit that wrote it, and -1 for the one that removed it, unless
// that removal loses nothing. An ALTER thus leaves an object's balance at 0, and a DROP makes it -1.
func (d *dropCount) add(v *mvcc.Version) {
	row := v.Tuple.Tuple
	data := pageread.DataOf(row)
	if d.catalog == "pg_trigger" && strings.Contains(string(data[12:72]), "_ConstraintTrigger_") { // in tgname
		return // its constraint counts
	}
	oid, name := pageread.OidAt(row, firstColumn), pageread.SecondName(row)
	written, removed := objectAt{v.Born, oid}, objectAt{v.Died, oid}
	container := objectAt{v.Died, pageread.OidAt(row, containerOffsets[d.catalog])}
	class := &pgcatalog.Relation{}
	if d.catalog == "pg_class" {
		class = pageread.ClassRow(row, d.major)
	}
	isIndex := class.Kind == pageread.OrdinaryIndex || class.Kind == pageread.PartitionedIndex
	if d.catalog == "pg_constraint" || d.catalog == "pg_statistic_ext" || isIndex {
		nameAndContainer := string(data[4:72])
		d.names[written] = nameAndContainer
		d.names[removed] = nameAndContainer
	}
	replaced := strings.HasPrefix(name, "pg_toast") || strings.Contains(name, "_ccold")
	if class.Persistence == pageread.Temporary {
		d.temporary[removed] = true
		d.temporary[container] = true
	} else if !d.temporary[container] && !replaced {
		d.balance[removed]--
	}
	d.balance[written]++
}

// commits lists the commits in which an object has a negative balance, unless another object of its name makes up for
// that. It may repeat one, and include the zero commit.
func (d *dropCount) commits() (list []mvcc.Commit) {
	type nameAt struct {
		end  pg.LSN
		name string
	}
	byName := map[nameAt]int{}
	for o, name := range d.names {
		byName[nameAt{o.End, name}] += d.balance[o]
	}
	for o, n := range d.balance {
		name := d.names[o]
		createdAgain := name != "" && byName[nameAt{o.End, name}] >= 0
		if n < 0 && !createdAgain {
			list = append(list, o.Commit)
		}
	}
	return list
}
