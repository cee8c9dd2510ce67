package sqlproxy

import (
	"context"
	"fmt"
	"io"
	"path"
	"strings"

	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// past is the WAL that belongs to a data directory as of a moment, and nothing that came later.
type past struct{ *Backup }

// Identify implements WAL.
func (p past) Identify(context.Context) (System, error) {
	return p.System, nil
}

// files are the WAL segments of the directory, in order, or its history files.
func (p past) files(history bool) (list []*datadir.Entry) {
	for _, e := range p.Tree.Entries() {
		if dir, name := path.Split(e.Path); dir == "pg_wal/" && e.Mode.IsRegular() && strings.HasSuffix(name, ".history") == history {
			list = append(list, e)
		}
	}
	return list
}

func content(ctx context.Context, e *datadir.Entry) ([]byte, error) {
	b := make([]byte, e.Size)
	if _, err := e.ReadAt(ctx, b, 0); err != nil && err != io.EOF {
		return nil, err
	}
	return b, nil
}

// History implements WAL.
func (p past) History(ctx context.Context, tli pg.TimelineID) ([]byte, error) {
	for _, e := range p.files(true) {
		if path.Base(e.Path) == fmt.Sprintf("%08X.history", tli) {
			return content(ctx, e)
		}
	}
	return nil, fmt.Errorf("the history file of timeline %d is not available", tli)
}

// Follow implements WAL.
func (p past) Follow(ctx context.Context, _ pg.TimelineID, from pg.LSN, fn func(pg.LSN, []byte) error) (pg.LSN, pg.TimelineID, error) {
	size, end := pg.LSN(p.System.SegmentSize), p.System.End
	segments := p.files(false)
	first := (end-1)&^(size-1) - size*pg.LSN(len(segments)-1)
	if from < first || from > end {
		return 0, 0, fmt.Errorf("requested starting point %s is outside the WAL of this backup (%s to %s)", from, first, end)
	}
	for i, e := range segments {
		b, err := content(ctx, e)
		if err != nil {
			return 0, 0, err
		}
		start := first + size*pg.LSN(i)
		at := max(start, from)
		if err := fn(at, b[min(at-start, size):min(end-start, size)]); err != nil {
			return 0, 0, err
		}
	}
	<-ctx.Done()
	return 0, 0, context.Cause(ctx)
}
