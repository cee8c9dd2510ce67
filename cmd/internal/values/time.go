// Package values reads and prints times, spans of time and sizes as people write them.
package values

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/wal/pg"
)

// ZonedLayout prints a time so that it is read as the same one everywhere.
const ZonedLayout = "2006-01-02 15:04:05.999999-07:00"

// Time prints a time as psql does: in the caller's zone.
func Time(t pg.Timestamp) string {
	at := t.Time()
	if zone, err := CallerZone(); err == nil {
		at = at.In(zone)
	}
	layout := "2006-01-02 15:04:05.999999-07"
	if _, offset := at.Zone(); offset%3600 != 0 {
		layout += ":00"
	}
	return at.Format(layout)
}

// Context is what the meaning of a written time can depend on. Its functions are only called when it does.
type Context struct {
	Now time.Time
	// Zone returns the caller's zone, which applies to times without one.
	Zone func() (*time.Location, error)
	// PrimaryZones returns the zones in which the primary prints times, as far as they are known.
	PrimaryZones func() []*time.Location
}

// Reading is what a written time means.
type Reading struct {
	At time.Time
	// Explicit tells that the text has the year and the offset, so that there is nothing to echo.
	Explicit bool
	// Assumed tells that the text has no zone, and that At is in the caller's.
	Assumed bool
	// Note says what else the text might have meant. It is empty or begins with a comma.
	Note string
}

// Resolve finds the instant that was meant, or says why that is not certain.
func (w *WrittenTime) Resolve(c Context) (Reading, error) {
	switch w.kind {
	case epochTime:
		return Reading{At: w.instant}, nil
	case relativeTime:
		now := c.Now.UTC()
		if zone, err := c.Zone(); err == nil { // not essential here
			now = now.In(zone)
		}
		return Reading{At: w.ago.before(now)}, nil
	}
	zone, fixed, err := w.location(c)
	if err != nil {
		return Reading{}, err
	}
	wall, err := w.wallClock(c, zone)
	if err != nil {
		return Reading{}, err
	}
	r := Reading{Explicit: fixed && w.year != 0, Assumed: w.zone == "" && w.offset == nil}
	r.At, r.Note = atWall(wall, zone)
	if !fixed && r.Note == "" && w.zone != "" {
		r.Note = w.seasonNote(c, r.At, wall)
	}
	if w.dayWord != "" && !w.hasClock {
		r.Note = ", the start of that day" + r.Note
	}
	return r, nil
}

// location finds the zone of a calendar time. fixed tells that the text itself gives the offset.
func (w *WrittenTime) location(c Context) (zone *time.Location, fixed bool, err error) {
	name := strings.ToUpper(w.zone)
	hours, unique := abbreviations[name]
	utc := slices.Contains(utcNames, name)
	switch {
	case w.offset != nil:
		agree := w.zone == "" || ambiguousAbbreviations[name] != nil || (unique || utc) && *w.offset == int(hours*3600)
		if !agree {
			return nil, false, fmt.Errorf("the offset and %q do not name the same zone: specify only one of them", w.zone)
		}
		return time.FixedZone("", *w.offset), true, nil
	case w.zone == "":
		zone, err = c.Zone()
		return zone, false, err
	case utc:
		return time.UTC, true, nil
	case unique:
		return time.FixedZone(name, int(hours*3600)), false, nil
	}
	if zone := loadZone(w.zone); zone != nil {
		return zone, false, nil
	}
	if strings.Contains(name, "/") {
		return nil, false, fmt.Errorf("unknown time zone %q: use a name such as Europe/Berlin, or an offset such as +01", w.zone)
	}
	zone, err = w.ownAbbreviation(c, name)
	return zone, false, err
}

// ownAbbreviation reads an ambiguous or unknown abbreviation as the caller's or the primary's zone uses it.
func (w *WrittenTime) ownAbbreviation(c Context, name string) (*time.Location, error) {
	zones := slices.Clone(c.PrimaryZones())
	if own, err := c.Zone(); err == nil {
		zones = append(zones, own)
	}
	var user *time.Location
	var offset int
	for _, zone := range zones {
		wall, err := w.wallClock(c, zone)
		if err != nil {
			wall = c.Now // Resolve reports the error
		}
		found, ok := offsetOf(name, zone, wall)
		switch {
		case !ok:
		case user != nil && found != offset:
			return nil, fmt.Errorf("time zone abbreviation %q is ambiguous: %s and %s both use it; write one of these names instead",
				w.zone, ZoneName(user, wall), ZoneName(zone, wall))
		default:
			user, offset = zone, found
		}
	}
	if user != nil {
		return time.FixedZone(name, offset), nil
	}
	if candidates := ambiguousAbbreviations[name]; candidates != nil {
		return nil, fmt.Errorf("time zone abbreviation %q is ambiguous, and is neither yours nor the primary's: write %s or an offset instead",
			w.zone, strings.Join(candidates, ", "))
	}
	return nil, fmt.Errorf("unknown time zone abbreviation %q: use a name such as Europe/Berlin, or an offset such as +01", w.zone)
}

// seasonNote points out an abbreviation that the caller's zone uses at another time of the year, as CET in July.
func (w *WrittenTime) seasonNote(c Context, at, wall time.Time) string {
	own, err := c.Zone()
	if err != nil {
		return ""
	}
	_, used := offsetOf(w.zone, own, wall)
	if current, _ := at.In(own).Zone(); used && !strings.EqualFold(current, w.zone) {
		return fmt.Sprintf(", as psql reads it, although %s was on %s then", ZoneName(own, at), current)
	}
	return ""
}

// wallClock completes the date, and returns what the clocks of a zone showed, as a time in UTC.
func (w *WrittenTime) wallClock(c Context, zone *time.Location) (time.Time, error) {
	now := c.Now.In(zone)
	y, m, d := now.Date()
	today := time.Date(y, m, d, 0, 0, 0, 0, time.UTC)
	if w.month == 0 {
		if own, err := c.Zone(); w.dayWord != "" && err == nil && c.Now.In(own).Day() != d {
			return time.Time{}, fmt.Errorf("%q is ambiguous, because your zone and the given one are on different days now: specify the date", w.dayWord)
		}
		return today.AddDate(0, 0, dayWords[w.dayWord]).Add(w.clock), nil
	}
	switch {
	case w.year != 0:
		y = w.year
	case time.Date(y, w.month, w.day, 0, 0, 0, 0, time.UTC).Sub(today) > year/2: // December, seen from January
		y--
	}
	date := time.Date(y, w.month, w.day, 0, 0, 0, 0, time.UTC)
	if date.Month() != w.month {
		return time.Time{}, fmt.Errorf("%s %d has no day %d", w.month, y, w.day)
	}
	if w.weekday != nil && *w.weekday != date.Weekday() {
		return time.Time{}, errors.New(date.Format("2006-01-02 is a Monday, not a ") + w.weekday.String())
	}
	return date.Add(w.clock), nil
}
