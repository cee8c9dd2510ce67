package target

import (
	"strings"
	"testing"
	"time"

	"everpage/cmd/internal/values"
	"everpage/pageapi"
	"everpage/wal/pg"
)

func suggestion(flag string, at time.Time) string {
	return flag + " '" + values.Time(pg.TimestampOf(at)) + "'"
}

func TestBoundsThatMissACommit(t *testing.T) {
	second := time.Date(2026, 3, 1, 13, 21, 0, 0, time.UTC)
	exact := second.Add(133709 * time.Microsecond)
	point := func(at time.Time, lsn pg.LSN) Point {
		var p Point
		p.LSN, p.Reading.At = lsn, at
		p.Around = []pageapi.CommitEntry{{Start: 10, End: 20, Kind: "commit", XID: 7, Time: pg.TimestampOf(exact)}}
		return p
	}
	for name, c := range map[string]struct{ got, want string }{
		"to its second":      {omittedByTo("13:21:00+00", point(second, 10)), suggestion("--to", second.Add(999999*time.Microsecond))},
		"to a second before": {omittedByTo("13:20:59", point(second.Add(-time.Second), 10)), ""},
		"to a second after":  {omittedByTo("13:21:01", point(second.Add(time.Second), 20)), ""},
		"to a fraction":      {omittedByTo("13:21:00.0", point(second, 10)), ""},
		"to a minute":        {omittedByTo("13:21", point(second, 10)), ""},
		"from its time":      {omittedByFrom(point(exact, 20)), suggestion("--from", exact.Add(-time.Microsecond))},
		"from its second":    {omittedByFrom(point(second, 10)), ""},
		"from its ID":        {omittedByFrom(point(time.Time{}, 20)), ""},
	} {
		if !strings.HasSuffix(c.got, c.want) || (c.want == "" && c.got != "") {
			t.Errorf("%s: %q, want %q", name, c.got, c.want)
		}
	}
}

func TestSuggestedTimeHasAMargin(t *testing.T) {
	first := time.Date(2026, 3, 1, 13, 21, 0, 0, time.UTC)
	for length, margin := range map[time.Duration]time.Duration{0: 0, -time.Hour: 0, 20 * time.Second: 10 * time.Second, time.Hour: time.Minute} {
		if got := adviseMargin(first, first.Add(length)); !strings.HasSuffix(got, suggestion("--time", first.Add(margin))) {
			t.Errorf("a history of %s: %s", length, got)
		}
	}
}

func TestPastedTimeOfACommit_Slow(t *testing.T) {
	ctx := t.Context()
	_, c := recordOneCommit(t, map[string]string{"autovacuum": "off"})
	var messages strings.Builder
	r := Resolver{Client: c, Timeout: time.Minute, Messages: &messages}
	latest, err := r.Resolve(ctx, Spec{})
	must(t, err)
	committed := latest.LastCommit()
	_, err = r.resolveSpan(ctx, SpanSpec{From: committed.Format(time.RFC3339Nano)})
	must(t, err)
	_, err = r.resolveSpan(ctx, SpanSpec{To: committed.Format(time.RFC3339)})
	must(t, err)
	for _, want := range []string{"is the time of the last commit", "warning: --from leaves out", "warning: --to means the start"} {
		if !strings.Contains(messages.String(), want) {
			t.Errorf("no %q in:\n%s", want, &messages)
		}
	}
}
