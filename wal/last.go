package wal

import (
	"errors"
	"fmt"

	"everpage/wal/pg"
)

// Tail is the final WAL before a fork, from which a new timeline continues.
type Tail struct {
	Last pg.LSN // start of the last record, for its successor's xl_prev
	End  pg.LSN // where that record ends
	Data []byte // bytes from the start of End's segment to End; empty at a segment boundary
}

// ReadTail reads up to the end of the last record that ends at or before an LSN. The Source must have WAL up to there,
// and from the start of the record's segment on.
func ReadTail(src Source, opts ReaderOptions, at pg.LSN) (*Tail, error) {
	t, err := lastRecord(src, opts, at)
	if err != nil {
		return nil, err
	}
	from := opts.SegmentSize.Floor(t.End)
	t.Data = make([]byte, t.End-from)
	for n := 0; n < len(t.Data); {
		m, err := src.ReadWAL(t.Data[n:], from+pg.LSN(n))
		if err != nil {
			return nil, err
		}
		n += m
	}
	return t, nil
}

// lastRecord reads the segment that holds an LSN from its start, and earlier ones only where no record ends there.
func lastRecord(src Source, opts ReaderOptions, at pg.LSN) (*Tail, error) {
	at = opts.SegmentSize.BeforeHeader(at) // which may not have been written yet
	opts.End, opts.Growing = at, false
	r, err := NewReader(src, opts)
	if err != nil {
		return nil, err
	}
	t := &Tail{}
	for from := opts.SegmentSize.Floor(at); from != 0; from -= pg.LSN(opts.SegmentSize) {
		r.Find(from)
		rec, err := r.Next()
		for ; err == nil; rec, err = r.Next() {
			t.Last, t.End = rec.Start, rec.End
		}
		if ended := (*EndError)(nil); !errors.As(err, &ended) {
			return nil, err
		}
		if t.End != 0 {
			return t, nil
		}
	}
	return nil, fmt.Errorf("no record ends at or before %s", at)
}
