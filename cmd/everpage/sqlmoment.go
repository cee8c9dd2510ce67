package main

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"everpage/cmd/sqlproxy"
	"everpage/cmd/values"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
)

var (
	lsnText  = regexp.MustCompile(`^[0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}$`)
	xidText  = regexp.MustCompile(`^(before-)?xid-([0-9]+)$`)
	spanText = regexp.MustCompile(`^[0-9]`)
)

// targetOf reads a moment as one text. zone is that of times without one; nil: the caller's.
func targetOf(text string, zone *time.Location) targetFlags {
	at := targetFlags{anywhere: true, zone: zone}
	if m := xidText.FindStringSubmatch(text); m != nil {
		at.before, at.xid = m[1] != "", m[2]
		return at
	}
	if lsnText.MatchString(text) {
		at.lsn = text
		return at
	}
	spaced := strings.ReplaceAll(text, "_", " ")
	at.time = spaced
	if _, err := at.target(); err == nil || spanText.MatchString(text) {
		return at
	}
	return targetFlags{anywhere: true, name: text}
}

// momentOf finds the moment that a client's text means.
func momentOf(ctx context.Context, client *pageapi.Client, text, zone string) (sqlproxy.Moment, error) {
	hint := "A moment is a time like '2026-03-01 12:00' or '10 minutes ago', an LSN, the name of a restore point, or before-xid-4711. everpage info shows which can be reached."
	at := targetOf(text, time.UTC)
	if clock := onClock(at.time); clock || zone != "" {
		location, err := zoneOf(ctx, client, zone)
		switch {
		case err == nil:
			at.zone = location
		case clock:
			return sqlproxy.Moment{}, &sqlproxy.TargetError{Err: err, Hint: "Set TimeZone to a name such as Europe/Berlin, or name the time's own zone."}
		}
	}
	if _, err := at.target(); err != nil { // what begins like a time may be a restore point's name, too
		if named := (targetFlags{anywhere: true, name: text}); resolves(ctx, client, named) {
			at = named
		}
	}
	pos, r, err := at.resolve(ctx, client)
	if err != nil {
		return sqlproxy.Moment{}, &sqlproxy.TargetError{Err: fmt.Errorf("%q: %w", text, err), Hint: hint}
	}
	if r.Branch != 0 {
		pos.Branch = r.Branch
	}
	m := sqlproxy.Moment{Branch: pos.Branch, LSN: pos.LSN, Note: r.Note}
	for _, e := range r.Around {
		if e.End <= r.LSN {
			m.Last = e.Time.Time()
		}
	}
	return m, nil
}

func resolves(ctx context.Context, client *pageapi.Client, at targetFlags) bool {
	_, _, err := at.resolve(ctx, client)
	return err == nil
}

// onClock tells whether a time is that of a clock, which depends on the zone.
func onClock(text string) bool {
	if _, exact := values.ParseTimestamp(text); exact {
		return false
	}
	now := time.Now().UTC()
	here, _, err := values.ParseLocalTime(text, now)
	east, _, _ := values.ParseLocalTime(text, now.In(time.FixedZone("", 3600)))
	return err == nil && !here.Equal(east)
}

// zoneOf finds a client's time zone, or that of the primary if it didn't name one.
func zoneOf(ctx context.Context, client *pageapi.Client, name string) (*time.Location, error) {
	if name == "" {
		now, err := client.State(ctx, pageapi.Position{})
		if err != nil {
			return nil, err
		}
		name = cmp.Or(datadir.Settings(now.Cluster.Files)["timezone"], "GMT")
	}
	return parseZone(name)
}

// offsetZone is a zone that is written as its distance, as drivers do for clocks that are never changed.
var offsetZone = regexp.MustCompile(`^(?:[A-Za-z]{3,}|<[A-Za-z0-9+-]+>)([+-]?)(\d{1,2})(?::?(\d{2}))?$`)

// parseZone reads a value of TimeZone: a name, or a distance, which POSIX counts to the west.
func parseZone(name string) (*time.Location, error) {
	for _, n := range []string{name, strings.ToUpper(name)} {
		if zone, err := time.LoadLocation(n); err == nil && n != "Local" {
			return zone, nil
		}
	}
	m := offsetZone.FindStringSubmatch(name)
	if m == nil {
		return nil, fmt.Errorf("time zone %q is not known here", name)
	}
	hours, _ := strconv.Atoi(m[2])
	minutes, _ := strconv.Atoi("0" + m[3])
	west := hours*3600 + minutes*60
	if m[1] == "-" {
		west = -west
	}
	return time.FixedZone(name, -west), nil
}
