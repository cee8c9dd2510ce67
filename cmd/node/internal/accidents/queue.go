package accidents

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"everpage/chunk/ingest"
	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// queue is the losses without a verdict. Its file exists only while there are any.
type queue struct {
	Waiting []loss `json:"waiting"`
	Judging []loss `json:"judging"`
}

type loss struct {
	Kind    ingest.Loss `json:"kind"`
	Lineage uint32      `json:"lineage"`
	Commit  pg.LSN      `json:"commit_lsn"`
}

func (q queue) empty() bool { return len(q.Waiting)+len(q.Judging) == 0 }

func readQueue(path string) (q queue, _ error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return queue{}, nil
	}
	if err != nil {
		return queue{}, err
	}
	if err := json.Unmarshal(text, &q); err != nil {
		return queue{}, err
	}
	for _, l := range slices.Concat(q.Waiting, q.Judging) {
		if l.Kind < 0 || l.Kind >= ingest.Losses {
			return queue{}, fmt.Errorf("unknown kind of loss %d", l.Kind)
		}
	}
	return q, nil
}

// write does not fsync, which would compete with the WAL spool and delay a shutdown.
func (q queue) write(path string) error {
	if q.empty() {
		return os.RemoveAll(path)
	}
	text, err := json.Marshal(q)
	if err != nil {
		return err
	}
	return disk.Swap(path, text)
}

// Save writes the queue to its file. Call it once ingest and Run have ended.
func (c *Counter) Save() {
	c.saving.Lock()
	defer c.saving.Unlock()
	c.mu.Lock()
	q := c.queue // its elements never change
	c.mu.Unlock()
	if err := q.write(c.opt.File); err != nil {
		c.opt.Log.Warn("could not save the queue of destructive transactions", "error", err)
	}
}

// keepSaved saves changes at most once a second, in case the process is killed.
func (c *Counter) keepSaved(ctx context.Context) {
	for retry.Sleep(ctx, time.Second) == nil {
		select {
		case <-ctx.Done():
		case <-c.changed:
			c.Save()
		}
	}
}
