package mountserver

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"everpage/pageapi"
	"everpage/wal"
	"everpage/wal/retry"
)

// This file gives the server of "everpage primary" the WAL of its predecessors, which its slots and its archiver may need.

// earlierTimeout bounds the wait for the nodes. A walsender then fails, and its consumer connects again.
const earlierTimeout = time.Minute

// EarlierSize implements fusefs.WALDisk.
func (w *walDisk) EarlierSize(name string) int64 {
	segment, err := wal.ParseSegmentName(name, w.wal.size)
	if err != nil {
		return 0
	}
	var first uint64 // segment of the timeline
	for _, parent := range w.wal.history.Parents {
		last := w.wal.size.Number(parent.Switch)
		if segment.Timeline == parent.Timeline && first <= segment.Number && segment.Number <= last {
			return int64(w.wal.size)
		}
		first = last
	}
	return 0
}

// ReadEarlier implements fusefs.WALDisk. A timeline's last segment is a prefix of its child's first one, and nobody reads beyond
// the fork. So the file of the latest timeline stands for them all.
func (w *walDisk) ReadEarlier(ctx context.Context, name string) ([]byte, error) {
	segment, err := wal.ParseSegmentName(name, w.wal.size)
	if err != nil {
		return nil, err
	}
	segment.Timeline = w.wal.history.TimelineAt(w.wal.size.Start(segment.Number+1) - 1)
	name = segment.Name(w.wal.size)
	if content, err := w.wal.root.ReadFile(name); !errors.Is(err, fs.ErrNotExist) {
		return content, err
	}
	ctx, cancel := context.WithTimeout(ctx, earlierTimeout)
	defer cancel()
	for failures := 1; ; failures++ {
		content, err := w.Client.FetchWAL(ctx, 0, name)
		switch {
		case pageapi.CodeOf(err) == pageapi.NotFound:
			return nil, fs.ErrNotExist
		case err == nil && len(content.Data) == int(w.wal.size) && wal.MeasureSegment(name, content.Data).Finished:
			return content.Data, nil
		case err == nil:
			err = fmt.Errorf("the nodes have only a part of %s", name)
		}
		if retry.Sleep(ctx, keepRetry.After(failures)) != nil {
			return nil, err
		}
	}
}
