package target

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"everpage/cmd/internal/values"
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

// PrimaryZones are the zones in which the primary prints times. One that is not known is nil.
type PrimaryZones struct{ Session, Log *time.Location }

// AskPrimaryZones reads timezone and log_timezone from the primary's configuration files.
func AskPrimaryZones(ctx context.Context, c *pageapi.Client) (z PrimaryZones, err error) {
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
	z.Log, _ = values.ParseZone(cmp.Or(settings["log_timezone"], "GMT")) // only used for hints
	z.Session, err = values.ParseZone(cmp.Or(settings["timezone"], "GMT"))
	return z, err
}

// Zones are the sources of the zones that a written time can depend on. The zero value stands for the caller of a
// command and the primary of its cluster.
type Zones struct {
	Caller  func() (*time.Location, error)
	Primary func() (PrimaryZones, error)
	Now     time.Time // from which a relative time counts; zero means the present
}

// Reading is how a written time was understood.
type Reading struct {
	values.Reading
	Echo    string // empty if the text leaves no doubt
	Warning string
}

// explain adds the reading to an error.
func (r Reading) explain(err error) error {
	if r.Echo != "" {
		err = fmt.Errorf("%s: %w", r.Echo, err)
	}
	if r.Warning != "" {
		err = fmt.Errorf("%w; %s", err, r.Warning)
	}
	return err
}

func invalidTime(text string, err error) error {
	return invalid("invalid time %q: %w", text, err)
}

// Read finds the instant that a text means. It asks the cluster for the primary's zones only if they matter.
func (z Zones) Read(ctx context.Context, c *pageapi.Client, text string) (Reading, error) {
	written, err := values.ParseTime(text)
	if err != nil {
		return Reading{}, invalidTime(text, err)
	}
	if z.Caller == nil {
		z.Caller = values.CallerZone
	}
	if z.Primary == nil {
		z.Primary = sync.OnceValues(func() (PrimaryZones, error) { return AskPrimaryZones(ctx, c) })
	}
	var primaryErr error
	in := values.Context{Now: cmp.Or(z.Now, time.Now()), Zone: z.Caller, PrimaryZones: func() []*time.Location {
		var p PrimaryZones
		p, primaryErr = z.Primary()
		return slices.DeleteFunc([]*time.Location{p.Session, p.Log}, func(zone *time.Location) bool { return zone == nil })
	}}
	var r Reading
	if r.Reading, err = written.Resolve(in); err != nil {
		if pageapi.CodeOf(primaryErr) == pageapi.Unavailable {
			return r, fmt.Errorf("time %q depends on the primary's time zone: %w", text, primaryErr)
		}
		return r, invalidTime(text, err)
	}
	if r.Explicit {
		return r, nil
	}
	r.Echo = fmt.Sprintf("%s is %s", text, r.At.Format(values.ZonedLayout))
	if !r.Assumed {
		r.Echo += r.Note
		return r, nil
	}
	r.Echo += fmt.Sprintf(" (time zone %s)%s", values.ZoneName(r.At.Location(), r.At), r.Note)
	switch p, err := z.Primary(); {
	case err != nil:
		r.Echo += "; the primary's time zone is not known"
	case !SameOffset(r.At, p.Session):
		r.Warning = fmt.Sprintf("the primary's time zone is %s, but the time was read in %s: if you mean the primary's, write '%s %[1]s'",
			p.Session, values.ZoneName(r.At.Location(), r.At), r.At.Format(wallLayout))
	case p.Log != nil && !SameOffset(r.At, p.Log):
		r.Echo += fmt.Sprintf("; the primary's log is in %s", p.Log)
	}
	return r, nil
}

const wallLayout = "2006-01-02 15:04:05.999999"

// SameOffset reports whether the clocks of another zone showed the same at a time.
func SameOffset(at time.Time, zone *time.Location) bool {
	_, own := at.Zone()
	_, other := at.In(zone).Zone()
	return own == other
}

// RefuseFuture fails for a time that has not come yet. The primary's clock may be ahead of this machine's, so a time
// that a commit has already reached is not in the future.
func RefuseFuture(ctx context.Context, c *pageapi.Client, branch uint32, text string, r Reading) error {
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
	r.Echo = cmp.Or(r.Echo, text)
	return invalid("%w", r.explain(errors.New(message)))
}
