package archive

import (
	"bufio"
	"io"
	"runtime"
	"testing"

	"everpage/backup/store"
	"everpage/wal/pg"
)

// pattern is WAL of any length.
type pattern struct{}

func (pattern) at(lsn pg.LSN) byte { return byte(lsn>>3) ^ byte(lsn>>13)*7 }

func (p pattern) ReadWAL(b []byte, at pg.LSN) (int, error) {
	for i := range b {
		b[i] = p.at(at + pg.LSN(i))
	}
	return len(b), nil
}

// expect holds what is written against the pattern.
type expect struct {
	t  *testing.T
	at pg.LSN
}

func (e *expect) Write(b []byte) (int, error) {
	for _, c := range b {
		if want := (pattern{}).at(e.at); c != want {
			e.t.Fatalf("at %s there is %x, want %x", e.at, c, want)
		}
		e.at++
	}
	return len(b), nil
}

// TestSegmentsOfAnySizeTakeLittleMemory archives and reads back one large segment.
func TestSegmentsOfAnySizeTakeLittleMemory(t *testing.T) {
	id := ID{SystemID: 7, SegmentSize: 64 << 20}
	start := id.SegmentSize.Start(3)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	e := &expect{t, start}
	err := assemble(t.TempDir(), id, 1, pattern{}, start, start+pg.LSN(id.SegmentSize), func(h head, body store.Body) error {
		if body.Size() > int64(id.SegmentSize)/4 || h.length != uint64(id.SegmentSize) {
			t.Errorf("%d bytes, head %+v", body.Size(), h)
		}
		o := object{name: id.segmentName(1, 3), timeline: 1, number: 3, size: body.Size()}
		return decompress(e, id, o, bufio.NewReader(io.NewSectionReader(body, 0, body.Size())))
	})
	if err != nil || e.at != id.SegmentSize.Start(4) {
		t.Fatalf("up to %s: %v", e.at, err)
	}
	runtime.ReadMemStats(&after)
	if n := (after.TotalAlloc - before.TotalAlloc) >> 20; n > 32 {
		t.Errorf("%d MiB were allocated on the way", n)
	}
}
