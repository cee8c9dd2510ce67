package rowout

import (
	"encoding/json"
	"strings"
	"testing"
)

// A long value is cut between the characters of its own encoding, near the first difference.
func TestExampleIsClippedAndDecoded(t *testing.T) {
	long := strings.Repeat("\xa4\xa2", 100)
	var effect Effect
	effect.AddTable("db", "t\x1b", "EUC_JP").Offer(Example{Kind: Update}, func() []Cell {
		return []Cell{{Name: "id", Role: Identifies}, {Name: "\xa4\xa2", Role: Changes, Before: []byte("x" + long + "\n" + long), After: []byte("x" + long)}}
	})
	if err := effect.Decode(&Decoder{known: map[[2]string]string{{"EUC_JP", "\xa4\xa2"}: "あ"}}); err != nil {
		t.Fatal(err)
	}
	var text strings.Builder
	effect.Print(&text)
	start := strings.Repeat("あ", valueContext)
	before := start + `\n` + strings.Repeat("あ", valueWidth-valueContext-1)
	if want := "\ndb.t\\x1b\n  update  id=NULL  あ: ...'" + before + "'... -> ...'" + start + "'\n"; text.String() != want {
		t.Errorf("got %s, want %s", &text, want)
	}
	got, err := json.Marshal(effect)
	want := `{"kind":"update","key":{"id":null},"before":{"あ":"...` + before + `..."},"after":{"あ":"...` + start + `"},"clipped":true}`
	if !strings.Contains(string(got), want) {
		t.Errorf("got %s (%v), want %s", got, err, want)
	}
}

func TestExamplesCoverEachKind(t *testing.T) {
	var table TableEffect
	for _, kind := range []Kind{Delete, Delete, Delete, Delete, Insert, Insert, Update, Delete} {
		table.Offer(Example{Kind: kind}, func() []Cell { return nil })
	}
	if e := table.Examples; len(e) != 3 || e[0].Kind != Delete || e[1].Kind != Insert || e[2].Kind != Update {
		t.Errorf("the examples are %+v", e)
	}
}

func TestWarningOfSmallEffect(t *testing.T) {
	for rows, want := range map[[2]int64]bool{{0, 0}: false, {0, 9}: false, {0, 10}: true, {500, 500}: false, {500, 11500}: true} {
		if got := (Effect{Changed: rows[0], Unchanged: rows[1]}).SmallerThanWrites(); (got != "") != want {
			t.Errorf("changed and unchanged rows %v: %q", rows, got)
		}
	}
}
