package wal

import "everpage/wal/pg"

// Extent describes how much valid WAL a segment file holds.
type Extent struct {
	End      int  // offset after the last valid record that starts in the file; 0 if there is none
	Finished bool // the WAL continues in the next segment
}

// MeasureSegment reads the records in the content of the named segment file. The file may be unfinished, or recycled.
func MeasureSegment(name string, content []byte) Extent {
	size := SegmentSize(len(content))
	if !size.Valid() {
		return Extent{}
	}
	g, err := ParseSegmentName(name, size)
	if err != nil {
		return Extent{}
	}
	src := &oneSegment{start: size.Start(g.Number), content: content}
	r, err := NewReader(src, ReaderOptions{SegmentSize: size})
	if err != nil {
		return Extent{}
	}
	var x Extent
	r.Find(src.start)
	for rec, err := r.Next(); err == nil; rec, err = r.Next() {
		x.End = int(rec.End - src.start)
	}
	x.Finished = src.exhausted
	return x
}

// oneSegment is a Source that notices when its reader needs the next segment.
type oneSegment struct {
	start     pg.LSN
	content   []byte
	exhausted bool
}

// ReadWAL implements Source.
func (s *oneSegment) ReadWAL(p []byte, at pg.LSN) (int, error) {
	if at < s.start || at-s.start >= pg.LSN(len(s.content)) {
		s.exhausted = s.exhausted || at > s.start
		return 0, &EndError{LSN: at, Reason: "it is outside the segment"}
	}
	return copy(p, s.content[at-s.start:]), nil
}
