package objects

import (
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"everpage/pageapi/pgcatalog"
)

// This file finds gaps: losses that come with a destroyed object, and that restoring it does not repair.

// Gap is something that is lost with an object, and does not return with it.
type Gap struct {
	Label, Reason string
	Subscription  string // if it is a table's place in that subscription
}

// SubscriptionGap is a table's place in a subscription. No statement restores that inside a transaction, and a
// subscription discards the changes of a table that it does not know.
func SubscriptionGap(subscription, table string) Gap {
	return Gap{
		Label: "the place of table " + table + " in subscription " + subscription, Subscription: subscription,
		Reason: fmt.Sprintf("it would get no more changes; once it is restored, this replaces its rows with the publisher's: "+
			"SET session_replication_role = replica; DELETE FROM %s; ALTER SUBSCRIPTION %s REFRESH PUBLICATION", table, pgx.Identifier{subscription}.Sanitize()),
	}
}

// addSubscription takes a row of pg_subscription_rel, and gives its table the gap that dropping it would leave.
func (s Snapshot) addSubscription(r row) {
	table := s[ID{Relations, r.number("srrelid"), 0}]
	subscription := s[ID{subscriptions, r.number("srsubid"), 0}]
	if table != nil && subscription != nil && table.Kind == "table" {
		table.Gaps = append(table.Gaps, SubscriptionGap(subscription.Name, pgx.Identifier{table.Schema, table.Name}.Sanitize()))
	}
}

// addContainer takes a dependency, and records it if the values of one object can contain those of the other.
//
// A type contains what it depends on: a row type its table, an array its element, and a domain its base type. A column
// contains its type.
func (s Snapshot) addContainer(dependent, on ID) {
	outer, inner := s[dependent], s[on]
	switch {
	case outer == nil, inner == nil:
	case dependent.Class == types, on.Class == types && dependent.Column != 0:
		inner.containers = append(inner.containers, dependent)
	case on.Class == types && outer.Kind == "type": // the relation that has the attributes of a composite type
		outer.containers = append(outer.containers, on)
	}
}

// fieldGaps returns the stored values that have lost a field with a column, because they contain its table's row type.
//
// If orders.ship_to has the row type of table addresses, dropping addresses.zip also takes that field from each order.
// The search goes outward from the column's table: to the types and columns that contain it, from a column to its own
// relation, and so on. Each column on the way is a gap if it stores values and still exists in after.
func (s Snapshot) fieldGaps(column *Object, after Snapshot) (gaps []Gap) {
	found := []ID{column.Whole}
	for i := 0; i < len(found); i++ {
		o := s[found[i]]
		next := o.containers
		if o.Column != 0 {
			next = []ID{o.Whole}
			if table := s[o.Whole]; after[o.ID] != nil && (table.Kind == "table" || table.Kind == "materialized view") {
				name := pgcatalog.RelName{Relation: column.Name}
				gaps = append(gaps, Gap{Label: fmt.Sprintf("field %s inside %s", name, o.Label), Reason: partOfValues})
			}
		}
		for _, id := range next {
			if !slices.Contains(found, id) {
				found = append(found, id)
			}
		}
	}
	return gaps
}

const partOfValues = "its values are part of other values"
