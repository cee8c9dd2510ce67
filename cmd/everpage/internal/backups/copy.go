package backups

import (
	"fmt"
	"time"

	"everpage/cmd/internal/values"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// Copy is the last completed update of a copy of the object store.
type Copy struct {
	URL           string  `json:"url"`
	Began         string  `json:"began"`
	Bytes         uint64  `json:"bytes"`
	MaxAgeSeconds float64 `json:"max_age_seconds"`
	Stale         bool    `json:"stale"`
}

func copyOf(c *pb.StoreCopy) Copy {
	began := values.Time(pg.TimestampOf(time.UnixMicro(c.BeganUs)))
	return Copy{URL: c.Location, Began: began, Bytes: c.Bytes, MaxAgeSeconds: c.MaxAgeSeconds, Stale: c.Stale}
}

func (c Copy) String() string {
	text := fmt.Sprintf("%s, as of %s, %s", c.URL, c.Began, values.Size(c.Bytes))
	if c.Stale {
		return text + ", stale"
	}
	return text
}
