package values

import (
	"strings"
	"testing"
	"time"

	"everpage/wal/pg"
)

// read resolves a text as seen from a time and its zone.
func read(text string, now time.Time, primary ...*time.Location) (Reading, error) {
	w, err := ParseTime(text)
	if err != nil {
		return Reading{}, err
	}
	return w.Resolve(Context{
		Now:          now,
		Zone:         func() (*time.Location, error) { return now.Location(), nil },
		PrimaryZones: func() []*time.Location { return primary },
	})
}

// explicit reads a text that must not depend on the caller.
func explicit(text string) (time.Time, bool) {
	r, err := read(text, time.Unix(0, 0).In(time.FixedZone("", 1234)))
	return r.At, err == nil && r.Explicit
}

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
		got, ok := explicit(text)
		if !ok || !got.Equal(want) {
			t.Errorf("%q is %v, %t; want %v", text, got, ok, want)
		}
		if pg.TimestampOf(got).Time().Sub(want) != 0 {
			t.Errorf("%q loses %v as a timestamp", text, pg.TimestampOf(got).Time().Sub(want))
		}
		if back, ok := explicit(got.Format(ZonedLayout)); !ok || !back.Equal(got) {
			t.Errorf("%q is printed as %s, which is %v", text, got.Format(ZonedLayout), back)
		}
	}
	for _, text := range []string{"", "yesterday 14:00", "2026-03-01 12:00", "2026-13-01 00:00:00Z", "2026-03-01 25:00:00+00"} {
		if got, ok := explicit(text); ok {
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
		{"Europe/Berlin", spring, "today 02:30", "2026-03-29 03:30:00+02:00 was skipped"},
		{"Europe/Berlin", spring, "1 day ago", "2026-03-28 11:00:00+01:00"}, // 24 hours
		{"Europe/Berlin", autumn, "today 01:59", "2026-10-25 01:59:00+02:00"},
		{"Europe/Berlin", autumn, "today 03:00", "2026-10-25 03:00:00+01:00"},
		{"Europe/Berlin", autumn, "2026-10-25 02:30", "2026-10-25 02:30:00+01:00 '2026-10-25 02:30:00+02:00'"},
		{"Europe/Berlin", autumn, "2026-10-25 02:00", "2026-10-25 02:00:00+01:00 '2026-10-25 02:00:00+02:00'"},
		{"Europe/Berlin", autumn, "2026-10-24 02:30", "2026-10-24 02:30:00+02:00"},
		{"Europe/Berlin", autumn, "2026-10-26 02:30", "2026-10-26 02:30:00+01:00"},
		{"Europe/Moscow", "2014-10-27 12:00:00+03:00", "2014-10-26 01:30", "2014-10-26 01:30:00+03:00 twice"},
		{"Australia/Lord_Howe", "2026-10-05 12:00:00+11:00", "2026-10-04 02:15", "2026-10-04 02:45:00+11:00 was skipped"},
		{"Africa/Casablanca", "2026-03-25 12:00:00+01:00", "2026-03-22 02:30", "2026-03-22 03:30:00+01:00 was skipped"},
		{"Europe/Berlin", autumn, "-10h", "2026-10-25 02:00:00+01:00"},
		{"Europe/Berlin", autumn, "-11h", "2026-10-25 02:00:00+02:00"},
		{"Pacific/Apia", "2011-12-31 12:00:00+14:00", "yesterday 14:00", "2011-12-31 14:00:00+14:00 was skipped"},

		{"Europe/Berlin", "2026-03-31 12:00:00+02:00", "1 month ago", "2026-02-28 12:00:00+01:00"},
		{"Europe/Berlin", "2027-01-02 12:00:00+01:00", "Dec 31 18:35", "2026-12-31 18:35:00+01:00"},
		{"Europe/Berlin", plain, "Dec 18 18:35", "2026-12-18 18:35:00+01:00"}, // in the future, not a year ago
		{"Europe/Berlin", plain, "now", "2026-12-17 00:10:00+01:00"},
		{"Europe/Berlin", plain, "1h", "2026-12-16 23:10:00+01:00"},
		{"Europe/Berlin", plain, "an hour ago", "2026-12-16 23:10:00+01:00"},
		{"Europe/Berlin", plain, " 1 Minute Ago\n", "2026-12-17 00:09:00+01:00"},
		{"Europe/Berlin", plain, "1_hour_and_10_mins_ago", "2026-12-16 23:00:00+01:00"},
		{"Europe/Berlin", plain, "2 months ago", "2026-10-17 00:10:00+02:00"},
		{"Europe/Berlin", plain, "1 year ago", "2025-12-17 00:10:00+01:00"},
		{"Europe/Berlin", plain, "00:05", "2026-12-17 00:05:00+01:00"},
		{"Europe/Berlin", plain, "22:35 UTC", "2026-12-16 22:35:00+00:00"},
		{"Europe/Berlin", plain, "yesterday", "2026-12-16 00:00:00+01:00 the start of that day"},
		{"Europe/Berlin", plain, "Today", "2026-12-17 00:00:00+01:00 the start of that day"},
		{"Europe/Berlin", plain, "Yesterday at 6pm", "2026-12-16 18:00:00+01:00"},
		{"Europe/Berlin", plain, "today 12:05 AM", "2026-12-17 00:05:00+01:00"},
		{"Europe/Berlin", plain, "Dec 16 18:35", "2026-12-16 18:35:00+01:00"},
		{"Europe/Berlin", plain, "December 1st, 2026 12:30 pm", "2026-12-01 12:30:00+01:00"},
		{"Europe/Berlin", plain, "'2026-12-16 19:35:16.799 CET'", "2026-12-16 19:35:16.799+01:00"},
		{"Europe/Berlin", plain, "2026-07-01 12:00 CET", "2026-07-01 12:00:00+01:00 was on CEST"},
		{"Europe/Berlin", plain, "2026-03-01_12:00_America/New_York", "2026-03-01 12:00:00-05:00"},
		{"Europe/Berlin", plain, "2026-07-01 12:00 america/new_york", "2026-07-01 12:00:00-04:00"},
		{"Europe/Berlin", plain, "2026-07-01 12:00 Japan", "2026-07-01 12:00:00+09:00"},
		{"Europe/Berlin", plain, "03.04.2026 12:00:00 CEST", "2026-04-03 12:00:00+02:00"},
		{"Europe/Berlin", plain, "04/04/2026 12:00", "2026-04-04 12:00:00+02:00"},
		{"Europe/Berlin", plain, "12-16-2026", "2026-12-16 00:00:00+01:00"},
		{"Europe/Berlin", plain, "Wed Dec 16 08:36:02 PM UTC 2026", "2026-12-16 20:36:02+00:00"},
		{"Europe/Berlin", plain, "Wed 16 Dec 2026 08:36:02\u202fPM +03", "2026-12-16 20:36:02+03:00"},
		{"Europe/Berlin", plain, "2026-12-16 20:36:02.5 +0100 CET", "2026-12-16 20:36:02.5+01:00"},
		{"Europe/Berlin", plain, "20261216T203602Z", "2026-12-16 20:36:02+00:00"},
		{"Europe/Berlin", plain, "1797453362.799", "2026-12-16 20:36:02.799+00:00"},

		{"Europe/Berlin", plain, "", "empty"},
		{"Europe/Berlin", plain, "+2h", "unexpected"},
		{"Europe/Berlin", plain, "- ago", "unexpected"},
		{"Europe/Berlin", plain, "-1h ago", "unexpected"},
		{"Europe/Berlin", plain, "200 years ago", "at most 100 years"},
		{"Europe/Berlin", plain, "99999 days ago", "at most 100 years"},
		{"Europe/Berlin", plain, "1M ago", "M is ambiguous"},
		{"Europe/Berlin", plain, "1,5h ago", "unexpected"},
		{"Europe/Berlin", plain, "yesterday 14:00 UTC", "different days"},
		{"Europe/Berlin", plain, "yesterday 25:00", "not a time of day"},
		{"Europe/Berlin", plain, "13:00 pm", "from 1 to 12"},
		{"Europe/Berlin", plain, "03/04/2026 12:00:00 CET", "write 2026-03-04 or 2026-04-03"},
		{"Europe/Berlin", plain, "25.12.26 12:00", "four-digit year"},
		{"Europe/Berlin", plain, "2026-02-30 12:00", "February 2026 has no day 30"},
		{"Europe/Berlin", plain, "Thu Dec 16 20:36:02 UTC 2026", "is a Wednesday, not a Thursday"},
		{"Europe/Berlin", plain, "mar 03 nov 2026 20:36:02 CET", "must be in English"}, // a Tuesday in Spain
		{"Europe/Berlin", plain, "Friday 14:00", "incomplete"},
		{"Europe/Berlin", plain, "18.35", "unexpected"},
		{"Europe/Berlin", plain, "12:00 13:00", "unexpected"},
		{"Europe/Berlin", plain, "2026-03-01 12:000", "unexpected"},
		{"Europe/Berlin", plain, "2026-03-01 12:00 IST", "Asia/Kolkata, Asia/Jerusalem"},
		{"Europe/Berlin", plain, "2026-03-01 12:00 XYZ", "unknown time zone abbreviation"},
		{"Europe/Berlin", plain, "2026-03-01 12:00 Europe/Nowhere", "unknown time zone"},
		{"Europe/Berlin", plain, "2026-03-01 12:00 UTC+3", "to the west"},
		{"Europe/Berlin", plain, "2026-03-01 12:00 +02 CET", "same zone"},
		{"Europe/Berlin", plain, "2026-03-01 12:00 +530", "unexpected"},
		{"Europe/Berlin", plain, "2026-03-01 12:00 Local", "unknown time zone"},
	} {
		zone := mustZone(t, c.zone)
		now, ok := explicit(c.now)
		if !ok {
			t.Fatal(c.now)
		}
		r, err := read(c.text, now.In(zone))
		got, note := r.At, r.Note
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

// An ambiguous abbreviation means what it does in the caller's or the primary's zone, unless these disagree.
func TestOwnAbbreviations(t *testing.T) {
	for _, c := range []struct{ caller, primary, abbreviation, want string }{
		{"Asia/Kolkata", "UTC", "IST", "+05:30"},
		{"UTC", "Asia/Jerusalem", "IST", "+02:00"},
		{"Asia/Shanghai", "Asia/Taipei", "cst", "+08:00"},
		{"Europe/London", "UTC", "BST", "+01:00"},
		{"XYZ-3", "UTC", "XYZ", "+03:00"},
		{"Asia/Shanghai", "America/Chicago", "CST", "America/Chicago and Asia/Shanghai both use it"},
		{"Europe/Berlin", "UTC", "PST", "neither yours nor the primary's"},
	} {
		r, err := read("2026-01-15 12:00 "+c.abbreviation, time.Now().In(mustZone(t, c.caller)), mustZone(t, c.primary))
		got := r.At.Format(ZonedLayout)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

func mustZone(t testing.TB, name string) *time.Location {
	t.Helper()
	zone, err := ParseZone(name)
	if err != nil {
		t.Fatal(err)
	}
	return zone
}

// Drivers name zones in several ways.
func TestZonesOfClients(t *testing.T) {
	at := time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)
	for name, want := range map[string]string{
		"Europe/Berlin": "14:00", "europe/berlin": "14:00", "utc": "12:00", "GMT-02:00": "14:00", "<+0530>-05:30": "17:30", "UTC+3": "09:00",
	} {
		if got := at.In(mustZone(t, name)).Format("15:04"); got != want {
			t.Errorf("%s: %s, want %s", name, got, want)
		}
	}
	if _, err := ParseZone("Nowhere/Land"); err == nil {
		t.Error("an unknown zone is taken")
	}
}

func TestSpanInWords(t *testing.T) {
	for span, want := range map[string]string{"1m": "1 minute", "300ms": "less than a second", "1h20s": "1 hour", "171h1m": "7 days 3 hours", "1 month": "30 days"} {
		if d, err := ParseSpan(span); err != nil || SpanInWords(d) != want {
			t.Errorf("%s: %q, want %q; error: %v", span, SpanInWords(d), want, err)
		}
	}
}

// Whatever is accepted is echoed in a form that means the same, and surrounding blanks change nothing.
func FuzzParseTime(f *testing.F) {
	for _, seed := range []string{
		"now", "18:35", "an hour ago", "-1h30m", "1.5 months ago", "yesterday 6pm", "@1797453362.5", "2026-12-25 19:35:16.799 CET", "2026-10-25T02:30",
		"Fri Dec 25 19:35:16.799 2026 IST", "25.12.2026 19:35 America/New_York", "12/25/2026 19:35:16-0330", "Fri, 25 Dec 2026 20:36:02 +0000",
	} {
		f.Add(seed)
	}
	now, primary := time.Date(2026, 12, 25, 20, 0, 0, 0, mustZone(f, "Europe/Berlin")), mustZone(f, "Asia/Kolkata")
	f.Fuzz(func(t *testing.T, text string) {
		r, err := read(text, now, primary)
		if err != nil {
			return
		}
		if padded, err := read(text+" \n", now, primary); err != nil || !padded.At.Equal(r.At) {
			t.Fatalf("%q is %v, but with blanks %v, %v", text, r.At, padded.At, err)
		}
		if _, offset := r.At.Zone(); offset%60 != 0 || r.At.Year() > 9999 { // ZonedLayout cannot print these
			return
		}
		echo := r.At.Format(ZonedLayout)
		if back, ok := explicit(echo); !ok || pg.TimestampOf(back) != pg.TimestampOf(r.At) {
			t.Fatalf("%q is echoed as %s, which is %v, %t", text, echo, back, ok)
		}
	})
}

// Whatever is accepted is in range, and is printed in a form that means the same.
func FuzzParseSpan(f *testing.F) {
	for _, seed := range []string{"90s", "1h30m", "1 month", "30 Days", "a week, 2 days and 1.5 hours", "1M", ".5y"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		d, err := ParseSpan(text)
		if err != nil {
			return
		}
		if d <= 0 || d > longestSpan {
			t.Fatalf("%q is %v", text, d)
		}
		v := spanValue(d.Truncate(time.Second))
		var back spanValue
		if err := back.Set(v.String()); err != nil || time.Duration(back-v).Abs() > time.Millisecond {
			t.Fatalf("%q is printed as %s, which is %v, %v", text, v.String(), time.Duration(back), err)
		}
	})
}
