package undo

import (
	"context"
	"fmt"
	"hash/crc32"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/read/stored"
	"everpage/cmd/rows/read/tabledef"
	"everpage/cmd/rows/spoolfile"
	"everpage/cmd/rows/trace/rowtrace"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file finds out which rows the referenced keys stood for. adoption.go checks the planned rows against that.

const tenuresTable = "pg_temp.everpage_tenures"

// tenures are those of one key of a table.
type tenures struct {
	id   string
	rows [][]byte // each is the text of an array: until, life, and the key's values

	unprinted []rowtrace.Tenure // their keys need a server
}

// readTenures sets those of the references that the undo restores.
func (p *Plan) readTenures(ctx context.Context, tracer *rowtrace.Tracer, references []*reference) error {
	byKey, columns := map[string][]*reference{}, map[*batch][]int{}
	for _, r := range references {
		b := r.batch
		if r.dropped == "" {
			positions := keyPositions(r.child, b.table)
			if !b.has(insertRow) && len(b.returned) == 0 && !slices.ContainsFunc(positions, func(i int) bool { return element(b.updated, i) }) {
				continue
			}
			columns[b] = append(columns[b], positions...)
		}
		id := fmt.Sprint(r.parent.OID, r.parent.KeyNumbers(), r.notValid, tracer.From)
		byKey[id] = append(byKey[id], r)
	}
	if len(byKey) == 0 {
		return nil
	}
	wanted, err := oldValues(columns)
	if err != nil {
		return err
	}
	unprinted := map[pg.LSN][]*tenures{}
	for id, group := range byKey {
		first := group[0]
		clamp := func(at pg.LSN) pg.LSN { return min(max(at, tracer.From), tracer.Until.LSN) }
		search := rowtrace.KeySearch{Parent: first.parent, At: clamp(first.at), Last: clamp(p.Set.Last().Start), Wanted: wanted, Vacated: first.notValid}
		if slices.ContainsFunc(group, func(r *reference) bool { return r.dropped != "" }) {
			search.Wanted = nil
		}
		list := &tenures{id: id}
		err := tracer.Tenures(ctx, search, func(t rowtrace.Tenure) error {
			if texts, ok := t.Texts(); ok {
				p.addTenure(list, t, texts)
			} else {
				list.unprinted = append(list.unprinted, t)
			}
			return nil
		})
		if err != nil {
			return fmt.Errorf("could not read the later changes of table %q: %w", first.parent, err)
		}
		if len(list.unprinted) > 0 {
			unprinted[search.At] = append(unprinted[search.At], list)
		}
		for _, r := range group {
			if len(list.rows)+len(list.unprinted) > 0 {
				r.tenures = list
			}
		}
	}
	for at, lists := range unprinted {
		err := p.Source.Clone(ctx, pageapi.Position{Branch: p.Now.Branch, LSN: at}, func(config *pgconn.Config) error {
			return p.printTenures(ctx, config, p.databaseAt(p.databaseOID, at), lists)
		})
		if err != nil {
			return fmt.Errorf("could not print the keys of referenced rows: %w", err)
		}
	}
	return nil
}

func (p *Plan) addTenure(list *tenures, t rowtrace.Tenure, key [][]byte) {
	fields := [][]byte{strconv.AppendInt(nil, p.offset(t.Until), 10), strconv.AppendInt(nil, int64(t.Life), 10)}
	list.rows = append(list.rows, arrayText(append(fields, key...)))
}

// printTenures has a clone print the keys that need it.
func (p *Plan) printTenures(ctx context.Context, config *pgconn.Config, db pg.Oid, lists []*tenures) error {
	const maxRows = 4096
	printer, err := stored.OpenPrinter(ctx, config, db)
	if err != nil {
		return err
	}
	defer printer.Conn.Close(ctx)
	sameType := func(a, b tabledef.Attribute) bool { return a.Type == b.Type }
	for _, list := range lists {
		for rest := list.unprinted; len(rest) > 0; {
			var keys [][][]byte
			for len(keys) < min(maxRows, len(rest)) && slices.EqualFunc(rest[len(keys)].Types, rest[0].Types, sameType) {
				keys = append(keys, rest[len(keys)].Key)
			}
			texts, err := printer.Print(ctx, rest[0].Types, keys)
			if err != nil {
				return err
			}
			for i, key := range texts {
				p.addTenure(list, rest[i], key)
			}
			rest = rest[len(keys):]
		}
		list.unprinted = nil
	}
	return nil
}

// oldValues returns a test for the old values in some columns of batches. It has false positives.
func oldValues(columns map[*batch][]int) (_ func([]byte) bool, err error) {
	seen := make([]bool, 1<<22)
	slot := func(text []byte) *bool { return &seen[crc32.ChecksumIEEE(text)%uint32(len(seen))] }
	var fields [][]byte
	for b, positions := range columns {
		in := b.records()
		for range b.rows {
			if fields, err = spoolfile.ReadRecord(in, fields[:0]); err != nil {
				return nil, err
			}
			for _, i := range positions { // an unchanged column has only a new value
				*slot(element(fields[valuesField:], 2*i)) = true
				*slot(element(fields[valuesField:], 2*i+1)) = true
			}
		}
	}
	return func(text []byte) bool { return *slot(text) }, nil
}

// stageTenures returns the statements that create tenuresTable, or "" if there are no tenures.
func stageTenures(references []*reference) string {
	var sql strings.Builder
	seen := map[*tenures]bool{nil: true}
	for _, r := range references {
		if seen[r.tenures] {
			continue
		}
		seen[r.tenures] = true
		fmt.Fprintf(&sql, "INSERT INTO %s SELECT '%s', f::pg_catalog.text[] FROM pg_catalog.unnest(%s::pg_catalog.text[]) f;\n",
			tenuresTable, r.tenures.id, session.Literal(string(arrayText(r.tenures.rows))))
	}
	if sql.Len() == 0 {
		return ""
	}
	return fmt.Sprintf("CREATE TEMPORARY TABLE %[1]s (id pg_catalog.text, f pg_catalog.text[]) ON COMMIT DROP;\n%[2]sANALYZE %[1]s (id);\n", tenuresTable, &sql)
}

// query returns a subquery for the tenures, in which a life held a key in (after, until]. The last one of a key does not
// end: once a foreign key is dropped, children can outlive their parent and still mean it. parent is as for comparands.
func (t *tenures) query(width int, parent []column) string {
	values := make([]string, width)
	for i := range values {
		values[i] = fmt.Sprintf("f[%d]", 3+i)
	}
	keys := side{keys: comparands(values, parent)}
	return fmt.Sprintf(`(SELECT *, coalesce(pg_catalog.lag(last) OVER w, -1) AS after,
            CASE WHEN pg_catalog.lead(last) OVER w IS NULL THEN %[4]d ELSE last END AS until
        FROM (SELECT %[2]s, f[1]::bigint AS last, f[2]::int AS life FROM %[3]s WHERE id = '%[5]s') x
        WINDOW w AS (PARTITION BY %[1]s ORDER BY last))`,
		keys.keyNames("x"), keys.keyList(), tenuresTable, int64(math.MaxInt64), t.id)
}
