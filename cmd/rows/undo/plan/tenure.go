package plan

import (
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/read/stored"
	"everpage/cmd/rows/read/tabledef"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/trace/rowtrace"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file finds out which rows the referenced keys stood for. adoption.go checks the planned rows against that.

// Tenures are those of one key of a table.
type Tenures struct {
	ID   string
	Rows [][]byte // each is the text of an array: until, life, and the key's values

	unprinted []rowtrace.Tenure // their keys need a server
}

// readTenures sets those of the references that the undo restores.
func (p *Plan) readTenures(ctx context.Context, tracer *rowtrace.Tracer, references []*Reference) error {
	byKey, columns := map[string][]*Reference{}, map[*Batch][]int{}
	for _, r := range references {
		b := r.Batch
		if r.Dropped == "" {
			positions := KeyPositions(r.Child, b.Table)
			if !b.Has(Insert) && len(b.Returned) == 0 && !slices.ContainsFunc(positions, func(i int) bool { return element(b.Updated, i) }) {
				continue
			}
			columns[b] = append(columns[b], positions...)
		}
		id := fmt.Sprint(r.Parent.OID, r.Parent.KeyNumbers(), r.NotValid, tracer.From)
		byKey[id] = append(byKey[id], r)
	}
	if len(byKey) == 0 {
		return nil
	}
	wanted, err := oldValues(columns)
	if err != nil {
		return err
	}
	unprinted := map[pg.LSN][]*Tenures{}
	for id, group := range byKey {
		first := group[0]
		clamp := func(at pg.LSN) pg.LSN { return min(max(at, tracer.From), tracer.Until.LSN) }
		search := rowtrace.KeySearch{Parent: first.Parent, At: clamp(first.At), Last: clamp(p.Outline.Set.Last().Start), Wanted: wanted, Vacated: first.NotValid}
		if slices.ContainsFunc(group, func(r *Reference) bool { return r.Dropped != "" }) {
			search.Wanted = nil
		}
		list := &Tenures{ID: id}
		err := tracer.Tenures(ctx, search, func(t rowtrace.Tenure) error {
			if texts, ok := t.Texts(); ok {
				p.addTenure(list, t, texts)
			} else {
				list.unprinted = append(list.unprinted, t)
			}
			return nil
		})
		if err != nil {
			return fmt.Errorf("could not read the later changes of table %q: %w", first.Parent, err)
		}
		if len(list.unprinted) > 0 {
			unprinted[search.At] = append(unprinted[search.At], list)
		}
		for _, r := range group {
			if len(list.Rows)+len(list.unprinted) > 0 {
				r.Tenures = list
			}
		}
	}
	for at, lists := range unprinted {
		err := p.Outline.Source.Clone(ctx, pageapi.Position{Branch: p.Outline.Now.Branch, LSN: at}, func(config *pgconn.Config) error {
			return p.printTenures(ctx, config, p.Outline.databaseAt(p.DatabaseOID, at), lists)
		})
		if err != nil {
			return fmt.Errorf("could not print the keys of referenced rows: %w", err)
		}
	}
	return nil
}

func (p *Plan) addTenure(list *Tenures, t rowtrace.Tenure, key [][]byte) {
	fields := [][]byte{strconv.AppendInt(nil, p.Offset(t.Until), 10), strconv.AppendInt(nil, int64(t.Life), 10)}
	list.Rows = append(list.Rows, sqlscript.ArrayText(append(fields, key...)))
}

// printTenures has a clone print the keys that need it.
func (p *Plan) printTenures(ctx context.Context, config *pgconn.Config, db pg.Oid, lists []*Tenures) error {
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
func oldValues(columns map[*Batch][]int) (func([]byte) bool, error) {
	seen := make([]bool, 1<<22)
	slot := func(text []byte) *bool { return &seen[crc32.ChecksumIEEE(text)%uint32(len(seen))] }
	for b, positions := range columns {
		in := b.Reader()
		for range b.Rows {
			row, err := in.Next()
			if err != nil {
				return nil, err
			}
			for _, i := range positions { // an unchanged column has only a new value
				*slot(row.Old(i)) = true
				*slot(row.New(i)) = true
			}
		}
	}
	return func(text []byte) bool { return *slot(text) }, nil
}
