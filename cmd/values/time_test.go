package values

import (
	"strings"
	"testing"
	"time"

	"everpage/wal/pg"
)

func TestTimestampsWithTheirZone(t *testing.T) {
	noon := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	for text, want := range map[string]time.Time{
		"2026-03-01 12:00:00+00":           noon,
		"2026-03-01 12:00:00.250001+00":    noon.Add(250001 * time.Microsecond),
		"2026-03-01 12:00:00 +00":          noon,
		"2026-03-01 12:00:00 +00:00":       noon,
		"2026-03-01T12:00:00Z":             noon,
		"2026-03-01t12:00:00z":             noon,
		"2026-03-01 12:00:00 Z":            noon,
		"2026-03-01 12:00:00 UTC":          noon,
		"2026-03-01 12:00:00 GMT":          noon,
		"2026-03-01 12:00+00":              noon,
		"2026-03-01 12:00Z":                noon,
		"2026-03-01 17:30:00+0530":         noon,
		"2026-03-01 17:30:00+05:30":        noon,
		"2026-03-01 04:00:00-08":           noon,
		"2026-03-01 07:00:00.25-0500":      noon.Add(250 * time.Millisecond),
		"2026-03-01T12:00:00.999999+00:00": noon.Add(999999 * time.Microsecond),
	} {
		got, ok := ParseTimestamp(text)
		if !ok || !got.Equal(want) {
			t.Errorf("%q is %v, %t; want %v", text, got, ok, want)
		}
		if pg.TimestampOf(got).Time().Sub(want) != 0 {
			t.Errorf("%q loses %v as a timestamp", text, pg.TimestampOf(got).Time().Sub(want))
		}
		if back, ok := ParseTimestamp(got.Format(ZonedLayout)); !ok || !back.Equal(got) {
			t.Errorf("%q is printed as %s, which is %v", text, got.Format(ZonedLayout), back)
		}
	}
	for _, text := range []string{"", "yesterday 14:00", "2026-03-01 12:00", "2026-13-01 00:00:00Z", "2026-03-01 25:00:00+00"} {
		if got, ok := ParseTimestamp(text); ok {
			t.Errorf("%q was read as %v", text, got)
		}
	}
}

// Times as people say them. In Berlin clocks were set forward on 2026-03-29 at 02:00, and back on 2026-10-25 at 03:00; Samoa had no 2011-12-30.
func TestLocalTimes(t *testing.T) {
	const spring, autumn, plain = "2026-03-29 12:00:00+02:00", "2026-10-25 12:00:00+01:00", "2026-12-17 00:10:00+01:00"
	for _, c := range []struct{ zone, now, text, want string }{
		{"Europe/Berlin", plain, "10 minutes ago", "2026-12-17 00:00:00+01:00"},
		{"Europe/Berlin", plain, "10min ago", "2026-12-17 00:00:00+01:00"},
		{"Europe/Berlin", plain, "1 hour 30 minutes ago", "2026-12-16 22:40:00+01:00"},
		{"Europe/Berlin", plain, "1.5h ago", "2026-12-16 22:40:00+01:00"},
		{"Europe/Berlin", plain, "-2h", "2026-12-16 22:10:00+01:00"},
		{"Europe/Berlin", plain, "-1h30m", "2026-12-16 22:40:00+01:00"},
		{"Europe/Berlin", plain, "-250ms", "2026-12-17 00:09:59.75+01:00"},
		{"Europe/Berlin", plain, "2 weeks ago", "2026-12-03 00:10:00+01:00"},
		{"Europe/Berlin", plain, "yesterday 14:00", "2026-12-16 14:00:00+01:00"},
		{"Europe/Berlin", plain, "today 00:05:30", "2026-12-17 00:05:30+01:00"},
		{"America/New_York", "2026-12-16 18:10:00-05:00", "yesterday 14:00", "2026-12-15 14:00:00-05:00"}, // the same moment, another day
		{"Asia/Kolkata", "2026-03-01 00:00:00+05:30", "yesterday 17:30", "2026-02-28 17:30:00+05:30"},
		{"Asia/Kolkata", plain, "2026-03-01 17:30:00.5", "2026-03-01 17:30:00.5+05:30"},
		{"Asia/Kolkata", plain, "2026-03-01T17:30", "2026-03-01 17:30:00+05:30"},
		{"Asia/Kolkata", plain, "2026-03-01", "2026-03-01 00:00:00+05:30"},

		{"Europe/Berlin", spring, "today 01:59", "2026-03-29 01:59:00+01:00"},
		{"Europe/Berlin", spring, "today 03:00", "2026-03-29 03:00:00+02:00"},
		{"Europe/Berlin", spring, "today 02:30", "2026-03-29 03:30:00+02:00 never"},
		{"Europe/Berlin", spring, "1 day ago", "2026-03-28 11:00:00+01:00"}, // 24 hours
		{"Europe/Berlin", autumn, "today 01:59", "2026-10-25 01:59:00+02:00"},
		{"Europe/Berlin", autumn, "today 03:00", "2026-10-25 03:00:00+01:00"},
		{"Europe/Berlin", autumn, "2026-10-25 02:30", "2026-10-25 02:30:00+01:00 '2026-10-25 02:30:00+02:00'"},
		{"Europe/Berlin", autumn, "2026-10-25 02:00", "2026-10-25 02:00:00+01:00 '2026-10-25 02:00:00+02:00'"},
		{"Europe/Berlin", autumn, "2026-10-24 02:30", "2026-10-24 02:30:00+02:00"},
		{"Europe/Berlin", autumn, "2026-10-26 02:30", "2026-10-26 02:30:00+01:00"},
		{"Europe/Moscow", "2014-10-27 12:00:00+03:00", "2014-10-26 01:30", "2014-10-26 01:30:00+03:00 twice"},
		{"Australia/Lord_Howe", "2026-10-05 12:00:00+11:00", "2026-10-04 02:15", "2026-10-04 02:45:00+11:00 never"},
		{"Africa/Casablanca", "2026-03-25 12:00:00+01:00", "2026-03-22 02:30", "2026-03-22 03:30:00+01:00 never"},
		{"Europe/Berlin", autumn, "-10h", "2026-10-25 02:00:00+01:00"},
		{"Europe/Berlin", autumn, "-11h", "2026-10-25 02:00:00+02:00"},
		{"Pacific/Apia", "2011-12-31 12:00:00+14:00", "yesterday 14:00", "2011-12-31 14:00:00+14:00 never"},

		{"Europe/Berlin", plain, "yesterday", "10 minutes ago"}, // at which time?
		{"Europe/Berlin", plain, "", "10 minutes ago"},
		{"Europe/Berlin", plain, "12:00", "10 minutes ago"},
		{"Europe/Berlin", plain, "2h", "10 minutes ago"},
		{"Europe/Berlin", plain, "+2h", "10 minutes ago"},
		{"Europe/Berlin", plain, "- ago", "10 minutes ago"},
		{"Europe/Berlin", plain, "-1h ago", "10 minutes ago"},
		{"Europe/Berlin", plain, "2 months ago", "10 minutes ago"},
		{"Europe/Berlin", plain, "200 years ago", "10 minutes ago"},
		{"Europe/Berlin", plain, "99999 days ago", "10 minutes ago"},
		{"Europe/Berlin", plain, "yesterday 14:00 UTC", "10 minutes ago"}, // whose yesterday?
		{"Europe/Berlin", plain, "yesterday 25:00", "10 minutes ago"},
		{"Europe/Berlin", plain, "2026-03-01 12:00:00 Europe/Berlin", "10 minutes ago"},
	} {
		zone, err := time.LoadLocation(c.zone)
		if err != nil {
			t.Fatal(err)
		}
		now, ok := ParseTimestamp(c.now)
		if !ok {
			t.Fatal(c.now)
		}
		got, note, err := ParseLocalTime(c.text, now.In(zone))
		if strings.HasPrefix(c.want, "20") {
			moment, hint := c.want, ""
			if i := strings.Index(c.want[20:], " "); i >= 0 {
				moment, hint = c.want[:20+i], c.want[21+i:]
			}
			if err != nil || got.Format(ZonedLayout) != moment || (note == "") != (hint == "") || !strings.Contains(note, hint) {
				t.Errorf("%q at %s in %s is %s%s, %v; want %s", c.text, c.now, c.zone, got.Format(ZonedLayout), note, err, c.want)
			}
			continue
		}
		if err == nil {
			t.Errorf("%q at %s in %s is %s; want an error", c.text, c.now, c.zone, got.Format(ZonedLayout))
			continue
		}
		for part := range strings.SplitSeq(c.want, " '") {
			if !strings.Contains(err.Error(), part) {
				t.Errorf("%q: %v; want it to say %s", c.text, err, part)
			}
		}
	}
}

func TestAge(t *testing.T) {
	for span, want := range map[string]string{"300ms": "0s", "45.7s": "45s", "330s": "5m30s", "1h20s": "1h", "2h10m9s": "2h10m", "168h59m": "7d", "171h1m": "7d3h"} {
		if d, err := ParseSpan(span); err != nil || Age(d) != want {
			t.Errorf("%s: %q, want %q; error: %v", span, Age(d), want, err)
		}
	}
}
