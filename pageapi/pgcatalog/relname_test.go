package pgcatalog

import (
	"strings"
	"testing"
)

func TestRelationNamesAreReadAsInPsql(t *testing.T) {
	long := strings.Repeat("x", 62)
	for _, c := range []struct {
		text  string
		want  RelName
		shown string
	}{
		{"orders", RelName{Relation: "orders"}, "orders"},
		{"Sales.Orders", RelName{Schema: "sales", Relation: "orders"}, "sales.orders"},
		{`shop.public."Orders"`, RelName{"shop", "public", "Orders"}, `shop.public."Orders"`},
		{`"a.b"."say ""hi"""`, RelName{Schema: "a.b", Relation: `say "hi"`}, `"a.b"."say ""hi"""`},
		{`"MÜLL"`, RelName{Relation: "MÜLL"}, `"MÜLL"`},
		{"MÜLL", RelName{Relation: "mÜll"}, `"mÜll"`}, // only ASCII is folded
		{"_a1$", RelName{Relation: "_a1$"}, "_a1$"},
		{long + "éy", RelName{Relation: long}, long}, // é has two bytes: half of it is none
		{`"a/b"`, RelName{Relation: "a/b"}, `"a/b"`},
	} {
		got, err := ParseRelName(c.text)
		if err != nil || got != c.want || got.String() != c.shown {
			t.Errorf("%s: %+v, shown as %s, %v; want %+v, shown as %s", c.text, got, got, err, c.want, c.shown)
		}
		if again, err := ParseRelName(got.String()); err != nil || again != got {
			t.Errorf("%s is shown as %s, which is read as %+v, %v", c.text, got, again, err)
		}
	}
	for _, text := range []string{"", ".", "a.", ".a", "a..b", "a.b.c.d", `"`, `"a`, `""`, `"a"b`, "1a", "a b", "a-b", "base/5/1", "$a"} {
		if n, err := ParseRelName(text); err == nil {
			t.Errorf("%q is read as %+v", text, n)
		}
	}
}
