package inventory

import (
	"cmp"
	"maps"
	"slices"

	"everpage/cmd/rows/schema/objects"
)

// This file lists the items of an inventory, and check.go looks for them. The whole of an item is the relation or domain
// that it is a part of.

// Inventory lists what a destination must have. Its texts are in the database's encoding.
type Inventory []Item

// Item is a table, or a part of a relation or of a domain.
type Item struct {
	Label      string // as in the undo's report
	wholeLabel string // empty unless the whole was lost too

	kind          string // table, column, index, constraint, domain constraint, trigger or policy
	schema, whole string // the present names; a table is its own whole
	name          string
	notNull       bool
}

// OfDatabase lists the items of a whole database.
func OfDatabase(then objects.Snapshot) Inventory {
	return Of(slices.Collect(maps.Values(then)), then, nil)
}

// Of lists the items among lost objects. then has the objects before the loss, and now those of today. An item returns
// under its old name, but its table or schema may have been renamed since.
func Of(lost []*objects.Object, then, now objects.Snapshot) (items Inventory) {
	renamedSchemas := map[string]string{}
	for id, o := range then {
		if o.Kind == "schema" && now[id] != nil {
			renamedSchemas[o.Name] = now[id].Name
		}
	}
	labels := map[objects.ID]string{}
	for _, o := range lost {
		labels[o.ID] = o.Label
	}
	for id, label := range labels {
		o := then[id]
		if o == nil { // it was created between the transactions, which the undo reports
			continue
		}
		whole := cmp.Or(then[o.Whole], o)
		if !isItem(o, whole) {
			continue
		}
		item := Item{Label: label, wholeLabel: labels[whole.ID], kind: o.Kind, name: o.Name, notNull: o.NotNull}
		if whole.Kind == "type" {
			item.kind = "domain constraint"
		}
		if survivor := now[whole.ID]; survivor != nil {
			item.schema = survivor.Schema
			item.whole = survivor.Name
		} else {
			item.schema = cmp.Or(renamedSchemas[whole.Schema], whole.Schema)
			item.whole = whole.Name
		}
		items = append(items, item)
	}
	slices.SortFunc(items, func(a, b Item) int { return cmp.Compare(a.Label, b.Label) })
	return items
}

// isItem leaves out what PostgreSQL derives from another object, which may have changed since: the members of an
// extension, inherited parts, and the columns of a view. A partition's share of an index is checked through the
// validity of that index. What was invalid itself is not restored.
func isItem(o, whole *objects.Object) bool {
	if o.Internal || o.Inherited || o.Invalid {
		return false
	}
	switch o.Kind {
	case "table", "index", "constraint", "trigger", "policy":
		return true
	case "column":
		return whole.Kind == "table" || whole.Kind == "foreign table"
	}
	return false
}

// Without leaves out the items with some labels, and their parts.
func (items Inventory) Without(labels []string) Inventory {
	omitted := map[string]bool{}
	for _, label := range labels {
		omitted[label] = true
	}
	return slices.DeleteFunc(slices.Clone(items), func(item Item) bool { return omitted[item.Label] || omitted[item.wholeLabel] })
}
