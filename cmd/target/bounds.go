package target

import (
	"fmt"
	"regexp"
	"slices"
	"time"

	"everpage/cmd/internal/values"
	"everpage/wal/pg"
)

// A span has the commits after --from and up to --to. So the printed time of a commit misses that commit as --to if it
// was cut to the second, and as --from if it was not. This file warns of both.

// wholeSecond matches a time that is written with seconds, but without a fraction.
var wholeSecond = regexp.MustCompile(`\d:\d\d:\d\d($|[^.])`)

// omittedByTo returns a warning if --to names a second in which further transactions ended, or else "".
func omittedByTo(text string, to Point) string {
	if to.Reading.At.IsZero() || to.Reading.At.Nanosecond() != 0 || !wholeSecond.MatchString(text) {
		return ""
	}
	last := pg.TimestampOf(to.Reading.At.Add(time.Second - time.Microsecond))
	for _, e := range to.Around {
		if e.End > to.LSN && e.Time <= last {
			return fmt.Sprintf("--to means the start of that second, and leaves out the transactions that ended during it, "+
				"beginning with %d; to include them, use --to '%s'", e.XID, values.Time(last))
		}
	}
	return ""
}

// omittedByFrom returns a warning if --from is the exact time of a commit, or else "".
func omittedByFrom(from Point) string {
	for _, e := range from.Around {
		if e.End <= from.LSN && e.Kind == "commit" && e.Time.Time().Equal(from.Reading.At) {
			return fmt.Sprintf("--from leaves out transaction %d, which committed at exactly that time; to include it, use --from '%s'",
				e.XID, values.Time(e.Time-1))
		}
	}
	return ""
}

// warnOfOmission prints a warning once, although a span may be resolved several times.
func (r *Resolver) warnOfOmission(warning string) {
	if warning != "" && !slices.Contains(r.omissions, warning) {
		r.omissions = append(r.omissions, warning)
		fmt.Fprintln(r.Messages, "warning:", warning)
	}
}

// Omissions returns the warnings about transactions that the bounds of a span have narrowly missed.
func (r *Resolver) Omissions() []string { return r.omissions }
