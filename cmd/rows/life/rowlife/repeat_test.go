package rowlife

import (
	"slices"
	"testing"
)

func TestWhichTimesAreStamps(t *testing.T) {
	names := []string{"latest", "modified_by", "updated_at", "page_touched", "page_links_updated"}
	types := []string{"integer", "text", "timestamp", "timestamp", "timestamp"}
	var columns []Column
	for i, name := range names {
		columns = append(columns, Column{Stamp: StampOf(name, types[i])})
	}
	for _, c := range []struct {
		selected, later string // the column that each changed
		mayRepeat       bool
	}{
		{"page_touched", "page_links_updated", false},
		{"updated_at", "page_links_updated", false},
		{"page_touched", "page_touched", true},
		{"page_touched", "updated_at", true},
		{"page_touched", "modified_by", true},
		{"latest", "page_touched", true},
		{"modified_by", "page_touched", true},
	} {
		e := Event{ChangedPerUpdate: [][]int{{slices.Index(names, c.later)}}}
		got := e.MayRepeatSelected(columns, func(i int) bool { return names[i] == c.selected })
		if got != c.mayRepeat {
			t.Errorf("%s after %s: got %t, want %t", c.later, c.selected, got, c.mayRepeat)
		}
	}
}
