package rowhistory

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"everpage/cmd/rows/change/rowout"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// This file orders the tuples that had the key by their commits, and makes a Version of what each transaction left.

// step has the tuples that one commit made visible and invisible.
type step struct {
	commit     mvcc.Commit
	born, died []*tuple
}

// state is the row at some LSN. The tuple is nil if there is none.
type state struct {
	period *period
	tuple  *tuple
}

func (s state) version(kind Kind, commit mvcc.Commit, note string) Version {
	v := Version{Kind: kind, Commit: pageapi.Commit(commit), Columns: s.period.columnNames(), Values: s.tuple.text, Note: note}
	for _, c := range s.period.columns {
		v.Numbers = append(v.Numbers, c.Number)
	}
	return v
}

// versions turns the tuples of all periods into versions.
//
// It replays the commits in order, and tracks the tuple that is visible after each. A period's first step is its start,
// which brings in the tuples that were visible already. In the first period that gives the existing row, and in later
// ones the effect of the commit that redefined the table. Two visible tuples mean that the key is not unique.
func (r *reader) versions(ctx context.Context, periods []*period) ([]Version, error) {
	var versions []Version
	var now state
	for _, p := range periods {
		steps := map[pg.LSN]*step{0: {}} // 0 is the period's start
		stepOf := func(c mvcc.Commit) *step {
			if steps[c.End] == nil {
				steps[c.End] = &step{commit: c}
			}
			return steps[c.End]
		}
		for _, t := range p.tuples {
			// Born is zero for a tuple that is older than the period, and Died for one that outlasts it.
			s := stepOf(t.Born)
			s.born = append(s.born, t)
			if t.Died.End != 0 {
				s := stepOf(t.Died)
				s.died = append(s.died, t)
			}
		}
		var visible []*tuple
		for _, end := range slices.Sorted(maps.Keys(steps)) {
			s := steps[end]
			visible = slices.DeleteFunc(append(visible, s.born...), func(t *tuple) bool { return end != 0 && t.Died.End == end })
			if len(visible) > 1 {
				return nil, fmt.Errorf("%w: %d rows match it at %s; specify the columns of a unique key", ErrKey, len(visible), max(end, p.from))
			}
			next := state{period: p}
			if len(visible) == 1 {
				next.tuple = visible[0]
			}
			n := len(versions)
			switch {
			case now.tuple == next.tuple:
			case now.period == nil:
				versions = append(versions, next.version(Existing, mvcc.Commit{}, ""))
			case end == 0:
				versions = appendRedefined(versions, now, next)
			default:
				versions = appendWritten(versions, now, next, s)
			}
			if len(versions) > n && now.tuple != nil && next.tuple != nil {
				// Add a note if another row may have taken the key.
				if err := r.noteLink(ctx, &versions[n], now, next); err != nil {
					return nil, err
				}
			}
			now = next
		}
	}
	return versions, nil
}

// appendWritten appends the version that a commit within a period made.
//
// A key can also appear or disappear through an UPDATE, which a note then says. An update that changed no value is
// omitted.
func appendWritten(versions []Version, before, after state, s *step) []Version {
	const heapUpdated = 0x2000 // in t_infomask: an UPDATE made the tuple
	note := ""
	switch {
	case before.tuple == nil:
		if !slices.ContainsFunc(s.born, func(t *tuple) bool { return t.Infomask()&heapUpdated == 0 }) {
			note = "an UPDATE gave this key to a row that had another"
		}
		return append(versions, after.version(Insert, s.commit, note))
	case after.tuple == nil:
		// Only a DELETE leaves t_ctid pointing to the tuple itself.
		if !slices.ContainsFunc(s.died, func(t *tuple) bool { return t.Ctid() == t.TID }) {
			note = "an UPDATE gave the row another key, or moved it out of the table"
		}
		return append(versions, before.version(Delete, s.commit, note))
	case !changed(before, after):
		return versions
	case before.tuple.leaf != after.tuple.leaf:
		note = fmt.Sprintf("moved from %s to %s", before.tuple.leaf.name, after.tuple.leaf.name)
	}
	return append(versions, after.version(Update, s.commit, note))
}

// appendRedefined appends the version that the commit between two periods made. Whatever that transaction did to rows
// shows as the difference between the two states.
func appendRedefined(versions []Version, before, after state) []Version {
	commit, note := after.period.commit, ""
	switch {
	case before.tuple == nil:
		if before.period.exists() && before.period.leaf(after.tuple.leaf.oid) == nil {
			note = fmt.Sprintf("partition %s was added", after.tuple.leaf.name)
		} else if before.period.exists() && !sameColumns(before.period, after.period) {
			note = "the table's columns changed"
		}
		return append(versions, after.version(Insert, commit, note))
	case after.tuple == nil:
		switch was, is := before.tuple.leaf, after.period.leaf(before.tuple.leaf.oid); {
		case !after.period.exists():
			note = "the table was dropped"
		case is == nil:
			note = fmt.Sprintf("partition %s was detached or dropped", was.name)
		case is.file != was.file:
			note = "the table was truncated or rewritten"
		}
		return append(versions, before.version(Delete, commit, note))
	case changed(before, after):
		return append(versions, after.version(Update, commit, ""))
	case !sameColumns(before.period, after.period):
		return append(versions, after.version(Rewritten, commit, "the table's columns changed"))
	case !slices.EqualFunc(before.tuple.text, after.tuple.text, rowout.Equal):
		return append(versions, after.version(Rewritten, commit, "the type of a column was altered"))
	case before.tuple.leaf.file != after.tuple.leaf.file:
		return append(versions, after.version(Rewritten, commit, "the table was rewritten"))
	}
	return versions
}

func (d *definition) leaf(oid pg.Oid) *leaf {
	for i := range d.leaves {
		if d.leaves[i].oid == oid {
			return &d.leaves[i]
		}
	}
	return nil
}

func sameColumns(a, b *period) bool {
	return slices.EqualFunc(a.columns, b.columns, func(x, y column) bool { return x.Number == y.Number && x.Type == y.Type && x.Name == y.Name })
}

// changed reports whether the value differs in a column that both states have with the same type. It skips a column
// whose type prints differently afterwards (printsAs), as when an enum label was renamed.
func changed(before, after state) bool {
	for i, c := range before.period.columns {
		j := after.period.position(c.Number)
		if j >= 0 && c.printsAs(after.period.columns[j]) && !rowout.Equal(before.tuple.text[i], after.tuple.text[j]) {
			return true
		}
	}
	return false
}
