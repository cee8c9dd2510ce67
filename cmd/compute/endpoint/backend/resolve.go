package backend

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"everpage/cmd/compute/endpoint/sqlproxy"
	"everpage/cmd/internal/values"
	"everpage/cmd/target"
)

// Resolve finds the moment that a client's text means. zone is the client's TimeZone; without one, the session shows
// times in the primary's, which therefore applies.
func (s *source) Resolve(ctx context.Context, text, zone string) (sqlproxy.Moment, error) {
	targets := &target.Resolver{Client: s.client, Timeout: s.cluster.Timeout, Messages: io.Discard, AllowLag: true}
	targets.Zones.Primary = sync.OnceValues(func() (target.PrimaryZones, error) {
		ctx, cancel := context.WithTimeout(ctx, s.cluster.Timeout)
		defer cancel()
		return target.AskPrimaryZones(ctx, s.client)
	})
	targets.Zones.Caller = func() (*time.Location, error) {
		if zone == "" {
			p, err := targets.Zones.Primary()
			return p.Session, needZone(err)
		}
		location, err := values.ParseZone(zone)
		return location, needZone(err)
	}
	at, err := targets.Resolve(ctx, target.Text(text))
	if err != nil {
		return sqlproxy.Moment{}, &sqlproxy.TargetError{Err: fmt.Errorf("%q: %w", text, err), Hint: strings.ReplaceAll(target.Help, "\n", " ") + ` Run "everpage info" to see the recoverable range.`}
	}
	m := sqlproxy.Moment{Branch: at.Branch, LSN: at.LSN, Note: at.Note, Last: at.LastCommit(), Latest: at.AtEnd && at.Reading.At.IsZero()}
	if at.Warning != "" {
		m.Note = target.JoinNotes(m.Note, "warning: "+at.Warning)
	}
	if local, err := values.CallerZone(); err == nil && zone == "" && at.Reading.Assumed && !target.SameOffset(at.Reading.At, local) {
		m.Note = target.JoinNotes(m.Note, fmt.Sprintf("warning: the client sent no TimeZone (PGTZ), so the primary's was used; everpage commands on this machine would use %s",
			values.ZoneName(local, at.Reading.At)))
	}
	return m, nil
}

func needZone(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: set TimeZone to a name such as Europe/Berlin, or specify the time with its zone", err)
}
