package backup

import (
	"context"

	"everpage/wal/pg"
)

// This file reads ahead for a Source whose only client is a restore. It need not guess which reads are scans, since every
// chunk is read to its end, and a layer's index tells which bytes that takes.

const (
	maxRestoreLead = 96 << 20 // bytes that are read ahead, whatever the number of jobs
	restoreWindows = 80       // that are kept besides: two for each layer of a long path
	restoreQueue   = 1024     // downloads that may wait for a job
)

// ReadWholeChunks makes each read of several pages download the rest of their chunk ahead, with a number of concurrent
// requests. It must be called before the Source is used, and requires ReadAhead to run.
func (s *Source) ReadWholeChunks(jobs int) {
	c := s.extents
	c.readers = jobs
	c.restoreLead = min(int64(jobs)*maxWindow*3/2, maxRestoreLead) // a job finds work while the oldest window is read
	c.limit = restoreWindows*maxWindow + c.restoreLead
	c.ahead = make(chan func(context.Context), restoreQueue)
}

func (c *extents) wholeChunks() bool { return c.restoreLead > 0 }

// readChunkAhead requests the windows of a layer that have the next pages of a chunk, and the indexes of their tables. It
// ignores errors, which recur when a read needs those bytes.
func (s *Source) readChunkAhead(ctx context.Context, m *Manifest, l Layer, first pg.PageKey) {
	if l.Length <= wholeLayer {
		return
	}
	file, err := s.open(m, l)
	if err != nil {
		return
	}
	r := s.rangedOf(m, l)
	window := r.window()
	lead := max(r.lead*s.extents.restoreLead/scanLead, window)
	span, err := file.Span(ctx, first, lead)
	if err != nil || span.End-span.Start <= nearBytes {
		return
	}
	for start := span.Start - span.Start%window; start < span.End; start += window {
		r.prefetchWindow(start, window)
	}
	for _, key := range span.Tables {
		s.extents.enqueue(func(ctx context.Context) { _ = file.Prepare(ctx, key) })
	}
}
