package simpg

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file is the oracle: the state of the database after a commit.

// Commit is a step that a server has played. It stays valid after a failover has lost it.
type Commit struct {
	Number   int
	Timeline pg.TimelineID
	LSN      pg.LSN // the end of its commit record
	XID      pg.TransactionID
	Time     time.Time
	Parent   *Commit // nil for number 0

	recording *Recording
	before    position // where its step begins
	origins   []string // for each step up to this one, what replaces blankMarker
	ends      []pg.LSN // for each record of those steps, where it ended when it was played
	wal       []byte   // of its step, as far as it is in the last segment

	standbys atomic.Pointer[[]string] // nil until it is acknowledged
}

// Acknowledged reports whether the commit has returned to its client, and which synchronous standbys had flushed it by
// then. A commit that is still waiting at a stop or a failover never returns.
func (c *Commit) Acknowledged() (standbys []string, ok bool) {
	names := c.standbys.Load()
	if names == nil {
		return nil, false
	}
	return slices.Clone(*names), true
}

// Relation is the main fork of a table or an index.
type Relation struct {
	Name   string
	Fork   pg.RelFork
	Blocks uint32
}

// Relations returns the workload's relations as of the commit. Some may be empty.
func (c *Commit) Relations() []Relation {
	var relations []Relation
	for _, f := range c.recording.Forks {
		if size := f.sizeAt(c.Number); f.Workload && size.Exists {
			relations = append(relations, Relation{f.Name, f.ID, size.Blocks})
		}
	}
	return relations
}

// Changed returns the pages of Relations that have changed since the parent. There is at least one.
func (c *Commit) Changed() []Page {
	return slices.Clone(c.recording.Steps[c.Number].Changed)
}

// WAL returns the segment in which the commit ends, and the bytes that its step has written there. Number 0 has none.
func (c *Commit) WAL() (segment string, offset int, data []byte) {
	start := c.LSN - pg.LSN(len(c.wal))
	segment = wal.Segment{Timeline: c.Timeline, Number: segmentSize.Number(start)}.Name(segmentSize)
	return segment, int(segmentSize.Offset(start)), bytes.Clone(c.wal)
}

// CheckPage compares a page of Relations, including its LSN, with PostgreSQL's as of the commit. It ignores what
// PostgreSQL changes without WAL.
func (c *Commit) CheckPage(id pg.RelFork, block pg.BlockNumber, page []byte) error {
	key := pg.PageKey{RelFork: id, Block: block}
	if err := c.comparePage(key, bytes.Clone(page)); err != nil {
		return fmt.Errorf("page %s at commit %d (%s on timeline %d): %w", key, c.Number, c.LSN, c.Timeline, err)
	}
	return nil
}

func (c *Commit) comparePage(key pg.PageKey, got pg.Page) error {
	if len(got) != pg.BlockSize {
		return fmt.Errorf("it has %d bytes", len(got))
	}
	i := slices.IndexFunc(c.recording.Forks, func(f *fork) bool { return f.Workload && f.ID == key.RelFork })
	if i < 0 {
		return fmt.Errorf("the workload has no fork %s", key.RelFork)
	}
	f := c.recording.Forks[i]
	if blocks := f.sizeAt(c.Number).Blocks; key.Block >= blocks {
		return fmt.Errorf("%s has only %d blocks", f.Name, blocks)
	}
	want, err := c.page(f, key.Block)
	if err != nil {
		return err
	}
	if got.LSN() != want.LSN() {
		return fmt.Errorf("%s has page LSN %s, expected %s", f.Name, got.LSN(), want.LSN())
	}
	rmgr := wal.RmHeap
	if f.Index {
		rmgr = wal.RmBtree
	}
	for _, page := range []pg.Page{got, want} {
		if err := redo.Mask(rmgr, page, key); err != nil {
			return err
		}
	}
	for at := range got {
		if got[at] != want[at] {
			end := min(at+len(blankMarker), pg.BlockSize)
			return fmt.Errorf("%s has %q at offset %d, expected %q", f.Name, got[at:end], at, want[at:end])
		}
	}
	return nil
}

// page returns a recorded page with the LSN and the markers that it has in the commit's history.
func (c *Commit) page(f *fork, block pg.BlockNumber) (pg.Page, error) {
	page, err := f.pageAt(c.Number, block)
	if err != nil {
		return nil, err
	}
	if record, played := slices.BinarySearch(c.recording.Ends, page.LSN()); played {
		page.SetLSN(c.ends[record])
	}
	return page, c.fillMarkers(page)
}

// fillMarkers completes the markers in a recorded page or record.
func (c *Commit) fillMarkers(b []byte) error {
	for {
		at := bytes.Index(b, []byte(blankMarker))
		if at < 0 {
			return nil
		}
		step, err := strconv.Atoi(string(b[at-stepDigits : at]))
		if err != nil {
			return fmt.Errorf("invalid marker: %w", err)
		}
		copy(b[at:], c.origins[step])
		b = b[at+len(blankMarker):]
	}
}
