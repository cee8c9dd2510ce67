package rowout

import (
	"fmt"
	"time"

	"everpage/cmd/internal/values"
	"everpage/wal/pg"
)

// This file describes the part of the history that an answer covers.

// Span is the part of a lineage that a command searched: the commits that end after From, and at or before To.
// A time is zero if the history has no commit that tells it.
type Span struct {
	Branch   uint32    `json:"branch"`
	From     pg.LSN    `json:"from_lsn"`
	To       pg.LSN    `json:"to_lsn"`
	FromTime time.Time `json:"from_time,omitzero"`
	ToTime   time.Time `json:"to_time,omitzero"`
}

// String returns "from TIME (LSN) to TIME (LSN)".
func (s Span) String() string {
	end := func(at time.Time, lsn pg.LSN) string {
		if at.IsZero() {
			return lsn.String()
		}
		return fmt.Sprintf("%s (%s)", values.Time(pg.TimestampOf(at.Truncate(time.Second))), lsn)
	}
	return "from " + end(s.FromTime, s.From) + " to " + end(s.ToTime, s.To)
}
