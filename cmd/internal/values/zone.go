package values

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	_ "time/tzdata" // a machine without zones of its own would take TZ for UTC
)

// CallerZone returns the zone of PGTZ, which psql goes by, or else that of TZ or of the machine.
func CallerZone() (*time.Location, error) {
	unknown := func(variable, value string) error {
		return fmt.Errorf("%s=%s is not a known time zone: set it to a name such as Europe/Berlin, or specify the time with its offset, such as '2026-03-01 12:00:00+00'", variable, value)
	}
	if name := os.Getenv("PGTZ"); name != "" {
		zone, err := ParseZone(name)
		if err != nil {
			return nil, unknown("PGTZ", name)
		}
		return zone, nil
	}
	// Go falls back to UTC for a TZ that it cannot load.
	if name := strings.TrimPrefix(os.Getenv("TZ"), ":"); name != "" && name != "UTC" && time.Local.String() == "UTC" {
		zone, err := ParseZone(name)
		if err != nil || !posixZone.MatchString(name) { // the C library does not correct the case of a name
			return nil, unknown("TZ", name)
		}
		return zone, nil
	}
	return time.Local, nil
}

// posixZone is a zone with a fixed offset in POSIX notation, as some drivers send it.
var posixZone = regexp.MustCompile(`^([A-Za-z]{3,}|<[A-Za-z0-9:+-]+>)([+-]?)(\d{1,2})(?::?(\d{2}))?$`)

// ParseZone reads a value of TimeZone: a name, or a POSIX offset, which counts to the west.
func ParseZone(name string) (*time.Location, error) {
	if zone := loadZone(name); zone != nil {
		return zone, nil
	}
	m := posixZone.FindStringSubmatch(name)
	if m == nil {
		return nil, fmt.Errorf("unknown time zone %q", name)
	}
	west := number(m[3])*3600 + number(m[4])*60
	if m[2] == "-" {
		west = -west
	}
	return time.FixedZone(name, -west), nil
}

var zoneWord = regexp.MustCompile(`[a-z]+`)

// loadZone finds a zone of the IANA database, or returns nil. Like PostgreSQL it tolerates another case, as far as
// the right one can be guessed.
func loadZone(name string) *time.Location {
	lower := strings.ToLower(name)
	if slices.Contains([]string{"", "local", "localtime", "factory", "posixrules"}, lower) {
		return nil
	}
	title := zoneWord.ReplaceAllStringFunc(lower, func(word string) string {
		if slices.Contains([]string{"us", "utc", "gmt"}, word) {
			return strings.ToUpper(word)
		}
		return strings.ToUpper(word[:1]) + word[1:]
	})
	for _, spelling := range []string{name, strings.ToUpper(name), title} {
		if zone, err := time.LoadLocation(spelling); err == nil {
			return zone
		}
	}
	return nil
}

// number reads digits that a pattern has matched. No digits are 0.
func number(digits string) int {
	n, _ := strconv.Atoi(digits)
	return n
}

// utcNames mean UTC whatever the zones of the caller and the primary are.
var utcNames = []string{"UTC", "GMT", "Z", "UT", "UCT", "ZULU"}

// abbreviations lists, with their offsets in hours, those that the IANA database has in use with a single meaning.
// All other zones print a numeric offset.
var abbreviations = map[string]float64{
	"WET": 0, "WEST": 1, "CET": 1, "CEST": 2, "MET": 1, "MEST": 2, "MEZ": 1, "MESZ": 2, "EET": 2, "EEST": 3, "MSK": 3,
	"WAT": 1, "CAT": 2, "SAST": 2, "EAT": 3,
	"IDT": 3, "PKT": 5, "WIB": 7, "WITA": 8, "WIT": 9, "HKT": 8, "JST": 9, "KST": 9,
	"AWST": 8, "ACST": 9.5, "ACDT": 10.5, "AEST": 10, "AEDT": 11, "CHST": 10, "NZST": 12, "NZDT": 13,
	"NST": -3.5, "NDT": -2.5, "ADT": -3, "EST": -5, "EDT": -4, "MST": -7, "MDT": -6, "PDT": -7,
	"AKST": -9, "AKDT": -8, "HST": -10, "HDT": -9,
}

// ambiguousAbbreviations lists those with several meanings, in the IANA database or in common use.
var ambiguousAbbreviations = map[string][]string{
	"AST": {"America/Halifax", "Asia/Riyadh"},
	"BST": {"Europe/London", "Asia/Dhaka"},
	"CDT": {"America/Chicago", "America/Havana"},
	"CST": {"America/Chicago", "Asia/Shanghai", "America/Havana"},
	"IST": {"Asia/Kolkata", "Asia/Jerusalem", "Europe/Dublin"},
	"PST": {"America/Los_Angeles", "Asia/Manila"},
	"SST": {"Pacific/Pago_Pago", "Asia/Singapore"},
}

// offsetOf returns the offset for which a zone uses an abbreviation: at a wall-clock time, or else half a year before
// or after it.
func offsetOf(abbreviation string, zone *time.Location, wall time.Time) (offset int, ok bool) {
	for _, distance := range []time.Duration{0, -day, day, -year / 4, year / 4, -year / 2, year / 2} {
		name, offset := wall.Add(distance).In(zone).Zone()
		if m := posixZone.FindStringSubmatch(name); m != nil {
			name = strings.Trim(m[1], "<>")
		}
		if strings.EqualFold(name, abbreviation) {
			return offset, true
		}
	}
	return 0, false
}

// ZoneName names a zone for a message. Go calls the zone of the machine "Local".
func ZoneName(zone *time.Location, at time.Time) string {
	if name := zone.String(); name != "Local" {
		return name
	}
	if target, err := os.Readlink("/etc/localtime"); err == nil {
		if _, name, ok := strings.Cut(target, "zoneinfo/"); ok {
			return name
		}
	}
	name, _ := at.In(zone).Zone()
	return name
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
		return before, ", as psql reads it: that time was skipped when clocks were set forward"
	}
	return after, fmt.Sprintf(", as psql reads it: that time occurred twice because clocks were set back, first at '%s'", before.Format(ZonedLayout))
}
