package command

import (
	"fmt"
	"math"
	"regexp"
	"strings"
	"time"

	"everpage/wal/pg"
)

// Point is a single moment that stays readable when the horizon passes it.
type Point struct {
	Name   string
	Branch uint32
	LSN    pg.LSN
	Time   pg.Timestamp `json:",omitempty"` // of the last commit or abort at the LSN; 0: there is none
}

// PointKind identifies what retains a point: the retention policy, or a user.
type PointKind string

// The name of a daily or monthly point is its kind, a hyphen and its date, so that these names sort by age.
const (
	Named   PointKind = "named"
	Daily   PointKind = "daily"
	Monthly PointKind = "monthly"
)

// MaxPoints bounds the points of each kind. Garbage collection looks at every page once for each point.
const MaxPoints = 1000

// Kind is derived from the name.
func (p Point) Kind() PointKind {
	for _, kind := range []PointKind{Daily, Monthly} {
		if strings.HasPrefix(p.Name, string(kind)+"-") {
			return kind
		}
	}
	return Named
}

var pointName = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9_.-]{0,62}$`)

// CheckPointName fails for a name that a user cannot give to a point.
func CheckPointName(name string) error {
	if !pointName.MatchString(name) {
		return fmt.Errorf("invalid name %q: use up to 63 ASCII letters, digits, underscores, hyphens and periods, starting with a letter", name)
	}
	if kind := (Point{Name: name}).Kind(); kind != Named {
		return fmt.Errorf("invalid name %q: the prefix %s- is reserved for the points of the retention policy", name, kind)
	}
	return nil
}

// AddPoint keeps a point. Its LSN must not be below the planned horizon, unless another point is there. Only a cluster
// of fsm.PointsFormat knows it.
type AddPoint struct{ Point }

// RemovePoint removes the point that has this name and LSN, if there is one.
type RemovePoint struct {
	Name string
	LSN  pg.LSN
}

func (*AddPoint) kind() Kind    { return kindAddPoint }
func (*RemovePoint) kind() Kind { return kindRemovePoint }

// Keep is the part of the retention policy that is independent of the horizon.
type Keep struct {
	Daily   int           `json:",omitempty"` // how many points at the ends of days
	Monthly int           `json:",omitempty"`
	Zone    string        `json:",omitempty"` // IANA time zone in which the periods end; "": not set, which means UTC
	WAL     time.Duration `json:",omitempty"` // retention of WAL in the object store, even if layers cover it
}

// KeepFields is a set of the fields of Keep.
type KeepFields uint8

// The fields of Keep.
const (
	KeepDaily KeepFields = 1 << iota
	KeepMonthly
	KeepZone
	KeepWAL

	KeepAll = KeepDaily | KeepMonthly | KeepZone | KeepWAL
)

// With returns k with some fields taken from another policy.
func (k Keep) With(from Keep, fields KeepFields) Keep {
	if fields&KeepDaily != 0 {
		k.Daily = from.Daily
	}
	if fields&KeepMonthly != 0 {
		k.Monthly = from.Monthly
	}
	if fields&KeepZone != 0 {
		k.Zone = from.Zone
	}
	if fields&KeepWAL != 0 {
		k.WAL = from.WAL
	}
	return k
}

// Forever is the longest Keep.WAL.
const Forever = math.MaxInt64 / time.Second * time.Second

// Count returns how many points of a kind are kept at most.
func (k Keep) Count(kind PointKind) int {
	switch kind {
	case Daily:
		return k.Daily
	case Monthly:
		return k.Monthly
	}
	return MaxPoints
}

// flags are the options of everpage retention set that give k, each after a space.
func (k Keep) flags() (text string) {
	if k.Daily != 0 {
		text += fmt.Sprint(" --daily ", k.Daily)
	}
	if k.Monthly != 0 {
		text += fmt.Sprint(" --monthly ", k.Monthly)
	}
	if text != "" && k.Zone != "" {
		text += " --timezone " + k.Zone
	}
	if k.WAL != 0 {
		text += " --wal " + durationText(k.WAL)
	}
	return text
}

func durationText(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d == Forever:
		return "forever"
	case d%day == 0:
		return fmt.Sprintf("%dd", d/day)
	}
	return d.String()
}
