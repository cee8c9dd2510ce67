package retention

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/chunk"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/clocks"
	"everpage/redo"
	"everpage/wal/pg"
)

func TestDuePoints(t *testing.T) {
	store := newStore(t)
	w, err := store.Writer(1)
	must(t, err)
	defer w.Close()
	// Commit i lies from 1000*i to 1000*i+40. Berlin is an hour ahead of UTC.
	for i, text := range []string{
		1: "2026-01-30T10:00:00Z", 2: "2026-01-30T23:30:00Z", 3: "2026-01-31T22:59:59.999999Z",
		4: "2026-01-31T23:00:00Z", 5: "2026-01-31T22:59:59.9Z", // out of order
		6: "2026-02-01T12:00:00Z", 7: "2026-02-09T12:00:00Z", 8: "2099-01-01T00:00:00Z",
	} {
		if i > 0 {
			at, err := time.Parse(time.RFC3339Nano, text)
			must(t, err)
			must(t, w.Transaction(redo.TransactionEnd{Commit: true, XID: uint32(700 + i), Time: pg.TimestampOf(at)}, pg.LSN(1000*i), pg.LSN(1000*i+40)))
		}
	}
	must(t, w.Commit(chunk.Progress{Start: 400, Consistent: 500, Readable: 9000, Resume: 9000}))

	// Over an idle week the horizon stands just above the point, and the same state can be kept again.
	r, kept := New(Options{Store: store}), command.Point{Name: "daily-2026-02-01", Branch: 1, LSN: 6040}
	s := &fsm.State{Main: 1, Branches: []fsm.Branch{{Number: 1}}, Keep: command.Keep{Daily: 9}, Points: fsm.Points{kept}}
	for planned, want := range map[pg.LSN]bool{7000: true, 7040: false} {
		s.Horizons = []fsm.Horizon{{Branch: 1, Planned: planned}}
		if r.WouldAddAgain(s, kept) != want {
			t.Errorf("with the horizon at %d, the point would be added again: %t", planned, !want)
		}
	}
	if warning := r.PointsWarning(s); !strings.Contains(warning, "2099-01-01") {
		t.Errorf("the warning of a commit in the future: %q", warning)
	}

	for name, c := range map[string]struct {
		kind    command.PointKind
		keep    command.Keep
		planned pg.LSN
		have    fsm.Points
		want    []string
	}{
		"off":     {kind: command.Daily, keep: command.Keep{Monthly: 1}},
		"UTC":     {kind: command.Daily, keep: command.Keep{Daily: 9}, want: []string{"daily-2026-01-30 2040", "daily-2026-01-31 5040", "daily-2026-02-01 6040", "daily-2026-02-09 7040"}},
		"Berlin":  {kind: command.Daily, keep: command.Keep{Daily: 9, Zone: "Europe/Berlin"}, want: []string{"daily-2026-01-30 1040", "daily-2026-01-31 3040", "daily-2026-02-01 6040", "daily-2026-02-09 7040"}},
		"months":  {kind: command.Monthly, keep: command.Keep{Monthly: 9, Zone: "Europe/Berlin"}, want: []string{"monthly-2026-01 3040", "monthly-2026-02 7040"}},
		"newest":  {kind: command.Daily, keep: command.Keep{Daily: 2}, want: []string{"daily-2026-02-01 6040", "daily-2026-02-09 7040"}},
		"horizon": {kind: command.Daily, keep: command.Keep{Daily: 9}, planned: 6500, want: []string{"daily-2026-02-01 6500", "daily-2026-02-09 7040"}},
		"kept":    {kind: command.Daily, keep: command.Keep{Daily: 1}, have: fsm.Points{{Name: "daily-2026-02-01"}}, want: []string{"daily-2026-02-09 7040"}},
		"full":    {kind: command.Daily, keep: command.Keep{Daily: 1}, have: fsm.Points{{Name: "daily-2026-02-09"}}},
	} {
		s := &fsm.State{Main: 1, Branches: []fsm.Branch{{Number: 1}}, Keep: c.keep, Points: c.have, Horizons: []fsm.Horizon{{Branch: 1, Planned: c.planned}}}
		due, err := r.duePoints(s, c.kind)
		var got []string
		for _, p := range due {
			got = append(got, fmt.Sprint(p.Name, " ", uint64(p.LSN)))
		}
		if err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, %v; want %v", name, got, err, c.want)
		}
	}
}

// Each day ends exactly where the date changes, also in zones whose clocks change at midnight or that skipped a day.
func TestDaysEndWhereTheDateChanges(t *testing.T) {
	for _, name := range []string{"UTC", "Europe/Berlin", "America/Santiago", "America/Havana", "Asia/Beirut", "Pacific/Apia", "Asia/Kathmandu"} {
		zone, err := time.LoadLocation(name)
		if err != nil {
			t.Fatal(err)
		}
		for at := time.Date(2011, 1, 1, 0, 0, 0, 0, zone); at.Year() < 2027; {
			day, end := period(command.Daily, at)
			next := end.Time().In(zone)
			last, _ := period(command.Daily, next.Add(-time.Microsecond))
			if following, _ := period(command.Daily, next); last != day || following <= day {
				t.Fatalf("%s in %s ends at %s", day, name, next)
			}
			at = next
		}
	}
}

func TestPointsAcrossClockJumps(t *testing.T) {
	parse := func(text string) pg.Timestamp {
		at, err := time.Parse("2006-01-02 15", text)
		must(t, err)
		return pg.TimestampOf(at)
	}
	store := newStore(t)
	w, err := store.Writer(1)
	must(t, err)
	defer w.Close()
	for i, text := range []string{
		"2025-03-01 10", "2199-01-01 23", "2199-01-02 01", "2025-03-01 15", "2025-03-02 10", "2001-01-01 00", "2025-03-02 15", "2025-03-03 10",
	} {
		start := pg.LSN(1000 * (i + 1))
		must(t, w.Transaction(redo.TransactionEnd{Commit: true, XID: uint32(700 + i), Time: parse(text)}, start, start+40))
	}
	must(t, w.Commit(chunk.Progress{Start: 400, Consistent: 500, Readable: 9000, Resume: 9000}))
	r := New(Options{Store: store})
	s := &fsm.State{Main: 1, Branches: []fsm.Branch{{Number: 1}}, Keep: command.Keep{Daily: 9}}
	want := []command.Point{
		{Name: "daily-2025-03-01", Branch: 1, LSN: 4040, Time: parse("2025-03-01 15")},
		{Name: "daily-2025-03-02", Branch: 1, LSN: 7040, Time: parse("2025-03-02 15")},
	}
	if due, err := r.duePoints(s, command.Daily); err != nil || !slices.Equal(due, want) {
		t.Errorf("due are %v, %v; want %v", due, err, want)
	}

	// After the node's own clock has jumped from the first of these days, none has ended yet, and the horizon waits.
	journal := filepath.Join(t.TempDir(), "arrivals.json")
	must(t, os.WriteFile(journal, []byte(`{"Wall": "2025-03-01T16:00:00Z"}`), 0o600))
	jumped := New(Options{Store: store, Journal: clocks.OpenJournal(journal)})
	s.RetentionBytes = 1
	if due, err := jumped.duePoints(s, command.Daily); err != nil || len(due) > 0 {
		t.Errorf("after a jump of the node's clock, due are %v, %v", due, err)
	}
	if !jumped.pointInDoubt(s) || r.pointInDoubt(s) {
		t.Errorf("the horizon waits after a jump: %t, and without one: %t", jumped.pointInDoubt(s), r.pointInDoubt(s))
	}

	// A point with a date in the future does not keep newer ones out.
	s.Keep.Daily = 1
	s.Points = fsm.Points{{Name: "daily-2199-01-01", Branch: 1, LSN: 2040, Time: parse("2199-01-01 23")}}
	if due, err := r.duePoints(s, command.Daily); err != nil || !slices.Equal(due, want[1:]) {
		t.Errorf("after a misdated point, due are %v, %v; want %v", due, err, want[1:])
	}
}
