package takeover

import (
	"fmt"
	"testing"

	"everpage/wal"
	"everpage/wal/pg"
)

func TestNeededFiles(t *testing.T) {
	const size = 1 << 20
	at := func(segment, offset pg.LSN) pg.LSN { return segment*size + offset }
	// Timeline 2 begins and ends within segment 3.
	history := wal.History{Timeline: 3, Parents: []wal.HistoryEntry{{Timeline: 1, Switch: at(3, 100)}, {Timeline: 2, Switch: at(3, 200)}}}
	for _, c := range []struct {
		from, end pg.LSN
		want      string // timeline/segment, and the bytes of an unfinished one
	}{
		{at(2, 50), at(5, 300), "1/2 2/3:200 3/3 3/4 "},
		{at(3, 150), at(5, 300), "3/3 3/4 "},
		{at(3, 150), at(3, 300), "3/3:300 "},
		{at(3, 250), at(3, 300), ""},
		{at(5, 50), at(5, 300), ""},
	} {
		got := ""
		for _, f := range neededFiles(history, size, c.from, c.end) {
			got += fmt.Sprint(f.Timeline, "/", f.Number)
			if f.written != size {
				got += fmt.Sprint(":", f.written)
			}
			got += " "
		}
		if got != c.want {
			t.Errorf("from %s to %s: got %q, want %q", c.from, c.end, got, c.want)
		}
	}
}
