package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"everpage/cmd/sqlproxy"
	"everpage/cmd/values"
	"everpage/pageapi"
)

// momentOf finds the moment that a client's text means. zone is the client's TimeZone; without one, the session shows
// times in the primary's, which therefore applies.
func momentOf(ctx context.Context, client *pageapi.Client, text, zone string) (sqlproxy.Moment, error) {
	at := targetOf(text, nil)
	at.zones.primary = sync.OnceValues(func() (primaryZones, error) { return askPrimaryZones(ctx, client) })
	at.zones.caller = func() (*time.Location, error) {
		if zone == "" {
			p, err := at.zones.primary()
			return p.session, needZone(err)
		}
		location, err := values.ParseZone(zone)
		return location, needZone(err)
	}
	pos, r, err := at.find(ctx, client)
	if err != nil {
		return sqlproxy.Moment{}, &sqlproxy.TargetError{Err: fmt.Errorf("%q: %w", text, err), Hint: targetHint + ` Run "everpage info" to see the recoverable range.`}
	}
	m := sqlproxy.Moment{Branch: pos.Branch, LSN: pos.LSN, Note: r.Note}
	if at.reading.warning != "" {
		m.Note = joinNotes(m.Note, "warning: "+at.reading.warning)
	}
	if local, err := values.CallerZone(); err == nil && zone == "" && at.reading.Assumed && !sameOffset(at.reading.At, local) {
		m.Note = joinNotes(m.Note, fmt.Sprintf("warning: the client sent no TimeZone (PGTZ), so the primary's was used; everpage commands on this machine would use %s",
			values.ZoneName(local, at.reading.At)))
	}
	for _, e := range r.Around {
		if e.End <= r.LSN {
			m.Last = e.Time.Time()
		}
	}
	return m, nil
}

func needZone(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: set TimeZone to a name such as Europe/Berlin, or specify the time with its zone", err)
}
