package inventory

import (
	"cmp"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"everpage/cmd/rows/schema/objects"
)

// This file lists the items of an inventory, and check.go looks for them. The whole of an item is the relation or domain
// that it is a part of.

// Inventory lists what a destination must have. Its texts are in the database's encoding.
type Inventory []Item

// Item is a table, or a part of a relation or of a domain.
type Item struct {
	ID, Whole  objects.ID // before the loss
	Label      string     // as in the undo's report
	wholeLabel string     // empty unless the whole was lost too

	kind          string // table, column, index, constraint, domain constraint, trigger or policy
	schema, whole string // the present names; a table is its own whole
	name          string
	facts         []string
	parents       []string // of a table: their present names, as SQL
	extension     string   // the name of the one that its whole belongs to, if any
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
	presentName := func(o *objects.Object) (schema, name string) {
		if survivor := now[o.ID]; survivor != nil {
			return survivor.Schema, survivor.Name
		}
		return cmp.Or(renamedSchemas[o.Schema], o.Schema), o.Name
	}
	labels := map[objects.ID]string{}
	lostDefaults := map[objects.ID]bool{} // by their columns
	for _, o := range lost {
		labels[o.ID] = o.Label
		if o.Kind == "default" && then[o.ID] != nil {
			lostDefaults[objects.ID{Class: objects.Relations, OID: o.Whole.OID, Column: int16(o.Number("adnum"))}] = true
		}
	}
	notNull := notNullColumns(then)
	for id, label := range labels {
		o := then[id]
		if o == nil { // it was created between the transactions, which the undo reports
			continue
		}
		whole := cmp.Or(then[o.Whole], o)
		if !isItem(o, whole, labels) {
			continue
		}
		item := Item{ID: id, Whole: whole.ID, Label: label, wholeLabel: labels[whole.ID], kind: o.Kind, name: o.Name}
		if whole.Kind == "type" {
			item.kind = "domain constraint"
		}
		item.schema, item.whole = presentName(whole)
		item.facts = factsOf(item.kind, o)
		if lostDefaults[id] && !o.Inherited {
			item.facts = append(item.facts, hasDefault)
		}
		if o.Inherited && len(whole.Parents) == 1 && notNull[columnName{whole.Parents[0], o.Name}] {
			item.facts = withoutNotNull(item.facts)
		}
		for _, parent := range o.Parents {
			if then[parent] == nil { // it is built in
				continue
			}
			schema, name := presentName(then[parent])
			item.parents = append(item.parents, pgx.Identifier{schema, name}.Sanitize())
		}
		if extension := then[o.Extension]; extension != nil {
			item.extension = extension.Name
		}
		items = append(items, item)
	}
	slices.SortFunc(items, func(a, b Item) int { return cmp.Compare(a.Label, b.Label) })
	return items
}

// isItem takes the labels of all lost objects. It leaves out:
//
//   - What was invalid, and so is not restored.
//   - Internal objects, other than those of a lost extension. A partition's share of an index is checked through the
//     validity of that index.
//   - Inherited parts, which PostgreSQL provides once the table has its parents. The columns of a lost partition do count,
//     because it is created on its own.
//   - The columns of a view.
func isItem(o, whole *objects.Object, lost map[objects.ID]string) bool {
	// An Internal object comes and goes with another, as the index of a constraint or a member of an extension does.
	if o.Invalid || (o.Internal && lost[o.Extension] == "") {
		return false
	}
	if o.Inherited {
		return o.Kind == "column" && lost[whole.ID] != "" && whole.Number("relispartition") != 0
	}
	switch o.Kind {
	case "table", "index", "constraint", "trigger", "policy":
		return true
	case "column":
		return whole.Kind == "table" || whole.Kind == "foreign table"
	}
	return false
}

// Without leaves out the items with some labels, and their parts. If there are any labels, it also leaves out the facts
// that may need those objects.
func (items Inventory) Without(labels []string) Inventory {
	omitted := map[string]bool{}
	for _, label := range labels {
		omitted[label] = true
	}
	var rest Inventory
	for _, item := range items {
		if omitted[item.Label] || omitted[item.wholeLabel] {
			continue
		}
		if len(labels) > 0 {
			item.facts = slices.DeleteFunc(slices.Clone(item.facts), needsOtherObject)
		}
		rest = append(rest, item)
	}
	return rest
}

// AllowInvalid lets an index be invalid, for a caller that reports that itself.
func (item *Item) AllowInvalid() {
	item.facts = slices.DeleteFunc(slices.Clone(item.facts), func(fact string) bool { return fact == isValid })
}
