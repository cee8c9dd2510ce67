package sortorder

import (
	"context"
	"fmt"
	"slices"

	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// Change records that the source itself has begun to sort differently in a locale. Each index keeps the old order until
// it is rebuilt, which gives it a new file.
// After an OID wraparound that file can be below LastFile, so the doubt can outlast a REINDEX.
type Change struct {
	Locale Locale `json:"locale"` // in canonical form
	// LastFile is the highest relfilenode in the cluster at the change. Unlike the OID counter, it bounds the older files
	// even after a wraparound.
	LastFile pg.Oid `json:"last_file"`
}

// ChangedEarlier is the reason for doubting the range partitions under a locale that has a Change.
const ChangedEarlier = "the source has changed its sort order in the past"

// Reordered returns the locales in which t provably has another order than the trials before it.
func (t Trial) Reordered(previous Trial) (locales []Locale) {
	for _, old := range slices.Concat(previous.Samples, previous.Untried) {
		now, _ := t.find(old.Locale)
		if _, _, found := inversion(old.Order, now.Order); found {
			locales = append(locales, old.Locale.canonical())
		}
	}
	return locales
}

// After returns t with what must outlast the previous trial. Each Reordered locale gets a Change with lastFile.
func (t Trial) After(previous Trial, lastFile pg.Oid) Trial {
	reordered := t.Reordered(previous)
	for _, change := range previous.Changes {
		if !slices.Contains(reordered, change.Locale) {
			t.Changes = append(t.Changes, change)
		}
	}
	for _, l := range reordered {
		t.Changes = append(t.Changes, Change{l, lastFile})
	}
	for _, old := range slices.Concat(previous.Samples, previous.Untried) {
		if _, found := t.find(old.Locale); !found {
			t.Untried = append(t.Untried, old)
		}
	}
	return t
}

// ChangeOf returns the last change of a collation's order. A stamp settles it, since the older indexes are marked then.
func (r Record) ChangeOf(c Collation) (_ Change, found bool) {
	if _, stamped := r.stamped(c); stamped {
		return Change{}, false
	}
	for _, change := range r.Source.Changes {
		if change.Locale == c.Locale.canonical() {
			return change, true
		}
	}
	return Change{}, false
}

// OnIndex turns the finding on a collation into that on an index that uses it and has the given relfilenode.
func (r Record) OnIndex(f Finding, file pg.Oid) Finding {
	change, changed := r.ChangeOf(f.Collation)
	if !changed || file > change.LastFile {
		return f
	}
	return f.withOldIndexes()
}

// withOldIndexes adds that indexes may be older than a Change. That proves no difference, because they may have been
// rebuilt before the change was noticed.
func (f Finding) withOldIndexes() Finding {
	reason := fmt.Sprintf("the source has changed the order of %s, and database %q has indexes that may be older and need REINDEX",
		f.Locale, pg.Text(f.Database))
	if f.Reason != "" {
		reason = f.Reason + "; " + reason
	}
	f.Verdict, f.Reason, f.oldIndexes = max(f.Verdict, VersionsDiffer), reason, true
	return f
}

// Remedy is the advice for the findings. Old indexes come first, since the source itself misses rows with them.
func (list Findings) Remedy() string {
	if slices.ContainsFunc(list, func(f Finding) bool { return f.oldIndexes }) {
		return "run REINDEX DATABASE in these databases on the primary, which may miss rows until then"
	}
	return Remedy
}

// readOldIndexes sets d.old.
func (d *database) readOldIndexes(ctx context.Context, catalogs *pgcatalog.Reader, changes []Change) error {
	if len(changes) == 0 {
		return nil
	}
	relations, err := readAll(ctx, catalogs, pgClass, "oid", "relfilenode", "relpersistence")
	if err != nil {
		return err
	}
	files := map[pg.Oid]pg.Oid{}
	for _, row := range relations {
		if row[2] != "t" { // REINDEX skips temporary tables, and copies have none
			files[oidOf(row[0])] = oidOf(row[1])
		}
	}
	d.old = map[Change]map[pg.Oid]bool{}
	for _, change := range changes {
		d.old[change], err = d.readIndexes(ctx, catalogs, func(index pg.Oid, valid bool) bool {
			return valid && files[index] != 0 && files[index] <= change.LastFile
		})
		if err != nil {
			return err
		}
	}
	return nil
}
