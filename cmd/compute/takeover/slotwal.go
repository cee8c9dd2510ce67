package takeover

import (
	"context"
	"fmt"
	"io"
	"os"
	"time"

	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// This file fetches the WAL that inherited slots need. It does so before the directory is planned, so that a missing
// segment costs only the slots that need it.

// segmentWait bounds the wait for one segment.
const segmentWait = 30 * time.Second

// Space is where the WAL of slots is staged.
type Space struct {
	Dir      string // on the file system of the successor
	Reserved int64  // bytes that the rest of the successor needs there
}

// slotWAL stages the segments of a snapshot's history in an unlinked file, the newest first.
type slotWAL struct {
	pages *pageapi.Client
	src   *pageapi.Snapshot
	space Space

	file    *os.File // nil until the first segment is needed
	size    wal.SegmentSize
	history wal.History
	end     pg.LSN // of the last record, where the successor's timeline begins
	room    int64  // for segments
	staged  uint64 // number of segments
	failure error  // of the next one
}

// Close implements io.Closer.
func (w *slotWAL) Close() error {
	if w.file == nil {
		return nil
	}
	return w.file.Close()
}

// fetchFrom stages all WAL from an LSN on.
func (w *slotWAL) fetchFrom(ctx context.Context, from pg.LSN) error {
	if w.staged == 0 && w.failure == nil {
		w.failure = w.begin(ctx)
	}
	if w.staged == 0 {
		return w.failure
	}
	if from > w.end {
		return fmt.Errorf("it is at %s, beyond the end of the WAL", from)
	}
	if needed := int64(w.end - w.size.Floor(from)); needed > w.room {
		return fmt.Errorf("it needs %s of WAL, and the disk has room for %s", pg.PrettySize(needed), pg.PrettySize(max(0, w.room)))
	}
	for w.staged <= w.size.Number(w.end)-w.size.Number(from) {
		if w.failure == nil {
			w.failure = w.fetchNext(ctx)
		}
		if w.failure != nil {
			return w.failure
		}
	}
	return nil
}

// begin stages the unfinished segment.
func (w *slotWAL) begin(ctx context.Context) (err error) {
	w.size = wal.SegmentSize(w.src.SegmentSize())
	w.history, err = historyOf(ctx, w.src)
	if err != nil {
		return err
	}
	tail, err := w.pages.Tail(ctx, w.src)
	if err != nil {
		return fmt.Errorf("the nodes do not have its WAL: %w", err)
	}
	w.end = tail.End
	free, err := disk.Free(w.space.Dir)
	if err != nil {
		return err
	}
	w.room = max((int64(free)-w.space.Reserved)/2, int64(w.size)) // it exists twice until the directory is written
	w.file, err = os.CreateTemp(w.space.Dir, "wal")
	if err != nil {
		return err
	}
	if err := os.Remove(w.file.Name()); err != nil {
		return err
	}
	return w.stage(tail.Data)
}

// fetchNext stages the segment before the oldest one so far.
func (w *slotWAL) fetchNext(ctx context.Context) error {
	number := w.size.Number(w.end) - w.staged
	name := wal.Segment{Timeline: w.history.TimelineAt(w.size.Start(number+1) - 1), Number: number}.Name(w.size)
	ctx, cancel := context.WithTimeout(ctx, segmentWait)
	defer cancel()
	content, err := w.pages.FetchWAL(ctx, w.src.Position().Branch, name)
	if err != nil {
		return fmt.Errorf("the nodes do not have its WAL: %w", err)
	}
	if len(content.Data) != int(w.size) || !wal.MeasureSegment(name, content.Data).Finished {
		return fmt.Errorf("the nodes have only a part of its WAL segment %s", name)
	}
	return w.stage(content.Data)
}

func (w *slotWAL) stage(segment []byte) error {
	if _, err := w.file.WriteAt(segment, int64(w.staged)*int64(w.size)); err != nil {
		return err
	}
	w.staged++
	return nil
}

// filesFrom returns the files in pg_wal that a walsender opens to read from an LSN on, which must be staged.
func (w *slotWAL) filesFrom(from pg.LSN) (files []datadir.InheritedFile) {
	if w.staged == 0 {
		return nil
	}
	for _, f := range neededFiles(w.history, w.size, from, w.end) {
		offset := int64(w.size.Number(w.end)-f.Number) * int64(w.size)
		content := zeroPadded{io.NewSectionReader(w.file, offset, f.written)}
		files = append(files, datadir.InheritedFile{Path: "pg_wal/" + f.Name(w.size), Content: io.NewSectionReader(content, 0, int64(w.size))})
	}
	return files
}

// segmentFile is a timeline's file of a segment.
type segmentFile struct {
	wal.Segment
	written int64 // bytes, after which the timeline has ended
}

// neededFiles lists the files of a history that has ended, for reading from an LSN on. A walsender reads the last segment of
// a timeline from the file of the next one (WalSndSegmentOpen). So a timeline's file is needed for each segment that it has
// finished, and for the one in which it began, unless that was before the LSN.
func neededFiles(h wal.History, size wal.SegmentSize, from, end pg.LSN) (files []segmentFile) {
	var begin pg.LSN
	for _, t := range append(h.Parents[:len(h.Parents):len(h.Parents)], wal.HistoryEntry{Timeline: h.Timeline, Switch: end}) {
		last := size.Number(t.Switch)
		for number := size.Number(max(begin, from)); number < last; number++ {
			files = append(files, segmentFile{wal.Segment{Timeline: t.Timeline, Number: number}, int64(size)})
		}
		if begin >= from && size.Number(begin) == last {
			files = append(files, segmentFile{wal.Segment{Timeline: t.Timeline, Number: last}, int64(size.Offset(t.Switch))})
		}
		begin = t.Switch
	}
	return files
}

// zeroPadded reads zeros after the end of a section.
type zeroPadded struct{ section *io.SectionReader }

// ReadAt implements io.ReaderAt.
func (z zeroPadded) ReadAt(dst []byte, offset int64) (int, error) {
	n := max(0, min(int64(len(dst)), z.section.Size()-offset))
	clear(dst[n:])
	if read, err := z.section.ReadAt(dst[:n], offset); int64(read) < n {
		return read, err
	}
	return len(dst), nil
}
