package rowchange

import (
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file defines what callers pass in and get back.

// Source is the history that changes are read from.
type Source struct {
	Pages *pageapi.Client
	// Clone runs fn on a private clone at a position, as clone.Pool.Once does. Calls may run concurrently.
	Clone func(ctx context.Context, at pageapi.Position, fn func(*pgconn.Config) error) error
}

// LSNs with a special meaning.
const (
	latestLSN pg.LSN = 0 // as a position: the end of the lineage
	allBlocks pg.LSN = 0 // as a since: no earlier LSN is known, so every block is read
)

// inSpan is false for the zero commit, which stands for one before or after the span.
func inSpan(c mvcc.Commit) bool { return c.End != 0 }

func (s *Source) moment(ctx context.Context, branch uint32, lsn pg.LSN) (*pageread.Moment, error) {
	return pageread.Open(ctx, s.Pages, branch, lsn)
}

// Transaction is a committed transaction. Xids repeat; Branch and End identify it.
type Transaction struct {
	XID             pg.TransactionID
	Subtransactions []pg.TransactionID // those that committed with it
	Branch          uint32
	WritesAfter     pg.LSN // all its writes end after this LSN; 0 if it began before the retained history
	Start, End      pg.LSN // of its commit record: it is invisible at Start and visible at End
	Time            pg.Timestamp
	Note            string // says so if it was found on another lineage than main
	// KnownWithoutDDL is set if the nodes' notes show it to have run no DDL. Find does not set it.
	KnownWithoutDDL bool

	files []pg.RelFileLocator // the heap files that it wrote, if it is KnownWithoutDDL
}

func (t *Transaction) foundOffMain() bool { return t.Note != "" }

// WroteTypesIn returns the database in which a transaction without DDL wrote types or constraints, or 0. Those are usually
// of temporary tables, but beside one of these the nodes cannot recognize DDL on a domain.
func (t *Transaction) WroteTypesIn() pg.Oid {
	for _, file := range t.files {
		if file.Rel == pgType || file.Rel == pgConstraint {
			return file.DB
		}
	}
	return 0
}

// Span is two positions of a lineage to compare.
type Span struct {
	Branch   uint32
	From, To pg.LSN
	// Since is at or before From. The transactions that commit in (From, To] wrote nothing up to it, so only blocks with
	// a later version are read. If it is 0, all blocks are.
	Since pg.LSN
}

// Column is a column of a Table. Its texts are in the database's encoding.
type Column struct {
	Number    int // pg_attribute.attnum in this table
	Name      string
	Type      string // as format_type prints it under the search path pg_catalog
	Generated bool
	Identity  byte   // pg_attribute.attidentity: 'a' for ALWAYS, 'd' for BY DEFAULT, or 0
	Added     bool   // it does not exist at the earlier position: Old has nil, unless another transaction set it
	Dropped   bool   // it does not exist at the later position: New has nil
	Missing   []byte // of an Added column: the value that rows get without being written; nil for NULL
	// OldName and OldType are those at the earlier position, if they differ.
	OldName, OldType string
}

// Table is a table that stores rows, or the root of a partition tree. It is described as of the later position, or the
// earlier one if it was dropped. Its texts are in the database's encoding.
type Table struct {
	Database, Schema, Name string
	DatabaseOID, OID       pg.Oid
	Encoding               string // of the database, as PostgreSQL names it
	Root                   *Table // of its partition tree; nil unless it is a partition
	Materialized           bool   // it is a materialized view
	// Columns omits virtual generated columns. A partition has them in the order of its Root.
	Columns []Column
	// Key has the indexes in Columns of the primary key, or else of a unique index on columns that are NOT NULL.
	Key []int
}

// String names the table as psql does, with its schema and without its database.
func (t *Table) String() string {
	return pgcatalog.RelName{Schema: t.Schema, Relation: t.Name}.String()
}

// Quoted is the qualified name for use in SQL.
func (t *Table) Quoted() string { return pgx.Identifier{t.Schema, t.Name}.Sanitize() }

// Top returns the root of the table's partition tree, or the table itself.
func (t *Table) Top() *Table {
	if t.Root != nil {
		return t.Root
	}
	return t
}

// KeyNumbers returns the attnums of the key.
func (t *Table) KeyNumbers() (numbers []int16) {
	for _, i := range t.Key {
		numbers = append(numbers, int16(t.Columns[i].Number))
	}
	return numbers
}

// Kind says what happened to a row.
type Kind = rowlife.Kind

// The values of Kind.
const (
	Insert = rowlife.Insert
	Update = rowlife.Update
	Delete = rowlife.Delete
)

// Change is the net change of one row.
type Change struct {
	Table *Table // that has New; for a Delete, that had Old
	Moved *Table // the partition that had Old, if an Update moved the row to another; else nil
	Kind  Kind
	// Old and New have a value for each of Table.Columns: nil for NULL, or else the type's text output under
	// session.Params with time zone UTC, in the database's encoding. Old is nil for an Insert, New for a Delete.
	Old, New       [][]byte
	OldTID, NewTID heap.TID
	// OldXmin and NewXmin are as stored in the tuples, even if those are frozen.
	OldXmin, NewXmin pg.TransactionID
	// XID is the newest selected transaction that changed the row, or 0 in a comparison of two positions. NewTID is
	// valid at the end of its commit record, in the file that the table had then.
	XID pg.TransactionID
	// Unwritten marks an Update of a row that only lost values to dropped columns.
	Unwritten bool
	// Link relates the two versions of an Update. For a Delete it is Unknown if the row may live on as an inserted one.
	// It is not set in a comparison of two positions.
	Link rowlife.Link
	// Steps is the row's life from its first selected change through its last, which the fields above describe. For a
	// single transaction it is set only with Filter.Lives.
	Steps []Step
	Last  Place // with Steps: the row's last version, also if that was deleted

	Absences []Absence // only with Filter.Lives

	deleted heap.Tuple // of a Delete, if it is at hand; it becomes Last.Tuple
}

// Absence says that one selected transaction deleted a row, which a later one inserted again with equal values.
type Absence struct {
	XID  pg.TransactionID // of the deletion
	Last Place            // the deleted version
}

// Step is an event of a row's life, and the versions before and after it.
type Step struct {
	rowlife.Event
	From, To Place
}

// Place locates a version of a row. It is zero if there is none.
type Place struct {
	Table *Table
	TID   heap.TID
	Xmin  pg.TransactionID
	At    pg.LSN     // at which it is visible
	Tuple heap.Tuple // may be nil; it saves a read
}

// EventKind says what happened in an Event.
type EventKind string

// The values of EventKind.
const (
	Created   EventKind = "create"   // its rows come as inserts
	Dropped   EventKind = "drop"     // its rows come as deletes
	Truncated EventKind = "truncate" // its rows come as deletes
	Rewritten EventKind = "rewrite"  // its rows were copied to a new file, and are compared by key
	Altered   EventKind = "alter"    // its name or columns changed
	Attached  EventKind = "attach"   // it became a partition
	Detached  EventKind = "detach"   // it stopped being a partition
	OtherDDL  EventKind = "ddl"      // other system catalogs changed
)

// Event is a change that is not one of rows.
type Event struct {
	Kind     EventKind
	Database string // empty for the shared catalogs
	Table    string // as Table.String prints it; for OtherDDL, the system catalog that changed
	OID      pg.Oid // of Table

	Columns []ColumnEvent // with Altered

	Encoding string // of Table, as in Table.Encoding
}

// Unreadable is a table whose changes are unknown, or known only in part.
type Unreadable struct {
	Database string
	Table    string // as Table.String prints it
	Reason   string
	Encoding string // of Table, as in Table.Encoding
	Err      error  // the failure that Reason describes, if there was one
}

// Count is the number of changed rows of a table. A row that moved counts for the partition that it moved to.
type Count struct {
	Table                      *Table
	Inserted, Updated, Deleted int64
}

// Report is what a comparison found besides the rows themselves.
type Report struct {
	Tables     []Count // those with changed rows, in the order of their changes
	Events     []Event
	Unreadable []Unreadable // if there are any, the answer is incomplete
	Notes      []string
	// Unchanged counts the written rows that end as they began: updates left them with their first values, or one
	// transaction inserted them and another deleted them.
	Unchanged int64
}

// Filter selects tables. The zero value selects those of all databases.
type Filter struct {
	// Tables are looked up at both positions. A table includes its partitions and the tables that inherit from it. A
	// name that exists at neither position is a pgcatalog.ErrNoRelation.
	Tables []pgcatalog.RelName
	// IncludeUnchanged adds the rows that were written again with the same values, as Updates whose Old and New are equal.
	IncludeUnchanged bool
	// IncludeDroppedValues adds the rows that lost a value to a dropped column, as Updates that have the value in Old. NULL
	// counts as a value if another column took the name.
	IncludeDroppedValues bool
	// MayHaveSuccessor, unless nil, reports whether another column may have taken a dropped one's name after the changes.
	MayHaveSuccessor func(*Table, *Column) bool
	// OnCanceled, unless nil, is called for each row that several of the transactions wrote, and that they left deleted
	// or with its first values. Such a row may have no Change.
	OnCanceled func()
	// Lives makes every Change that of one row. A row that was replaced under its key then comes as a Delete and an
	// Insert.
	Lives bool
	// Undos, unless nil, labels the Steps.
	Undos *undomark.Marks
	// TrustKeys is --trust-keys: where a rewrite leaves doubt, rows with equal keys count as the same.
	TrustKeys bool
	// Progress, unless nil, is told how many pages have been read. The total may grow.
	Progress func(done, total int64)

	onWrittenRow func(WrittenRow) // receives the rows of Source.Writes, in place of their net changes
}

// Activity is what one transaction did to a table. Its counts are net, but only rows of one partition that were deleted
// and inserted with the same key are paired: unlike in Changes, a row that moved counts as deleted and inserted.
type Activity struct {
	XID        pg.TransactionID
	Start, End pg.LSN // of its commit record
	Time       pg.Timestamp
	Tables     []Count // the table, or its partitions; only their names and OIDs are set
	Events     []Event
}

// TableHistory lists the transactions that changed a table.
type TableHistory struct {
	Transactions []Activity // in commit order
	Unreadable   []Unreadable
	Notes        []string
}
