package rowhistory

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/stored"
	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file defines the request and its answer, finds the table and its key, and runs the steps in order.

// ErrKey says that the key of a Request cannot identify a row of the table.
var ErrKey = errors.New("invalid key")

// Condition is the value of one key column, as the user typed it.
type Condition struct {
	Column, Value string

	unfolded string // Column before it was folded to lower case; commands print columns without quotes
}

// Request names a row and a span of a lineage.
type Request struct {
	Table    pgcatalog.RelName // as of To, or else the last table that had the name
	Key      []Condition
	Branch   uint32
	From, To pg.LSN
	// Progress is told how many bytes of pages the current step of the search has read.
	Progress func(done, total int64)
}

// Kind says how a Version came about.
type Kind string

// The values of Kind.
const (
	Existing  Kind = "existing" // the row as it was at the start of the span
	Insert    Kind = "insert"
	Update    Kind = "update"
	Delete    Kind = "delete"    // the values are the last that the row had
	Rewritten Kind = "rewritten" // the table was rewritten, or its columns changed
)

// Version is the row after one transaction. Its texts are in the database's encoding.
type Version struct {
	Kind    Kind
	Commit  pageapi.Commit // zero for Existing, and for a Delete by DROP DATABASE
	Columns []string       // that the table had then
	Numbers []int          // of those columns; a rename keeps them
	Values  [][]byte       // as in rowchange.Change
	Note    string
}

// History is the answer to a Request.
type History struct {
	Table    pgcatalog.RelName
	Key      []Condition
	Encoding string    // of the database, as PostgreSQL names it
	Versions []Version // oldest first
	Notes    []string
}

// reader holds what all steps share.
type reader struct {
	Request
	pages    *pageapi.Client
	past     pageread.Lineage
	catalogs pgcatalog.Source
	database pg.Oid
	table    pg.Oid
	key      []int // the numbers of the key columns in the table, in the order of Request.Key
	history  History
}

// Read returns all versions of a row, or an error. The caller must keep garbage collection away from the span.
func Read(ctx context.Context, src *rowchange.Source, req Request) (*History, error) {
	r := &reader{Request: req, pages: src.Pages, past: pageread.NewLineage(src.Pages, req.Branch), history: History{Key: slices.Clone(req.Key)}}
	r.catalogs = tabledef.Cached(datadir.CatalogSource(r.past), math.MaxInt)
	var err error
	// Convert the name from UTF-8 to its database's encoding.
	if r.Table, err = src.Spell(ctx, r.Table, r.at(r.To)); err != nil {
		return nil, err
	}
	named, err := r.findTable(ctx)
	if err != nil {
		return nil, err
	}
	periods, err := r.periods(ctx, named)
	if err != nil {
		return nil, err
	}
	if err := r.findKey(ctx, src, periods); err != nil {
		return nil, err
	}
	todo := slices.DeleteFunc(slices.Clone(periods), func(p *period) bool { return r.keyOf(p) == nil })
	for _, p := range todo {
		if p.unreadable != "" {
			return nil, fmt.Errorf("the rows of %s cannot be read from %s to %s: %s; use --from or --to to leave that span out",
				r.history.Table, p.from, p.to, p.unreadable)
		}
	}
	// Read the periods from the newest to the oldest. A clone at the end of one period, the host, also serves the
	// earlier ones for as long as it has their types. A key that is invalid for the newest type is the user's mistake.
	// For an older type, it only means that no row had the key then.
	for newest := true; len(todo) > 0; newest = false {
		host := todo[len(todo)-1]
		err := r.withPrinter(ctx, src, host.to, func(out *stored.Printer) error {
			r.history.Encoding = out.Conn.ParameterStatus("server_encoding")
			for ; len(todo) > 0 && todo[len(todo)-1].printableAt(host.definition); todo = todo[:len(todo)-1] {
				p := todo[len(todo)-1]
				err := r.readPeriod(ctx, p, out)
				switch invalid, ok := errors.AsType[invalidValue](err); {
				case ok && newest && p == host:
					return fmt.Errorf("%w: %w", ErrKey, invalid)
				case ok:
					r.note("from %s to %s the key's type did not have this value: %v", p.from, p.to, invalid)
				case err != nil:
					return err
				}
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	if r.history.Versions, err = r.versions(ctx, periods); err != nil {
		return nil, err
	}
	return &r.history, nil
}

// withPrinter runs fn with a printer on a new clone.
func (r *reader) withPrinter(ctx context.Context, src *rowchange.Source, at pg.LSN, fn func(*stored.Printer) error) error {
	return src.Clone(ctx, r.at(at), func(config *pgconn.Config) error {
		out, err := stored.OpenPrinter(ctx, config, r.database)
		if err != nil {
			return err
		}
		defer out.Conn.Close(ctx)
		return fn(out)
	})
}

func (r *reader) at(lsn pg.LSN) pageapi.Position { return pageapi.Position{Branch: r.Branch, LSN: lsn} }

func (r *reader) note(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(r.history.Notes, text) {
		r.history.Notes = append(r.history.Notes, text)
	}
}

// findTable resolves the table's name, and returns an LSN at which the table had it.
func (r *reader) findTable(ctx context.Context) (pg.LSN, error) {
	names, err := pgcatalog.OpenNames(ctx, r.catalogs, r.To)
	if err != nil {
		return 0, err
	}
	at := r.To
	named, err := names.Lookup(ctx, r.Table)
	if errors.Is(err, pgcatalog.ErrNoRelation) {
		lives, findErr := pgcatalog.Find(ctx, datadir.CatalogHistory(r.past), r.To, r.Table)
		if findErr != nil {
			return 0, findErr
		}
		if len(lives) == 0 {
			return 0, err
		}
		for _, other := range lives {
			if other.RelName != lives[0].RelName {
				return 0, fmt.Errorf("%w: it may mean %s or %s", pgcatalog.ErrAmbiguous, lives[0].RelName, other.RelName)
			}
		}
		// lives has the most recent table first. Last is the last position at which it had the name.
		at = lives[0].Last
		if names, err = pgcatalog.OpenNames(ctx, r.catalogs, at); err != nil {
			return 0, err
		}
		named, err = names.Lookup(ctx, lives[0].RelName)
	}
	switch {
	case err != nil:
		return 0, err
	case !slices.Contains([]string{"table", "partitioned table", "materialized view"}, named.Kind):
		return 0, fmt.Errorf("%s is not a table that stores rows: its kind is %q", named.RelName, named.Kind)
	case named.Oid < pg.FirstNormalOid:
		return 0, fmt.Errorf("%s is a system catalog; row history is for users' tables", named.RelName)
	}
	r.history.Table, r.database, r.table = named.RelName, named.File.DB, named.Oid
	return at, nil
}

// findKey looks the key's columns up in the table's last definition. From there they are followed by number.
func (r *reader) findKey(ctx context.Context, src *rowchange.Source, periods []*period) error {
	var last *period
	for _, p := range periods {
		if p.exists() {
			last = p
		}
	}
	if last == nil {
		return fmt.Errorf("%w: %s did not exist from %s to %s", pgcatalog.ErrNoRelation, r.history.Table, r.From, r.To)
	}
	for n, k := range r.Key {
		i, err := r.findColumn(ctx, src, last, k.Column)
		if err != nil {
			return err
		}
		if k.unfolded != k.Column && i < 0 {
			r.history.Key[n].Column = k.unfolded
			i, err = r.findColumn(ctx, src, last, k.unfolded)
			if err != nil {
				return err
			}
		} else if k.unfolded != k.Column && slices.Contains(last.columnNames(), k.unfolded) {
			r.note(`%s is read as the column %s, as in psql; for the other one, write '"%[1]s"'`, k.unfolded, k.Column)
		}
		if i < 0 {
			return fmt.Errorf("%w: %s has no stored column %q; it has %q", ErrKey, r.history.Table, k.Column, last.columnNames())
		}
		if slices.Contains(r.key, last.columns[i].Number) {
			return fmt.Errorf("%w: column %q is specified more than once", ErrKey, k.Column)
		}
		r.key = append(r.key, last.columns[i].Number)
	}
	if first := slices.IndexFunc(periods, func(p *period) bool { return r.keyOf(p) != nil }); first > 0 {
		if periods[first-1].exists() {
			r.note("a key column was added at %s; to see earlier versions, use other columns", periods[first].from)
		} else {
			r.note("the table was created at %s; to see an earlier table of that name, use --to %s", periods[first].from, periods[first-1].to)
		}
	}
	return nil
}

// findColumn returns the position in p.columns of a name in UTF-8, or -1.
func (r *reader) findColumn(ctx context.Context, src *rowchange.Source, p *period, name string) (int, error) {
	i := slices.Index(p.columnNames(), name)
	if i >= 0 || utf8.RuneCountInString(name) == len(name) {
		return i, nil
	}
	err := r.withPrinter(ctx, src, p.to, func(out *stored.Printer) error { // the database may have another encoding
		encoded, err := session.Encode(ctx, out.Conn, name)
		i = slices.Index(p.columnNames(), encoded)
		return err
	})
	return i, err
}

// keyOf returns the positions of the key columns in p.columns, or nil if the table lacks one of them.
func (r *reader) keyOf(p *period) []int {
	positions := make([]int, len(r.key))
	for i, number := range r.key {
		if positions[i] = p.position(number); positions[i] < 0 {
			return nil
		}
	}
	return positions
}

// readPeriod sets p.tuples to the tuples that had the key in a period, in the order of their commits. It searches each
// leaf, fetches the TOAST values, and has the clone print the rows in batches. Tuples that only their own transaction
// saw are kept without text, because their headers tell an insert or a delete from an update of the key.
func (r *reader) readPeriod(ctx context.Context, p *period, out *stored.Printer) error {
	defer func() { p.span = nil }() // release its caches
	var k key
	for i, position := range r.keyOf(p) {
		part, err := newKeyPart(ctx, out, p.columns[position], r.Key[i].Value)
		if err != nil {
			return err
		}
		// An index on the column can be searched only if the clone sorts its values as the primary did.
		if part.sortable, err = r.sortsAlike(ctx, p, out, p.columns[position]); err != nil {
			return err
		}
		k = append(k, keyColumn{position, part})
	}
	var tuples []*tuple
	for i := range p.leaves {
		found, err := r.search(ctx, p, &p.leaves[i], k)
		if err != nil {
			return fmt.Errorf("could not read table %s: %w", p.leaves[i].name, err)
		}
		for _, v := range found {
			tuples = append(tuples, &tuple{Version: v, leaf: &p.leaves[i]})
		}
	}
	slices.SortFunc(tuples, func(a, b *tuple) int { return cmp.Compare(a.Born.End, b.Born.End) })
	var attributes []tabledef.Attribute
	for _, c := range p.columns {
		attributes = append(attributes, c.Attribute)
	}
	var rows [][][]byte
	var visible []*tuple
	size := 0
	toast := &toastReader{reader: r}
	for i, t := range tuples {
		if t.transient() {
			p.tuples = append(p.tuples, t)
		} else {
			row, err := toast.row(ctx, t, max(t.Born.End, p.from))
			if err != nil {
				return fmt.Errorf("could not read tuple %s of table %s at %s: %w", t.TID, t.leaf.name, t.Seen, err)
			}
			// The search could not test key values in the TOAST table. Seen is the last LSN at which the page had the
			// tuple, so one that did not die must be seen at the period's end.
			if ok, err := k.matchesRow(ctx, row); err != nil {
				return err
			} else if ok && t.Died.End == 0 && t.Seen != p.to { // only the tuples that have the key are followed to their end
				return fmt.Errorf("tuple %s of table %s disappeared after %s without a committed deletion; the table or its index may be corrupt",
					t.TID, t.leaf.name, t.Seen)
			} else if ok {
				rows, visible, p.tuples = append(rows, row), append(visible, t), append(p.tuples, t)
				for _, v := range row {
					size += len(v)
				}
			}
		}
		if len(rows) > 0 && (size > stored.BatchBytes || i == len(tuples)-1) {
			texts, err := out.Print(ctx, attributes, rows)
			if err != nil {
				return fmt.Errorf("could not print the row: %w", err)
			}
			for j, t := range visible {
				t.text = texts[j]
			}
			rows, visible, size = nil, nil, 0
		}
	}
	return nil
}
