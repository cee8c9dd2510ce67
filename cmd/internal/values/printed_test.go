package values

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"everpage/deploy/test/pgtest"
)

var dateStyles = []string{"ISO, MDY", "SQL, MDY", "SQL, DMY", "Postgres, MDY", "Postgres, DMY", "German, DMY"}

// dateFormats are arguments of date(1). The last is what it prints in the locale en_US.
var dateFormats = []string{"", "-R", "-Iseconds", "-Ins", "--rfc-3339=ns", "+%s", "+%a %b %e %r %Z %Y"}

func dateOutput(t *testing.T, zone string, at time.Time, format string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "date", "-d", fmt.Sprintf("@%d", at.Unix()))
	if format != "" {
		cmd.Args = append(cmd.Args, format)
	}
	cmd.Env = []string{"TZ=" + zone, "LC_ALL=C"}
	out, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	return string(out)
}

// What PostgreSQL prints in every zone and DateStyle, and what date prints, is read as the same instant. Only an
// ambiguous date is refused, and an ambiguous abbreviation if it is foreign to the caller.
func TestPrintedTimes(t *testing.T) {
	s := pgtest.New(t, pgtest.Config{Major: 15})
	check := func(text, zone string, want time.Time) {
		t.Helper()
		for _, caller := range []string{zone, "UTC"} {
			var r Reading
			written, err := ParseTime(text)
			if err == nil {
				r, err = written.Resolve(Context{
					Now:          time.Now(),
					Zone:         func() (*time.Location, error) { return ParseZone(caller) },
					PrimaryZones: func() []*time.Location { return nil },
				})
			}
			switch {
			case want.Day() <= 12 && strings.Contains(text, "/"):
				if err == nil || !strings.Contains(err.Error(), "ambiguous") {
					t.Errorf("%q is %v, %v; want it refused as ambiguous", text, r.At, err)
				}
			case err != nil && caller != zone && strings.Contains(err.Error(), "is ambiguous, and is neither yours"):
			case err != nil || !r.At.Equal(want):
				t.Errorf("%q of %s, read in %s, is %v, %v; want %v", text, zone, caller, r.At, err, want)
			}
		}
	}
	s.MustSQL(t, "postgres", `create function printed(at timestamptz, zone text, style text) returns text language sql as $$
		select set_config('TimeZone', zone, true), set_config('DateStyle', style, true); select at::text $$`)
	for _, at := range []time.Time{
		time.Date(2023, 1, 20, 23, 35, 16, 799e6, time.UTC), time.Date(2023, 7, 3, 12, 0, 0, 0, time.UTC),
		time.Date(2023, 10, 29, 0, 30, 0, 1e3, time.UTC), // Europe's clocks showed this hour twice
	} {
		rows := s.MustSQL(t, "postgres", fmt.Sprintf(`select name, printed('%s', name, style) from pg_timezone_names, unnest(array['%s']) style
			where name ~ '^(Africa|America|Asia|Atlantic|Australia|Europe|Indian|Pacific|Etc)/'`, at.Format(time.RFC3339Nano), strings.Join(dateStyles, "','")))
		if len(rows) < 400*len(dateStyles) {
			t.Fatalf("only %d times were printed", len(rows))
		}
		for _, row := range rows {
			check(row[1], row[0], at)
		}
		for _, zone := range []string{"UTC", "Europe/Berlin", "America/Chicago", "America/St_Johns", "Asia/Kathmandu", "America/Sao_Paulo"} {
			for _, format := range dateFormats {
				check(dateOutput(t, zone, at, format), zone, at.Truncate(time.Second))
			}
		}
	}
}
