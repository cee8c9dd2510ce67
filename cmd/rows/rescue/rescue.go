package rescue

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/sequences"
	"everpage/cmd/rows/sqlscript"
)

// This file has what all methods share: the request and result for a table, and the job that copies its rows.

// Request names the table and says how its rows are written. Names are in UTF-8.
type Request struct {
	Table string // NAME or SCHEMA.NAME, quoted as in SQL where needed
	As    string // the name of the target table, unquoted, in the source table's schema; empty means NAME_rescued

	Append          bool // the target table exists
	AllowDuplicates bool // append even if no unique key identifies the rows that the target already has
	SkipConflicts   bool // keep the target's version of a row or large object that differs, instead of failing
	TrustKeys       bool // where the history cannot tell, a row that has the key of an old one is the same row
	RefuseCasts     bool // fail instead of writing values that no witness of a migration has confirmed
}

// Result reports what was copied. Its texts are in UTF-8.
type Result struct {
	Table        string `json:"table"`
	As           string `json:"as"`
	Rows         int64  `json:"rows"`    // written
	Present      int64  `json:"present"` // not written, because the target had an identical row
	Skipped      int64  `json:"skipped"` // not written, because of a conflict
	LargeObjects int64  `json:"large_objects"`

	Needs  []string `json:"needs"`   // types that the target database must have
	Lacks  []string `json:"lacks"`   // parts of the definition that are not copied
	UsedBy []string `json:"used_by"` // views and foreign keys that referred to the original
	Notes  []string `json:"notes"`

	Warnings []string `json:"warnings,omitempty"` // of appended rows that may be wrong

	// Tables has a result for each table, if several or definitions were asked for. The counts above are then totals, and
	// Table and As are empty unless a single table was named.
	Tables []Result `json:"tables,omitempty"`

	// With definitions. A script decides on these when it runs.
	Created  []string `json:"created,omitempty"`  // objects, without their parts
	Existing []string `json:"existing,omitempty"` // objects that went with the tables, but that the destination has

	// With columns. A script reports the rows without a counterpart when it runs.
	Columns      []string   `json:"columns,omitempty"`
	AddedSince   *Unmatched `json:"added_since,omitempty"`   // rows of the destination that got no values
	DeletedSince *Unmatched `json:"deleted_since,omitempty"` // rescued rows whose values were not written
}

func (r *Result) add(table Result) {
	r.Tables = append(r.Tables, table)
	r.Rows, r.Present, r.Skipped, r.LargeObjects = r.Rows+table.Rows, r.Present+table.Present, r.Skipped+table.Skipped, r.LargeObjects+table.LargeObjects
}

// convert replaces all texts. Afterwards no list of texts is nil.
func (r *Result) convert(display func(string) string) {
	r.Table, r.As = display(r.Table), display(r.As)
	lists := []*[]string{&r.Needs, &r.Lacks, &r.UsedBy, &r.Notes, &r.Warnings, &r.Created, &r.Existing, &r.Columns}
	if r.AddedSince != nil {
		lists = append(lists, &r.AddedSince.Keys, &r.DeletedSince.Keys)
	}
	for _, list := range lists {
		converted := make([]string, len(*list))
		for i, text := range *list {
			converted[i] = display(text)
		}
		*list = converted
	}
	for i := range r.Tables {
		r.Tables[i].convert(display)
	}
}

// NotFoundError says that there was no such table.
type NotFoundError struct{ Table string }

func (e *NotFoundError) Error() string {
	return "table " + e.Table + " did not exist at the recovery target"
}

// absentError is the NotFoundError of a schema or a column.
type absentError struct{ what, typed string }

func (e *absentError) Error() string {
	return e.what + " did not exist at the recovery target" + hint.Capitals(e.typed)
}

func (e *absentError) Unwrap() error { return &NotFoundError{} }

// sink receives the statements and rows of one transaction.
type sink interface {
	exec(ctx context.Context, sql string) error
	// copy adds the rows that query returns on the source to the given columns of a table, and returns their number.
	copy(ctx context.Context, table string, columns []string, query string) (int64, error)
	// fill creates or appends to the target table of a job.
	fill(ctx context.Context, j *job) error

	// connected reports whether statements run at once. Otherwise query cannot see the destination.
	connected() bool
	// query returns the rows of a query. A script returns none, and has psql print them.
	query(ctx context.Context, sql string) ([][]string, error)
}

// job is the rescue of one table. Its texts are in the encoding of the source's session.
type job struct {
	Request
	defaultName bool // the user did not choose As
	source      *source
	table       *table
	sink        sink
	result      Result
	history     history
	batch       []*job // all jobs of a copier, in order
}

// load calls copyRows inside a transaction of the source, and then copies the large objects that the rows refer to.
func (j *job) load(ctx context.Context, copyRows func() error) error {
	return j.source.inCheckedTransaction(ctx, j.table, func() error {
		if err := j.source.checkStored(ctx, j.table); err != nil {
			return err
		}
		if err := copyRows(); err != nil {
			return err
		}
		return j.copyLargeObjects(ctx)
	})
}

// allTargetRows takes the place of a query for the rescued rows.
const allTargetRows = ""

// advanceSequences advances the target's sequences past the rescued values. rows is a query for those, or allTargetRows.
func (j *job) advanceSequences(ctx context.Context, rows string) error {
	return j.result.advanceSequences(ctx, j.sink, j.history.sequences, sequences.Table{Name: j.target(), Rows: rows})
}

func (r *Result) advanceSequences(ctx context.Context, to sink, earlier []sequences.State, tables ...sequences.Table) error {
	advance := func() error { return to.exec(ctx, sequences.Advance(tables, earlier)) }
	if err := underSettings(ctx, to, useComparisonSettings, advance); err != nil {
		return err
	}
	notes, err := firstColumn(to.query(ctx, sequences.Notes))
	r.Notes = append(r.Notes, notes...)
	return err
}

// underComparisonSettings runs fn, whose statements read rows of the target. The database's search path follows
// pg_catalog, so they must qualify what has no exact match there.
func (j *job) underComparisonSettings(ctx context.Context, fn func() error) error {
	return underSettings(ctx, j.sink, useComparisonSettings, fn)
}

// copyRows copies the given columns of all rows into a table.
func (j *job) copyRows(ctx context.Context, into string, columns []column) (int64, error) {
	return j.copyQuery(ctx, into, columns, j.table.query(columns))
}

// copyQuery copies the result of a query on the source into some columns of a table, and returns the number of rows.
func (j *job) copyQuery(ctx context.Context, into string, columns []column, query string) (rows int64, err error) {
	err = underSettings(ctx, j.sink, useCopySettings, func() error {
		return j.source.underPathOf(ctx, j.table, func() (err error) {
			rows, err = j.sink.copy(ctx, into, quotedNames(columns), query)
			return err
		})
	})
	return rows, err
}

// create makes the target table and fills it. No role can read it that could not read all rows of the original, whatever
// the target's default privileges are.
func (j *job) create(ctx context.Context) (err error) {
	sql := fmt.Sprintf("CREATE TABLE %s (%s\n);\n", j.target(), definitions(j.table.columns))
	sql += sqlscript.Do(fmt.Sprintf(`DECLARE
    rescued regclass := %s;
    readers text[] := ARRAY[%s]::text[];
    who text;
BEGIN
    FOR who IN SELECT DISTINCT %s FROM pg_class, aclexplode(relacl) WHERE oid = rescued AND grantee <> relowner LOOP
        IF NOT readers && ARRAY[who, 'PUBLIC'] THEN
            EXECUTE format('REVOKE ALL ON %%s FROM %%s', rescued, who);
        END IF;
    END LOOP;
END`, session.Literal(j.target()), sqlscript.Literals(j.table.readers), sqlscript.GranteeName))
	if err := j.sink.exec(ctx, sql); err != nil {
		return err
	}
	// A column is misread if its enum or composite type has changed so that old text would mean another value.
	if err := j.keepMisreadAsText(ctx); err != nil {
		return err
	}
	if err := j.copyUnpublished(ctx, j.target()); err != nil || !j.table.rowSecurity {
		return err
	}
	j.note("row security is enabled on the new table, as on the original; it has no policy, so only its owner sees rows")
	return j.sink.exec(ctx, "ALTER TABLE "+j.target()+" ENABLE ROW LEVEL SECURITY")
}

const (
	rescuedSuffix = "_rescued" // of the default name of the target table
	maxName       = 63         // bytes, at which PostgreSQL truncates an identifier
)

// chooseName sets j.As. The default shortens the table's name where needed, never the suffix.
func (j *job) chooseName(ctx context.Context) (err error) {
	if given := j.As; given != "" {
		if j.As, err = session.Encode(ctx, j.source.conn, given); err != nil || j.As == j.table.name {
			return err
		}
		switch j.As = strings.TrimPrefix(j.As, j.table.schema+"."); {
		case j.As == "" || (j.As != j.table.name && strings.Contains(j.As, ".")):
			return fmt.Errorf("--as %s is not a table name in schema %s: the rows go into the schema of the original", given, j.table.schema)
		case len(j.As) > maxName:
			return fmt.Errorf("the name %q is longer than %d bytes: choose a shorter one for --as", given, maxName)
		}
		return nil
	}
	stem, err := j.source.shorten(ctx, j.table.name, maxName-len(rescuedSuffix))
	j.As = stem + rescuedSuffix
	return err
}

// target returns the qualified and quoted name of the table that the job writes.
func (j *job) target() string { return pgx.Identifier{j.table.schema, j.As}.Sanitize() }

func (j *job) note(text string) {
	if !slices.Contains(j.result.Notes, text) {
		j.result.Notes = append(j.result.Notes, text)
	}
}

// report completes the result.
func (j *job) report() Result {
	t, r := j.table, j.result
	if len(t.inheritanceChildren) > 0 {
		r.Notes = append(r.Notes, "rows of the tables that inherit from it are not included; rescue each of them by name: "+strings.Join(t.inheritanceChildren, ", "))
	}
	r.Table, r.As = t.schema+"."+t.name, t.schema+"."+j.As
	r.Needs, r.Lacks, r.UsedBy = t.needs, t.lacks, t.usedBy
	return r
}
