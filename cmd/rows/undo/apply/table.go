package apply

import (
	"slices"

	"github.com/jackc/pgx/v5"

	"everpage/wal/pg"
)

// This file describes a table of the destination, with its columns and constraints. definition.go reads that from the
// catalogs.

// table is the current definition of a table or partition tree. Its texts are SQL, except where noted.
//
// expiredPartitions has the partitions that held rows of the batch, and have been dropped or detached since. True means
// that those rows are conflicts. False means that the partition or the table has a successor, which may take them.
type table struct {
	oid               string // empty if the destination has no such table
	name              string
	schema            string // not quoted
	relation          string // not quoted
	fromItem          string // the FROM item for its rows, without those of inheritance children
	columns           []column
	constraints       []*constraint   // its unique indexes and exclusion constraints, and the foreign keys from and to it
	replicaTriggers   []string        // descriptions of the triggers and rules that fire in a replica session
	checks            []*constraint   // their child is the rows that violate them
	virtualColumns    []string        // select list items for its virtual generated columns
	expiredPartitions map[pg.Oid]bool // see above
	isPartition       bool            // it is a partition itself
	queries           []string        // that returned this definition
}

func (t *table) exists() bool { return t.oid != "" }

// partitioned tables are the only ones that are read without ONLY.
func (t *table) partitioned() bool { return t.fromItem == t.name }

// filter returns the columns for which keep is true.
func (t *table) filter(keep func(column) bool) []column {
	return slices.DeleteFunc(slices.Clone(t.columns), func(c column) bool { return !keep(c) })
}

// column is a stored column of a table. Its texts are SQL, except where noted.
type column struct {
	binding               // which columns of the batch have its values
	index          int    // in its table's columns
	slot           string // the suffix of its fields in the temporary tables
	number         int    // its attnum
	name           string // not quoted
	typ            string // with its modifiers
	baseType       string // its type without domains and modifiers, which accepts NULL and has the operators
	collate        string // a COLLATE clause, or ""
	generated      bool
	identityAlways bool // GENERATED ALWAYS AS IDENTITY
	notNull        bool
	hasDefault     bool   // it has a default: its own, its domain's, or as an identity column
	initialValue   []byte // the value that existing rows got when it was added; nil for NULL
	typeOID        string
	userType       bool          // its type is not built in
	catalogTypes   []catalogType // the types in it whose texts depend on the catalogs; see types.go
}

func (c column) quoted() string { return pgx.Identifier{c.name}.Sanitize() }

// castFromText converts a text expression to the column's base type. A domain might reject the NULL of a value that is
// not staged.
func (c column) castFromText(text string) string { return "(" + text + ")::" + c.baseType + c.collate }

// constraint compares the keys of two sets of rows, its sides. There are four kinds:
//
//   - A foreign key: each key of the child must be among those of the parent.
//   - A former foreign key is one from the history, which PostgreSQL does not enforce; see formerkeys.go.
//   - A unique or exclusion index: both sides are the same, and no two rows may match.
//   - A check has only a child, whose predicate selects the rows that violate it.
//
// Four fields keep a child from passing to another parent that has the same key:
//
//   - reusedKeys says when each key meant which row. An old reference is a conflict if its key would mean another one.
//   - unenforcedParent is the parent of a former key that no present one stands for, so that the program locks and
//     checks those parents too. The field parent of a former key is the same side, but is empty unless the undo has rows
//     of that table.
//   - targetChanged makes all old references conflicts, since nothing shows that the new target's keys mean the same rows.
//   - hasUnrevertedReferences widens the search for newer children, which keep a parent from handing its key back. It
//     normally skips rows with the xmin of an undone transaction. But such a row's reference may stay: if the undo
//     leaves its table out, if the transactions created that table, or if their update hides another transaction's
//     write.
type constraint struct {
	name                    string
	foreign                 bool
	reusedKeys              *reusedKeys // of a former one whose key values have stood for several rows; otherwise nil
	former                  bool        // it stands for a foreign key of the history, which is not enforced
	unenforcedParent        side        // of a former one: its parent, unless a present one stands for it
	hasUnrevertedReferences bool        // references that stay may have the xmin of a selected transaction
	targetChanged           bool        // it leads to another table or column than the old rows referred to
	child, parent           side
	operators               []string // by key column: compares the parent's key with the child's
	parentEquals            []string // by key column: compares two keys of the parent
	collations              []string // by key column: a COLLATE clause, or ""
	matchFull               bool     // of a foreign key
	nullsNotDistinct        bool     // of a unique index
	notValidName            string   // its name, not quoted, if it is not validated
	exemptsOldRows          bool     // it is NOT VALID and older than the transactions, so the old rows may violate it
	deferrable              bool
	temporal                bool // a foreign key with PERIOD
	usesDefaultEquality     bool // it is unique by the default equality of its keys
	identifiesRows          bool // it is unique on plain columns that are NOT NULL, over the whole table
}

func (k *constraint) hasReusedKeys() bool { return k.reusedKeys != nil }
func (k *constraint) isValidated() bool   { return k.notValidName == "" }

// side is the rows that one end of a constraint applies to.
type side struct {
	rootOID        string   // OID of the table or the root of its partition tree
	fromItem       string   // the FROM item of the table or partition that has the constraint
	foreign        bool     // the constraint is a foreign key
	partitionBound string   // the partition constraint, if it is a partition
	predicate      string   // of a partial index or a check; otherwise empty
	keys           []string // expressions
	columns        []int    // numbers, in the root, of the columns in keys and predicate
}

// exists is false for the zero side, which stands for an end that is gone or needs no check.
func (d side) exists() bool { return d.rootOID != "" }

func (d side) isPartition() bool { return d.partitionBound != "" }
func (d side) isPartial() bool   { return d.predicate != "" }

// usesColumn reports whether the side's keys or predicate read a column.
func (d side) usesColumn(c column) bool { return slices.Contains(d.columns, c.number) }
