package rowtest

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// change is a changed row. Old is nil for an insert, and New for a delete.
type change struct {
	Database, Table, Kind string
	Old, New              row
}

func (c change) kind() string {
	switch {
	case c.Old == nil:
		return "insert"
	case c.New == nil:
		return "delete"
	}
	return "update"
}

// versions is a table before and after. One of them is nil if the table was created or dropped.
type versions struct{ before, after *table }

// root is the name under which the table's rows are compared: a command may name a partition or its root.
func (v versions) root() string { return cmp.Or(v.after, v.before).root }

// project returns a row with the columns of side. Columns are matched by number, so a renamed one may have either name.
func (v versions) project(r row, side *table) row {
	out := row{}
	for number, name := range side.columns {
		for _, t := range []*table{side, v.after, v.before} {
			if t == nil {
				continue
			}
			if text, ok := r[t.columns[number]]; ok {
				out[name] = text
				break
			}
		}
	}
	return out
}

// common returns the table and the row's values in the columns that exist on both sides.
func (v versions) common(r row) string {
	if v.before == nil || v.after == nil {
		return v.root() + r.key()
	}
	r = v.project(r, v.after)
	for number, name := range v.after.columns {
		if v.before.columns[number] == "" {
			delete(r, name)
		}
	}
	return v.root() + r.key()
}

// identity returns the table and the row's primary key, or "" if there is none.
func (v versions) identity(r row) string {
	t := cmp.Or(v.after, v.before)
	if len(t.key) == 0 {
		return ""
	}
	r, key := v.project(r, t), row{}
	for _, number := range t.key {
		key[t.columns[number]] = r[t.columns[number]]
	}
	return t.root + key.key()
}

// bag counts rows.
type bag map[string]int

func (b bag) add(key string, n int) {
	if b[key] += n; b[key] == 0 {
		delete(b, key)
	}
}

// comparison is the full comparison of two clones.
type comparison struct {
	tables        []versions
	byName        map[string]versions
	net           map[string]bag // by root: positive for added rows, negative for removed ones
	before, after bag            // all rows of the tables that differ, with all columns
}

func compare(before, after content) *comparison {
	c := &comparison{byName: map[string]versions{}, net: map[string]bag{}, before: bag{}, after: bag{}}
	all := maps.Clone(before)
	maps.Copy(all, after)
	for _, oid := range slices.Sorted(maps.Keys(all)) {
		v := versions{before[oid], after[oid]}
		c.tables = append(c.tables, v)
		if c.net[v.root()] == nil {
			c.net[v.root()] = bag{}
		}
		c.byName[v.root()] = v
		count := func(t *table, rows bag, sign int) {
			if t == nil {
				return
			}
			c.byName[t.name] = v
			if v.before != v.after {
				for _, r := range t.rows {
					c.net[v.root()].add(v.common(r), sign)
					rows.add(v.root()+r.key(), 1)
				}
			}
		}
		count(v.before, c.before, -1)
		count(v.after, c.after, +1)
	}
	return c
}

// changed returns the roots whose rows differ, sorted.
func (c *comparison) changed() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c.net)), func(root string) bool { return len(c.net[root]) == 0 })
}

// qualified adds the schema that psql leaves out.
func qualified(name string) string {
	if name == "" || strings.Contains(name, ".") {
		return name
	}
	return "public." + name
}

// rules are what a list of changes may or must do besides adding up to the difference.
type rules struct {
	cancels bool     // it may remove and add equal rows
	byKey   bool     // rows with the same key must be paired as an update
	midway  bool     // its rows have the columns of the moment of the write, so only those of both sides are compared
	exempt  []string // roots that are not compared
}

// disagreements returns how a list of changes differs from the comparison.
func (c *comparison) disagreements(changes []change, rules rules) (found []string) {
	fail := func(format string, args ...any) { found = append(found, fmt.Sprintf(format, args...)) }
	rest := bag{}
	for root, net := range c.net {
		if !slices.Contains(rules.exempt, root) {
			maps.Copy(rest, net)
		}
	}
	removed, added, inserted, deleted := bag{}, bag{}, bag{}, bag{}
	for _, ch := range changes {
		v, ok := c.byName[qualified(ch.Table)]
		if ok && slices.Contains(rules.exempt, v.root()) {
			continue
		}
		if !ok || ch.Old == nil && ch.New == nil {
			fail("invented: a row of %s", ch.Table)
			continue
		}
		if ch.Old != nil {
			if full := v.root() + v.project(ch.Old, cmp.Or(v.before, v.after)).key(); c.before[full] == 0 && !rules.midway {
				fail("the old row did not exist, or its table did not change: %s", full)
			}
			removed.add(v.common(ch.Old), 1)
			rest.add(v.common(ch.Old), +1)
		}
		if ch.New != nil {
			if full := v.root() + v.project(ch.New, cmp.Or(v.after, v.before)).key(); c.after[full] == 0 && !rules.midway {
				fail("the new row does not exist, or its table did not change: %s", full)
			}
			added.add(v.common(ch.New), 1)
			rest.add(v.common(ch.New), -1)
		}
		switch ch.kind() {
		case "insert":
			inserted.add(v.identity(ch.New), 1)
		case "delete":
			deleted.add(v.identity(ch.Old), 1)
		default:
			if v.common(ch.Old) == v.common(ch.New) {
				fail("an update that changes no value: %s", v.common(ch.Old))
			}
		}
	}
	for key, n := range rest {
		if n > 0 {
			fail("missed as a new row or invented as an old one, %d times: %s", n, key)
		} else {
			fail("missed as an old row or invented as a new one, %d times: %s", -n, key)
		}
	}
	for key := range removed {
		if added[key] > 0 && !rules.cancels {
			fail("both removed and added: %s", key)
		}
	}
	for key := range deleted {
		if key != "" && inserted[key] > 0 && rules.byKey {
			fail("a delete and an insert instead of an update: %s", key)
		}
	}
	slices.Sort(found)
	return found
}

// mispaired returns how the updates among changes differ from those that logical decoding saw. Decoding shows a move
// between partitions as a delete and an insert, so those may be paired, too, if their keys are equal.
func (c *comparison) mispaired(changes, decoded []change, exempt []string) (found []string) {
	pairs, sameKey := bag{}, map[string]bool{}
	count := func(list []change, sign int) {
		for _, ch := range list {
			if v, ok := c.byName[qualified(ch.Table)]; ok && ch.kind() == "update" && !slices.Contains(exempt, v.root()) {
				pair := v.common(ch.Old) + " to " + v.common(ch.New)
				pairs.add(pair, sign)
				sameKey[pair] = v.identity(ch.Old) != "" && v.identity(ch.Old) == v.identity(ch.New)
			}
		}
	}
	count(decoded, +1)
	count(changes, -1)
	for pair, n := range pairs {
		if n > 0 {
			found = append(found, "not shown as an update: "+pair)
		} else if !sameKey[pair] {
			found = append(found, "an update that pairs different rows: "+pair)
		}
	}
	slices.Sort(found)
	return found
}

// falsified returns wrong variants of a correct list of changes, by what is wrong with them.
func falsified(changes []change, i int) map[string][]change {
	altered := slices.Clone(changes)
	side := &altered[i].New
	if *side == nil {
		side = &altered[i].Old
	}
	*side = maps.Clone(*side)
	(*side)[slices.Min(slices.Collect(maps.Keys(*side)))] += "0"
	return map[string][]change{
		"a missing row":  slices.Delete(slices.Clone(changes), i, i+1),
		"a repeated row": append(slices.Clone(changes), changes[i]),
		"a wrong value":  altered,
	}
}
