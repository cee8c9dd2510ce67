package rowhistory

import (
	"bytes"
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/read/stored"
	"everpage/pageapi/mvcc"
)

// This file compares stored values with the key that the user typed, both to descend an index and to pick tuples from a
// heap page.

// key is the key of a Request under the column types of one period.
type key []keyColumn

type keyColumn struct {
	position int // in definition.columns
	*keyPart
}

// keyPart compares values of a column with one that the user typed, by the default B-tree order of the column's type.
// The clone does that for all types but the most common ones. Values are passed as Content returns them.
type keyPart struct {
	printer  *stored.Printer
	column   column
	text     string                 // the typed value, as its type prints it
	local    func(value []byte) int // if the order is known here
	exact    bool                   // equal values have the bytes of text
	sortable bool                   // this machine's collation is the one that the primary's indexes were built with

	mu    sync.Mutex
	known map[string]int // the clone's earlier answers, by value
}

// maxKnown bounds keyPart.known.
const maxKnown = 100_000

// invalidValue says that a column's type has no such value.
type invalidValue struct{ error }

// newKeyPart has the clone parse the typed value, and chooses how to compare with it. Integers and UUIDs are ordered
// here. Text under a deterministic collation is tested for equality here, but ordered by the clone.
func newKeyPart(ctx context.Context, p *stored.Printer, c column, typed string) (*keyPart, error) {
	text, err := session.Encode(ctx, p.Conn, typed)
	if err != nil {
		return nil, invalidValue{err}
	}
	result := p.Conn.ExecParams(ctx, "SELECT $1", [][]byte{append([]byte{}, text...)}, []uint32{c.base}, nil, nil).Read()
	if e, ok := errors.AsType[*pgconn.PgError](result.Err); ok && strings.HasPrefix(e.Code, "22") { // data exception
		return nil, invalidValue{fmt.Errorf("column %q: %s", c.Name, e.Message)}
	} else if result.Err != nil {
		return nil, result.Err
	}
	c.Type = c.base // a domain's constraints may be newer than its values
	k := &keyPart{printer: p, column: c, text: string(result.Rows[0][0]), known: map[string]int{}}
	switch c.base {
	case typeInt2, typeInt4, typeInt8:
		want, err := strconv.ParseInt(k.text, 10, 64)
		k.local = func(v []byte) int { return cmp.Compare(integer(v), want) }
		return k, err
	case typeUUID:
		want, err := hex.DecodeString(strings.ReplaceAll(k.text, "-", ""))
		k.local = func(v []byte) int { return bytes.Compare(v, want) }
		return k, err
	}
	if c.Collation == 0 {
		return k, nil
	}
	rows, err := session.Query(ctx, p.Conn, "SELECT collisdeterministic FROM pg_collation WHERE oid = $1", fmt.Sprint(c.Collation))
	if err != nil || len(rows) == 0 {
		return nil, cmp.Or(err, fmt.Errorf("collation %d does not exist", c.Collation))
	}
	k.exact = rows[0][0] == "t" && (c.base == typeText || c.base == typeVarchar)
	return k, nil
}

func integer(v []byte) int64 {
	switch len(v) {
	case 2:
		return int64(int16(le.Uint16(v)))
	case 4:
		return int64(int32(le.Uint32(v)))
	}
	return int64(le.Uint64(v))
}

// compare returns -1, 0 or 1 for each value, as it sorts before, with or after the key.
func (k *keyPart) compare(ctx context.Context, values [][]byte) ([]int, error) {
	orders := make([]int, len(values))
	if k.local != nil {
		for i, v := range values {
			orders[i] = k.local(v)
		}
		return orders, nil
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.known) > maxKnown {
		clear(k.known)
	}
	var unknown [][]byte
	for _, v := range values {
		if _, ok := k.known[string(v)]; !ok {
			unknown = append(unknown, v)
		}
	}
	if len(unknown) > 0 {
		answers, err := k.printer.Compare(ctx, k.column.Attribute, unknown, k.text)
		if err != nil {
			return nil, fmt.Errorf("could not compare values of column %q: %w", k.column.Name, err)
		}
		for i, v := range unknown {
			k.known[string(v)] = answers[i]
		}
	}
	for i, v := range values {
		orders[i] = k.known[string(v)]
	}
	return orders, nil
}

// equal returns 0 for each value that equals the key.
func (k *keyPart) equal(ctx context.Context, values [][]byte) ([]int, error) {
	if !k.exact {
		return k.compare(ctx, values)
	}
	orders := make([]int, len(values))
	for i, v := range values {
		orders[i] = strings.Compare(string(v), k.text)
	}
	return orders, nil
}

// filter returns the tuples that have the key. It accepts a key value that is in the TOAST table, which can be read only
// once it is known when the tuple was visible; matchesRow decides then.
func (k key) filter(ctx context.Context, l *leaf, tuples []mvcc.Tuple) ([]mvcc.Tuple, error) {
	for _, c := range k {
		var wanted []mvcc.Tuple
		// l.source maps the table's columns to the leaf's, which a partition may number differently.
		position, inline, values := l.source[c.position], tuples[:0], make([][]byte, 0, len(tuples))
		for _, t := range tuples {
			stored, err := l.Values(t.Tuple, position+1)
			switch v := stored[position]; {
			case err != nil:
				return nil, err
			case v == nil:
			case c.column.External(v):
				wanted = append(wanted, t)
			default:
				if v, err = c.column.Content(v, nil); err != nil {
					return nil, err
				}
				inline, values = append(inline, t), append(values, v)
			}
		}
		orders, err := c.equal(ctx, values)
		if err != nil {
			return nil, err
		}
		for i, t := range inline {
			if orders[i] == 0 {
				wanted = append(wanted, t)
			}
		}
		tuples = append(tuples[:0], wanted...)
	}
	return tuples, nil
}

// matchesRow reports whether a row that has passed filter has the key, now that its TOAST values have been fetched.
func (k key) matchesRow(ctx context.Context, row [][]byte) (bool, error) {
	for _, c := range k {
		if orders, err := c.equal(ctx, row[c.position:][:1]); err != nil || orders[0] != 0 {
			return false, err
		}
	}
	return true, nil
}

// bestIndex returns a search of the index that narrows the key down most, or nil.
//
// That is a unique index whose columns are all in the key, or else the one with the most leading columns in it.
func (k key) bestIndex(l *leaf) *mvcc.Index {
	var best *mvcc.Index
	for _, x := range l.indexes {
		tree := &mvcc.Index{File: x.file}
		for _, c := range x.columns {
			i := slices.IndexFunc(k, func(part keyColumn) bool { return l.source[part.position] == c.position })
			if i < 0 || !k[i].sortable {
				break
			}
			tree.Key = append(tree.Key, mvcc.KeyColumn{Column: k[i].column.Column, Descending: c.descending, NullsFirst: c.nullsFirst, Compare: k[i].compare})
		}
		// x.width counts all key columns of the index, and x.columns only the leading ones that can be searched.
		if x.unique && len(tree.Key) == x.width {
			return tree
		}
		if len(tree.Key) > 0 && (best == nil || len(tree.Key) > len(best.Key)) {
			best = tree
		}
	}
	return best
}
