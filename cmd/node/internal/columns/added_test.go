package columns

import (
	"fmt"
	"slices"
	"testing"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

const text, integer = 25, 23

func at(table pg.Oid, number int16, dataType pg.Oid) column {
	return column{identity{table, number}, dataType}
}

func TestAdded(t *testing.T) {
	before := Set{{"s.t", "a"}: at(1, 1, text), {"s.t", "b"}: at(1, 2, text)}
	for _, c := range []struct {
		name          string
		after         Set
		earlier, want []string
	}{
		{name: "unchanged", after: before},
		{name: "dropped", after: Set{{"s.t", "a"}: at(1, 1, text)}},
		{name: "altered type", after: Set{{"s.t", "a"}: at(1, 1, integer)}},
		{name: "table created again", after: Set{{"s.t", "a"}: at(2, 2, text), {"s.t", "b"}: at(2, 1, text)}},
		{name: "new column", after: Set{{"s.t", "c"}: at(1, 3, text)}, want: []string{"s.t.c"}},
		{name: "renamed table", after: Set{{"s.u", "a"}: at(1, 1, text), {"s.u", "b"}: at(1, 2, text)}, want: []string{"s.u"}},
		{name: "swapped names", after: Set{{"s.t", "a"}: at(1, 2, text), {"s.t", "b"}: at(1, 1, text)}, want: []string{"s.t.a", "s.t.b"}},
		{name: "created again with another type", after: Set{{"s.t", "a"}: at(1, 3, integer)}, want: []string{"s.t.a"}},
		{name: "earlier column", after: before, earlier: []string{"s.gone", "s.t.b"}, want: []string{"s.t.b"}},
		{name: "earlier table", after: before, earlier: []string{"s.t"}, want: []string{"s.t"}},
	} {
		got := Added(before, c.after, command.Additions{Names: c.earlier})
		if !slices.Equal(got.Names, c.want) || got.More != 0 {
			t.Errorf("%s: got %+v, want %q", c.name, got, c.want)
		}
	}
}

func TestAdditionsAreBounded(t *testing.T) {
	const tables = 5000
	all := Set{}
	for i := range tables {
		all[name{fmt.Sprint("s.t", i), "a"}] = at(pg.Oid(i), 1, text)
	}
	added := Added(nil, all, command.Additions{})
	if len(added.Names) != command.MaxAdditions || added.Count() != tables {
		t.Fatalf("%d of %d are named", len(added.Names), added.Count())
	}
	if again := Added(all, all, added); again.Code() != added.Code() {
		t.Errorf("the next refresh has %d additions", again.Count())
	}
	if rest := Added(all, nil, added); rest.Count() != added.More || rest.Code() == added.Code() {
		t.Errorf("those without a name must stay unaccepted: %+v", rest)
	}
}

func TestPrintable(t *testing.T) {
	for identifier, want := range map[string]string{
		"plain": `plain`, `A."b`: `"A.""b"`, "a\nb": `"a\x0ab"`, `a\x0ab`: `"a\\x0ab"`, "caf\xe9": `"caf\xe9"`,
	} {
		if got := printable(identifier); got != want {
			t.Errorf("%q: got %s, want %s", identifier, got, want)
		}
	}
}
