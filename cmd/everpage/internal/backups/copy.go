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
	Began         string  `json:"began"` // empty if no update has completed
	Bytes         uint64  `json:"bytes"`
	MaxAgeSeconds float64 `json:"max_age_seconds"`
	Stale         bool    `json:"stale"`
	Damaged       bool    `json:"damaged"`
}

func copyOf(c *pb.StoreCopy) Copy {
	view := Copy{URL: c.Location, Bytes: c.Bytes, MaxAgeSeconds: c.MaxAgeSeconds, Stale: c.Stale, Damaged: c.Damaged}
	if c.BeganUs != 0 {
		view.Began = values.Time(pg.TimestampOf(time.UnixMicro(c.BeganUs)))
	}
	return view
}

func (c Copy) String() string {
	text := c.URL
	if c.Began != "" {
		text += fmt.Sprintf(", as of %s, %s", c.Began, values.Size(c.Bytes))
	}
	if c.Stale {
		text += ", stale"
	}
	if c.Damaged {
		text += ", damage was found"
	}
	return text
}
