package values

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"
)

// A day is 24 hours, also when clocks are changed.
const (
	day   = 24 * time.Hour
	month = 30 * day
	year  = 365 * day

	longestSpan = 100 * year // anything longer is a mistake
)

var spanUnits = map[string]time.Duration{
	"ms": time.Millisecond, "msec": time.Millisecond, "millisecond": time.Millisecond,
	"s": time.Second, "sec": time.Second, "second": time.Second,
	"m": time.Minute, "min": time.Minute, "minute": time.Minute,
	"h": time.Hour, "hr": time.Hour, "hour": time.Hour,
	"d": day, "day": day,
	"w": 7 * day, "wk": 7 * day, "week": 7 * day,
	"mo": month, "mon": month, "month": month,
	"y": year, "yr": year, "year": year,
}

var spanPart = regexp.MustCompile(`(?i)^(?:(\d*\.?\d+) ?|(?:an?|one) )([a-z]+)(?:,? and |, | )?`)

var (
	// ErrAmbiguousUnit is the error for the unit M, which programs use for three different things.
	ErrAmbiguousUnit = errors.New("the unit M is ambiguous: write min for minutes, month for months or MB for megabytes")

	errNoSpan    = errors.New("invalid duration: use a form such as 90s, '10 minutes', 1h30m or 7d")
	errSpanRange = errors.New("a duration must be greater than 0 and at most 100 years")
)

// span is a length of time with its calendar part set apart.
type span struct {
	total  time.Duration // with months of 30 days and years of 365
	months int           // the whole months and years
	rest   time.Duration // the remainder
}

// ParseSpan reads a span of time: 7d, 1h30m, '10 minutes', '1 Month'. A month is 30 days, and a year 365.
func ParseSpan(text string) (time.Duration, error) {
	s, err := parseSpan(tidy(text))
	return s.total, err
}

func parseSpan(text string) (span, error) {
	var total, months, rest float64
	for first := true; first || text != ""; first = false {
		m := spanPart.FindStringSubmatch(text)
		if m == nil {
			return span{}, errNoSpan
		}
		if m[2] == "M" {
			return span{}, ErrAmbiguousUnit
		}
		name := strings.ToLower(m[2])
		if len(name) > 2 && name != "mss" {
			name = strings.TrimSuffix(name, "s")
		}
		unit, known := spanUnits[name]
		if !known {
			return span{}, errNoSpan
		}
		n := 1.0
		if m[1] != "" {
			n, _ = strconv.ParseFloat(m[1], 64) // an overflow gives +Inf, which is out of range below
		}
		total += n * float64(unit)
		if unit >= month {
			whole, fraction := math.Modf(n * float64(unit/month))
			months, rest = months+whole, rest+fraction*float64(month)
		} else {
			rest += n * float64(unit)
		}
		text = text[len(m[0]):]
	}
	if total < 1 || total > float64(longestSpan) {
		return span{}, errSpanRange
	}
	return span{time.Duration(total), int(months), time.Duration(rest)}, nil
}

// before subtracts the span from a time. Months follow the calendar as in PostgreSQL: a month before March 31 is the
// last day of February.
func (s span) before(t time.Time) time.Time {
	if s.months != 0 {
		last := time.Date(t.Year(), t.Month()-time.Month(s.months)+1, 0, 0, 0, 0, 0, time.UTC)
		wall := time.Date(last.Year(), last.Month(), min(t.Day(), last.Day()), t.Hour(), t.Minute(), t.Second(), t.Nanosecond(), time.UTC)
		t, _ = atWall(wall, t.Location())
	}
	return t.Add(-s.rest)
}

// tidy removes blanks around a value, and reduces those in it to single spaces.
func tidy(text string) string {
	return strings.Join(strings.Fields(strings.TrimPrefix(text, "\ufeff")), " ")
}

// Age prints how old something is, in at most two units: 45s, 5m30s, 2h5m, 7d, 7d3h.
func Age(d time.Duration) string {
	switch {
	case d >= day && d%day < time.Hour:
		return fmt.Sprintf("%dd", d/day)
	case d >= day:
		return fmt.Sprintf("%dd%dh", d/day, d%day/time.Hour)
	case d >= time.Hour:
		d = d.Truncate(time.Minute)
	}
	v := spanValue(d.Truncate(time.Second))
	return v.String()
}

// SpanVar adds a flag that is a span of time. What *p has is its default.
func SpanVar(f *pflag.FlagSet, p *time.Duration, name, usage string) {
	f.Var((*spanValue)(p), name, usage)
}

type spanValue time.Duration

func (v *spanValue) Set(text string) error {
	d, err := ParseSpan(text)
	if err != nil {
		var goErr error
		if d, goErr = time.ParseDuration(strings.TrimSpace(text)); goErr != nil { // 0, or less where that means never
			return fmt.Errorf("%q: %w", text, err)
		}
	}
	*v = spanValue(d)
	return nil
}

// String leaves out the parts that are zero: 1h0m0s is 1h.
func (v *spanValue) String() string {
	if d := time.Duration(*v); d > day && d%day == 0 {
		return fmt.Sprintf("%dd", d/day)
	}
	text := time.Duration(*v).String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}

// Type is how pflag's messages call the value.
func (v *spanValue) Type() string { return "duration" }

// SpanInWords prints a span in at most two units that cannot be mistaken: "1 minute", "7 days 3 hours".
func SpanInWords(d time.Duration) string {
	var parts []string
	for _, unit := range []string{"day", "hour", "minute", "second"} {
		n := d / spanUnits[unit]
		d -= n * spanUnits[unit]
		if len(parts) == 2 || n == 0 && len(parts) == 1 {
			break
		}
		if n == 1 {
			parts = append(parts, "1 "+unit)
		} else if n > 1 {
			parts = append(parts, fmt.Sprintf("%d %ss", n, unit))
		}
	}
	return cmp.Or(strings.Join(parts, " "), "less than a second")
}
