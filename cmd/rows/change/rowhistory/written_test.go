package rowhistory

import (
	"slices"
	"strings"
	"testing"
)

func TestPrintedKeysAreReadBack(t *testing.T) {
	for _, value := range []string{"7", "-1.5", "", "Ann", "O'Brien", "'", "a, b=2", "a' b='c", "NULL", `\x0102`, `C:\new`, "a\nb\x1b\u200b", `"é"`, "..."} {
		want := []Condition{{"a", value, "a"}, {"first name", value, "first name"}}
		first, second := formatKey(want[:1]), formatKey(want[1:])
		for _, args := range [][]string{{first, second}, {first + ",", second}, {formatKey(want)}, {first + ", " + second}, {first + " AND " + second}} {
			key, err := ParseKey(args)
			if err != nil || key.notPrinted != nil || !slices.Equal(key.printed, want) {
				t.Errorf("%q is %+v, error: %v", args, key, err)
			}
		}
	}
}

func TestKeysWithOneReading(t *testing.T) {
	for text, want := range map[string]string{
		"ID = 7":        "id=7",
		`"a=B"= c=d,`:   "a=B=' c=d,'",
		"a=O'Brien":     "a='O''Brien'",
		`a=\x0102`:      `a='\\x0102'`,
		`a=C:\Users`:    `a='C:\\Users'`,
		"(a)=(x, y)":    "a='x, y'",
		"(a, b)=(1, y)": "a=1 b='y'",
	} {
		key, err := ParseKey([]string{text})
		if err != nil || !key.hasOneReading() || formatKey(key.verbatim) != want {
			t.Errorf("%s is %+v, want %s; error: %v", text, key, want, err)
		}
	}
}

func TestIncompleteKeys(t *testing.T) {
	cut := formatKey([]Condition{{Column: "a", Value: strings.Repeat("x", 100)}})
	for _, text := range []string{"7", "=7", "a=NULL", "a='x", "a='x' y", cut, strings.ReplaceAll(cut, "'", ""), "(a, b)=(1, x, y)"} {
		if key, err := ParseKey([]string{text}); err == nil && key.notPrinted == nil {
			t.Errorf("%s is %+v", text, key)
		}
	}
}

func TestMissingRowAdvisesOnApostrophes(t *testing.T) {
	for value, want := range map[string]bool{"OBrien": true, "O'Brien": false, "7": false} {
		var out strings.Builder
		err := new(report).printTable(&out, []Condition{{Column: "name", Value: value}}, shownVersion{})
		if err != nil || strings.Contains(out.String(), "apostrophe") != want {
			t.Errorf("%s: want advice: %t, error: %v\n%s", value, want, err, &out)
		}
	}
}
