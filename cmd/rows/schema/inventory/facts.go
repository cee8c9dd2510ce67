package inventory

import (
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/rows/schema/objects"
)

// This file defines the facts of an item: those values of its catalog row that a restored copy must have too. They hold
// no number of a column and no OID of a user's object, since those change. A fact is a text such as "the type=1043 24",
// and an error quotes its phrase, which precedes the equals sign.

// comparison makes a fact of some columns of a catalog.
type comparison struct {
	kind, phrase string
	columns      []string
	applies      func(*objects.Object) bool // nil for always
}

// The facts that missing.sql states by itself.
const (
	hasDefault = "the default=1"
	isValid    = "the validity=1"
	hasParents = "the parent=1"
)

const (
	identityPhrase = "the identity"
	notNullPhrase  = "NOT NULL"
)

var comparisons = []comparison{
	{"table", "the kind", []string{"relkind", "relpersistence"}, nil},
	{"table", "the row security", []string{"relrowsecurity", "relforcerowsecurity"}, nil},
	{"column", notNullPhrase, []string{"attnotnull"}, isNotNull},
	{"column", "the type", []string{"atttypid", "atttypmod"}, hasBuiltInType},
	{"column", identityPhrase, []string{"attidentity"}, isLocal},
	{"column", "the generation", []string{"attgenerated"}, isLocal},
	{"index", "the uniqueness", []string{"indisunique"}, nil},
	{"index", "the columns", []string{"indnatts", "indnkeyatts"}, nil},
	{"constraint", "the kind", []string{"contype", "confmatchtype"}, nil},
	{"constraint", "the timing", []string{"condeferrable", "condeferred"}, nil},
	{"constraint", "the actions", []string{"confupdtype", "confdeltype"}, nil},
	{"trigger", "the events", []string{"tgtype"}, nil},
	{"trigger", "the state", []string{"tgenabled"}, nil},
	{"policy", "the kind", []string{"polcmd", "polpermissive"}, nil},
}

func isNotNull(column *objects.Object) bool { return column.Number("attnotnull") != 0 }

// columnName identifies a column across a table and its partitions, which number their columns differently.
type columnName struct {
	table objects.ID
	name  string
}

// notNullColumns returns the columns that are NOT NULL.
func notNullColumns(all objects.Snapshot) map[columnName]bool {
	columns := map[columnName]bool{}
	for _, o := range all {
		if o.Kind == "column" && isNotNull(o) {
			columns[columnName{o.Whole, o.Name}] = true
		}
	}
	return columns
}

// withoutNotNull removes that fact. It is for a column whose NOT NULL comes from a partitioned table: PostgreSQL enforces it
// while the table has it, and the table may have lost it since.
func withoutNotNull(facts []string) []string {
	return slices.DeleteFunc(facts, func(fact string) bool { return strings.HasPrefix(fact, notNullPhrase+"=") })
}

// isLocal reports whether a column comes neither from a parent table nor from the type of a typed table.
func isLocal(column *objects.Object) bool { return !column.Inherited }

// hasBuiltInType reports whether a column's type has the same OID in every version of PostgreSQL.
func hasBuiltInType(column *objects.Object) bool {
	const firstGeneratedOID = 10000
	return uint32(column.Number("atttypid")) < firstGeneratedOID
}

// factsOf returns the facts of an item of some kind, apart from hasDefault.
func factsOf(kind string, o *objects.Object) (facts []string) {
	for _, c := range comparisons {
		if c.kind != kind || (c.applies != nil && !c.applies(o)) {
			continue
		}
		var values []string
		for _, column := range c.columns {
			values = append(values, fmt.Sprint(o.Number(column)))
		}
		facts = append(facts, c.phrase+"="+strings.Join(values, " "))
	}
	switch kind {
	case "table":
		facts = append(facts, hasParents)
	case "index", "constraint":
		facts = append(facts, isValid)
	}
	return facts
}

// expandFacts replaces each placeholder such as {index facts} with a list of expressions for the facts of that kind.
func expandFacts(sql string) string {
	expressions := map[string][]string{}
	for _, c := range comparisons {
		expression := fmt.Sprintf("'%s=' || concat_ws(' ', %s::int)", c.phrase, strings.Join(c.columns, "::int, "))
		expressions[c.kind] = append(expressions[c.kind], expression)
	}
	for kind, list := range expressions {
		sql = strings.Replace(sql, "{"+kind+" facts}", strings.Join(list, ", "), 1)
	}
	return sql
}

// needsOtherObject reports whether a fact may be lost with a sequence, a function or the like.
func needsOtherObject(fact string) bool {
	return fact == hasDefault || strings.HasPrefix(fact, identityPhrase)
}
