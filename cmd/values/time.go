// Package values reads and prints times, spans of time and sizes as people write them.
package values

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"
	_ "time/tzdata" // a machine without zones of its own would take TZ for UTC

	"github.com/spf13/pflag"

	"everpage/wal/pg"
)

// ZonedLayout prints a time so that it is read as the same one everywhere.
const ZonedLayout = "2006-01-02 15:04:05.999999-07:00"

// Time prints a time as psql does: in the caller's zone.
func Time(t pg.Timestamp) string {
	at := t.Time()
	if now, err := Now(); err == nil {
		at = at.In(now.Location())
	}
	layout := "2006-01-02 15:04:05.999999-07"
	if _, offset := at.Zone(); offset%3600 != 0 {
		layout += ":00"
	}
	return at.Format(layout)
}

// timeLayouts are the forms of timestamptz that are read, with their zone.
var timeLayouts = []string{
	"2006-01-02 15:04:05.999999999Z07:00", "2006-01-02 15:04:05.999999999-07", "2006-01-02 15:04:05.999999999-0700",
	"2006-01-02 15:04:05.999999999 Z07:00", "2006-01-02 15:04:05.999999999 -07", "2006-01-02 15:04:05.999999999 -0700",
	"2006-01-02 15:04Z07:00", "2006-01-02 15:04-07", "2006-01-02 15:04 Z07:00", "2006-01-02 15:04 -07",
}

var localLayouts = []string{"2006-01-02 15:04:05.999999999", "2006-01-02 15:04", "2006-01-02"}

// spaced has a space between date and time, where ISO 8601 has a T.
func spaced(text string) string {
	if len(text) > 10 && (text[10] == 'T' || text[10] == 't') {
		return text[:10] + " " + text[11:]
	}
	return text
}

// ParseTimestamp reads a time that names its zone.
func ParseTimestamp(text string) (time.Time, bool) {
	text = spaced(text)
	for _, utc := range []string{" UTC", " GMT", "z"} {
		if head, ok := strings.CutSuffix(text, utc); ok {
			text = head + "Z"
		}
	}
	for _, l := range timeLayouts {
		if t, err := time.Parse(l, text); err == nil {
			return t, true
		}
	}
	return time.Time{}, false
}

// Now is the time in the caller's zone: that of PGTZ, which psql goes by, of TZ, or the machine's.
func Now() (time.Time, error) {
	if tz := os.Getenv("PGTZ"); tz != "" {
		zone, err := time.LoadLocation(tz)
		if err != nil {
			return time.Time{}, fmt.Errorf("PGTZ=%s is not a known zone: want a name such as Europe/Berlin, or a time with its zone as in '2026-03-01 12:00:00+00'", tz)
		}
		return time.Now().In(zone), nil
	}
	if tz := strings.TrimPrefix(os.Getenv("TZ"), ":"); tz != "" && tz != "UTC" && time.Local.String() == "UTC" { // which Go takes for what it can't read
		return time.Time{}, fmt.Errorf("TZ=%s is not a known zone: want a name such as Europe/Berlin, or a time with its zone as in '2026-03-01 12:00:00+00'", tz)
	}
	return time.Now(), nil
}

// ParseLocalTime reads a time that is meant as seen from now, and in its zone: 10 minutes ago, -2h, yesterday 14:00, 2026-03-01 12:00. The note says what else it
// might have meant.
func ParseLocalTime(text string, now time.Time) (at time.Time, note string, err error) {
	span, ago := strings.CutSuffix(text, " ago")
	if !ago {
		span, ago = strings.CutPrefix(text, "-")
	}
	if ago {
		if d, err := ParseSpan(span); err == nil {
			return now.Add(-d), "", nil
		}
	}
	date := spaced(text)
	for back, word := range []string{"today ", "yesterday "} {
		if clock, ok := strings.CutPrefix(text, word); ok {
			date = time.Date(now.Year(), now.Month(), now.Day()-back, 0, 0, 0, 0, time.UTC).Format(time.DateOnly) + " " + clock
		}
	}
	for _, l := range localLayouts {
		if wall, err := time.Parse(l, date); err == nil {
			at, note = atWall(wall, now.Location())
			return at, note, nil
		}
	}
	return time.Time{}, "", errors.New("want it as in '2026-03-01 12:00:00+00', 'yesterday 14:00', '10 minutes ago' or -2h")
}

// atWall is the moment at which the clocks of a zone showed a time, as PostgreSQL reads it (DetermineTimeZoneOffset): where they were changed and showed it twice,
// or never, the later one of the readings by the offsets before and after. The note tells that.
func atWall(wall time.Time, zone *time.Location) (at time.Time, note string) {
	by := func(moment time.Time) time.Time {
		_, offset := moment.In(zone).Zone()
		return wall.Add(-time.Duration(offset) * time.Second).In(zone)
	}
	yesterday := wall.Add(-24 * time.Hour).In(zone)
	before := by(yesterday)
	_, change := yesterday.ZoneBounds()
	if change.IsZero() {
		return before, ""
	}
	after := by(change)
	switch {
	case before.Before(change) && after.Before(change):
		return before, ""
	case !before.Before(change) && !after.Before(change):
		return after, ""
	case before.After(after):
		return before, ", as psql reads it: clocks were set forward and never showed that"
	}
	return after, fmt.Sprintf(", as psql reads it: clocks were set back and showed that twice, first at '%s'", before.Format(ZonedLayout))
}

// spanUnits are the units of spans of time. A day is 24 hours, also when clocks are changed.
var spanUnits = map[string]time.Duration{
	"ms": time.Millisecond,
	"s":  time.Second, "sec": time.Second, "secs": time.Second, "second": time.Second, "seconds": time.Second,
	"m": time.Minute, "min": time.Minute, "mins": time.Minute, "minute": time.Minute, "minutes": time.Minute,
	"h": time.Hour, "hour": time.Hour, "hours": time.Hour,
	"d": 24 * time.Hour, "day": 24 * time.Hour, "days": 24 * time.Hour,
	"w": 7 * 24 * time.Hour, "week": 7 * 24 * time.Hour, "weeks": 7 * 24 * time.Hour,
}

var spanPart = regexp.MustCompile(`^(\d*\.?\d+) ?([a-z]+) ?`)

// longestSpan is a hundred years: what is longer is a mistake.
const longestSpan = 36500 * 24 * time.Hour

// ParseSpan reads a span of time: 7d, 1h30m, 10 minutes.
func ParseSpan(text string) (time.Duration, error) {
	sum := 0.0
	for rest := text; rest != ""; {
		m := spanPart.FindStringSubmatch(rest)
		if m == nil || spanUnits[m[2]] == 0 {
			return 0, errors.New("not a span of time")
		}
		n, err := strconv.ParseFloat(m[1], 64)
		if err != nil {
			return 0, err
		}
		sum += n * float64(spanUnits[m[2]])
		rest = rest[len(m[0]):]
	}
	if sum < 1 || sum > float64(longestSpan) {
		return 0, errors.New("out of range")
	}
	return time.Duration(sum), nil
}

// Age prints how old something is, in at most two units: 45s, 5m30s, 2h5m, 7d, 7d3h.
func Age(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d >= day && d%day < time.Hour:
		return fmt.Sprintf("%dd", d/day)
	case d >= day:
		return fmt.Sprintf("%dd%dh", d/day, d%day/time.Hour)
	case d >= time.Hour:
		d = d.Truncate(time.Minute)
	}
	v := spanValue(d.Truncate(time.Second))
	return v.String()
}

// SpanVar adds a flag that is a span of time. What *p has is its default.
func SpanVar(f *pflag.FlagSet, p *time.Duration, name, usage string) {
	f.Var((*spanValue)(p), name, usage)
}

type spanValue time.Duration

func (v *spanValue) Set(text string) error {
	d, err := ParseSpan(text)
	if err != nil { // 0, or less than that where it means never
		d, err = time.ParseDuration(text)
	}
	if err != nil {
		return fmt.Errorf("%q is not a span of time: want it as in 90s, '10 minutes', 1h30m or 7d", text)
	}
	*v = spanValue(d)
	return nil
}

// String leaves out the parts that are zero: 1h0m0s is 1h.
func (v *spanValue) String() string {
	const day = 24 * time.Hour
	if d := time.Duration(*v); d > day && d%day == 0 {
		return fmt.Sprintf("%dd", d/day)
	}
	text := time.Duration(*v).String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}

// Type is how pflag's messages call the value.
func (v *spanValue) Type() string { return "duration" }
