package ingest

import (
	"context"

	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

// Scanned counts what Scan has read.
type Scanned struct {
	Records uint64
	Pages   uint64 // page changes
	Owned   uint64 // changes of owned pages
	End     pg.LSN // of the last record
}

// Scan decodes the records of r and counts their page changes without storing anything. Like ingest, it skips the
// content of pages for which owns returns false. state must be the control state at r's position, and is updated. The
// error is never nil; it is wal.ErrMore if r has no more records yet.
func Scan(ctx context.Context, r Reader, state *redo.ControlState, owns func(pg.PageKey) bool) (s Scanned, err error) {
	ch := redo.Changes{Skip: func(key pg.PageKey) bool { return !owns(key) }}
	for {
		rec, err := r.Next()
		if err != nil {
			s.End = r.Position()
			return s, err
		}
		if s.Records++; s.Records%4096 == 0 && ctx.Err() != nil {
			return s, context.Cause(ctx)
		}
		if _, ok := redo.Plain(rec); ok {
			state.RedoHeader(rec)
			if s.Pages++; owns(rec.Blocks[0].PageKey) {
				s.Owned++
			}
			continue
		}
		if err := redo.Extract(rec, state, &ch); err != nil {
			return s, err
		}
		if _, err := state.Redo(rec); err != nil {
			return s, err
		}
		s.Pages += uint64(len(ch.Pages))
		for i := range ch.Pages {
			if c := &ch.Pages[i]; !c.Skipped && (c.Delta.Part <= wal.MaxBlockID || owns(c.Key)) {
				s.Owned++
			}
		}
	}
}
