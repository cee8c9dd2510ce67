package leftover

import (
	"encoding/json"
	"html"
	"net/url"
	"slices"
	"strings"
	"testing"
)

// isFound reports whether a value of the cell old is found in another cell.
func isFound(old string, isList bool, cell string) bool {
	var values []string
	for v := range pieces([]byte(old), isList) {
		values = append(values, v.text)
	}
	return len(newMatcher(slices.Values(values)).find([]byte(cell))) > 0
}

func TestQuotedCopiesAreFound(t *testing.T) {
	inJSON := func(s string) string {
		b, err := json.Marshal([]string{s})
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	for _, old := range []string{
		"a.b+c@example.com", `Zoë "Z" O'Example`, "1 Main St\r\n\tFlat <2> & 3", `C:\new\users\x\`, "山田太郎", "100% sure thing", strings.Repeat("long", 99),
	} {
		escaped := html.EscapeString(old)
		for _, cell := range []string{old, "to " + old + ".", inJSON(old), inJSON(inJSON(old)), "?q=" + url.PathEscape(old), escaped, inJSON(escaped)} {
			if !isFound(old, false, cell) {
				t.Errorf("%q is not found in %q", old, cell)
			}
		}
	}
}

func TestValuesAndTheirCopies(t *testing.T) {
	for _, c := range []struct {
		old, cell     string
		isList, found bool
	}{
		{old: "Zoë 😀 a/b", cell: `"ZO\u00cb \ud83d\ude00 a\/b"`, found: true},
		{old: "Zo\xeb Example", cell: `"Zo\u00eb Example"`, found: true},
		{old: "padded name   ", cell: `dear\npadded name`, found: true},
		{old: "write to <a@example.com>.", cell: "a@example.com", found: true},
		{old: `{"full_name": ["Some Body"]}`, cell: "Some Body", found: true},
		{old: `{"full_name": ["Some Body"]}`, cell: `{"full_name": 1}`},
		{old: `{x,"Body, Some"}`, isList: true, cell: "Body, Some", found: true},
		{old: `(1,unquoted1)`, isList: true, cell: "unquoted1", found: true},
		{old: "customer 12", cell: "customer 123"},
		{old: "1@example.com", cell: "customer1@example.com"},
		{old: "+49 170 555 0161", cell: "call +491705550161 now", found: true},
		{old: "01705550161", cell: "call 0170 555 0161 now", found: true},
		{old: "0170 555 0161", cell: "017055501612"},
		{old: "a b c de", cell: "a b c de", found: true},
		{old: "Jürgen O'Müller61", cell: "SET name = 'Jürgen O''Müller61'", found: true},
		{old: "Jürgen İnan", cell: "Ju\u0308rgen I\u0307nan", found: true},
		{old: "Ju\u0308rgen Example", cell: `J\u00dcRGEN Example`, found: true},
		{old: "short", cell: "short"},
		{old: "broken escapes", cell: `\ud83d \u12 &#; %4 broken escapes &\`, found: true},
	} {
		if got := isFound(c.old, c.isList, c.cell); got != c.found {
			t.Errorf("%q in %q: got %v", c.old, c.cell, got)
		}
	}
}

func TestDistinctiveValues(t *testing.T) {
	for _, c := range []struct {
		text  string
		count int
		want  bool
	}{
		{"some body", 10, true},
		{"confirmed", 300, false},
		{"a@example.com", 1000, true},
		{"2026-01-02t03:04:05.678z", 1, false},
		{"12345.678", 1, false},
		{"5550100123", 1, true},
		{"192.0.2.17", 1, true},
	} {
		if got := isDistinctive(c.text, c.count, 1000); got != c.want {
			t.Errorf("%q in %d of 1000 rows: got %v", c.text, c.count, got)
		}
	}
}

func TestSmallTablesLeaveTheirBudgetToLargeOnes(t *testing.T) {
	tables := []*Table{{bytes: 1 << 40}} // without text
	for _, megabytes := range []int64{900, 2, 70, 8} {
		tables = append(tables, &Table{bytes: megabytes << 20, columns: []*column{{}}})
	}
	for perTable, want := range map[int64][]int64{60: {2, 8, 45, 45}, 20: {2, 8, 20, 20}} {
		var got []int64
		for _, p := range (budget{total: 100 << 20, perTable: perTable << 20}).divide(tables) {
			got = append(got, p.bytes>>20)
		}
		if !slices.Equal(got, want) {
			t.Errorf("got %v MB, want %v", got, want)
		}
	}
}
