package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"everpage/cmd/values"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

const (
	// clockSkew is how far a time may lie ahead of this machine's clock and still count as the present.
	clockSkew = 5 * time.Second
	// zonesWait bounds the request for the primary's settings. A node waits up to 3 s for the primary to answer.
	zonesWait = 4 * time.Second
)

// primaryZones are the zones in which the primary prints times. One that is not known is nil.
type primaryZones struct{ session, log *time.Location }

// askPrimaryZones reads timezone and log_timezone from the primary's configuration files.
func askPrimaryZones(ctx context.Context, c *pageapi.Client) (z primaryZones, err error) {
	ctx, cancel := context.WithTimeout(ctx, zonesWait)
	defer cancel()
	if deadline, _ := ctx.Deadline(); time.Until(deadline) < zonesWait*3/4 { // leave time for the target itself
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
	}
	now, err := c.State(ctx, pageapi.Position{})
	if err != nil {
		return z, err
	}
	settings := datadir.Settings(now.Cluster.Files)
	z.log, _ = values.ParseZone(cmp.Or(settings["log_timezone"], "GMT")) // only used for hints
	z.session, err = values.ParseZone(cmp.Or(settings["timezone"], "GMT"))
	return z, err
}

// timeZones are the sources of the zones that a written time can depend on. The zero value stands for the caller of a
// command and the primary of its cluster.
type timeZones struct {
	caller  func() (*time.Location, error)
	primary func() (primaryZones, error)
}

// timeReading is how a written time was understood.
type timeReading struct {
	values.Reading
	echo    string // empty if the text leaves no doubt
	warning string
}

// explain adds the reading to an error.
func (r timeReading) explain(err error) error {
	if r.echo != "" {
		err = fmt.Errorf("%s: %w", r.echo, err)
	}
	if r.warning != "" {
		err = fmt.Errorf("%w; %s", err, r.warning)
	}
	return err
}

func invalidTime(text string, err error) error {
	return usageError{fmt.Errorf("invalid time %q: %w", text, err)}
}

// read finds the instant that a text means. It asks the cluster for the primary's zones only if they matter.
func (z timeZones) read(ctx context.Context, c *pageapi.Client, text string) (timeReading, error) {
	written, err := values.ParseTime(text)
	if err != nil {
		return timeReading{}, invalidTime(text, err)
	}
	if z.caller == nil {
		z.caller = values.CallerZone
	}
	if z.primary == nil {
		z.primary = sync.OnceValues(func() (primaryZones, error) { return askPrimaryZones(ctx, c) })
	}
	var primaryErr error
	in := values.Context{Now: time.Now(), Zone: z.caller, PrimaryZones: func() []*time.Location {
		var p primaryZones
		p, primaryErr = z.primary()
		return slices.DeleteFunc([]*time.Location{p.session, p.log}, func(zone *time.Location) bool { return zone == nil })
	}}
	var r timeReading
	if r.Reading, err = written.Resolve(in); err != nil {
		if pageapi.CodeOf(primaryErr) == pageapi.Unavailable {
			return r, fmt.Errorf("time %q depends on the primary's time zone: %w", text, primaryErr)
		}
		return r, invalidTime(text, err)
	}
	if r.Explicit {
		return r, nil
	}
	r.echo = fmt.Sprintf("%s is %s", text, r.At.Format(values.ZonedLayout))
	if !r.Assumed {
		r.echo += r.Note
		return r, nil
	}
	r.echo += fmt.Sprintf(" (time zone %s)%s", values.ZoneName(r.At.Location(), r.At), r.Note)
	switch p, err := z.primary(); {
	case err != nil:
		r.echo += "; the primary's time zone is not known"
	case !sameOffset(r.At, p.session):
		r.warning = fmt.Sprintf("the primary's time zone is %s, but the time was read in %s: if you mean the primary's, write '%s %[1]s'",
			p.session, values.ZoneName(r.At.Location(), r.At), r.At.Format(wallLayout))
	case p.log != nil && !sameOffset(r.At, p.log):
		r.echo += fmt.Sprintf("; the primary's log is in %s", p.log)
	}
	return r, nil
}

const wallLayout = "2006-01-02 15:04:05.999999"

// sameOffset reports whether the clocks of another zone showed the same at a time.
func sameOffset(at time.Time, zone *time.Location) bool {
	_, own := at.Zone()
	_, other := at.In(zone).Zone()
	return own == other
}

// refuseFuture fails for a time that has not come yet. The primary's clock may be ahead of this machine's, so a time
// that a commit has already reached is not in the future.
func refuseFuture(ctx context.Context, c *pageapi.Client, branch uint32, text string, r timeReading) error {
	ahead := time.Until(r.At)
	if ahead <= clockSkew {
		return nil
	}
	at := pg.TimestampOf(r.At)
	found, err := c.Resolve(ctx, pageapi.Target{Branch: branch, Time: &at, Before: true})
	if err == nil && slices.ContainsFunc(found.Around, func(e pageapi.CommitEntry) bool { return e.Time >= at }) {
		return nil
	}
	message := fmt.Sprintf("the time is %s in the future: check its date and zone, or use 'now' for the latest state", values.Age(ahead))
	r.echo = cmp.Or(r.echo, text)
	return usageError{r.explain(errors.New(message))}
}
