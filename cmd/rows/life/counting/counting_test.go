package counting

import (
	"math/big"
	"strings"
	"testing"

	"everpage/wal/pg"
)

// parse takes updates in the form OLD>NEW:COLUMNS, where each letter is another changed column. "!" marks a selected one.
func parse(history string) (updates []Update) {
	for i, word := range strings.Fields(history) {
		u := Update{Commit: pg.LSN(i), Old: new(big.Rat), New: new(big.Rat)}
		word, u.Selected = strings.CutPrefix(word, "!")
		values, columns, _ := strings.Cut(word, ":")
		old, next, _ := strings.Cut(values, ">")
		u.Old.SetString(old)
		u.New.SetString(next)
		for _, letter := range columns {
			u.Changed = append(u.Changed, int(letter))
		}
		updates = append(updates, u)
	}
	return updates
}

func TestIsCode(t *testing.T) {
	for want, names := range map[bool]string{true: "status order_state status_id ownerId step", false: "paid steps status_count stock"} {
		for name := range strings.FieldsSeq(names) {
			if IsCode(name) != want {
				t.Errorf("%s: want %t", name, want)
			}
		}
	}
}

func TestShown(t *testing.T) {
	for history, want := range map[string]bool{
		"":                                  false,
		"!100>89.5 !250>239.5 89.5>17":      true,
		"4>5 5>6 6>7 !7>0 0>1":              true,
		"1>2 2>3 3>3 3>2 !2>0 0>1":          true,
		"!1>2 2>3 3>4 4>5":                  true,
		"!0>1:a !0>1:a 1>2:b":               true,
		"!1>2:a !1>2:a 2>3:ab":              false,
		"!1>6 !2>6 !3>6 6>2":                false,
		"1>2 2>3 1>2 2>3 3>2 !3>1 !2>1 1>2": false,
		"1>2 2>3 3>4 4>1 1>5 5>2 !2>6 6>3":  false,
		"!1>31 !2>32 !3>33 31>61":           false,
	} {
		if got := Shown(parse(history)); got != want {
			t.Errorf("%q: got %t, want %t", history, got, want)
		}
	}
}
