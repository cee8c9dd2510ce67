package live

import (
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"everpage/wal"
	"everpage/wal/pg"
)

// KeptSuffix ends the name of a segment that the server has removed, but that is still needed.
const KeptSuffix = ".unarchived"

// segments reads the files of a timeline. It keeps the newest one that it has read open.
type segments struct {
	dir      *os.Root
	size     wal.SegmentSize
	timeline pg.TimelineID

	files  sync.RWMutex // held for reading while newest is in use
	newest *os.File
	number uint64 // of newest
}

func (s *segments) name(number uint64) string {
	return wal.Segment{Timeline: s.timeline, Number: number}.Name(s.size)
}

func (s *segments) open(number uint64) (*os.File, error) {
	const flags = os.O_RDONLY | syscall.O_NONBLOCK // the server's account could put a FIFO there
	f, err := s.dir.OpenFile(s.name(number), flags, 0)
	if errors.Is(err, os.ErrNotExist) {
		return s.dir.OpenFile(s.name(number)+KeptSuffix, flags, 0)
	}
	return f, err
}

// with calls a function with the file of a segment.
func (s *segments) with(number uint64, use func(*os.File) error) error {
	s.files.RLock()
	if s.newest != nil && s.number == number {
		defer s.files.RUnlock()
		return use(s.newest)
	}
	s.files.RUnlock()
	f, err := s.open(number)
	if err != nil {
		return err
	}
	defer s.keepOrClose(f, number)
	return use(f)
}

func (s *segments) keepOrClose(f *os.File, number uint64) {
	s.files.Lock()
	defer s.files.Unlock()
	if s.newest == nil || number > s.number {
		f, s.newest = s.newest, f
		s.number = number
	}
	if f != nil {
		_ = f.Close() // it was only read
	}
}

// readAt reads up to the end of a segment.
func (s *segments) readAt(p []byte, at pg.LSN) (n int, err error) {
	offset := s.size.Offset(at)
	p = p[:min(len(p), int(uint32(s.size)-offset))]
	err = s.with(s.size.Number(at), func(f *os.File) error {
		n, err = f.ReadAt(p, int64(offset))
		return err
	})
	if errors.Is(err, io.EOF) {
		return 0, fmt.Errorf("WAL segment %s is too short", s.name(s.size.Number(at)))
	}
	return n, err
}

// nextData returns the first position from an LSN on that is not in a hole of its segment, or else the end of that.
func (s *segments) nextData(at pg.LSN) (pg.LSN, error) {
	var offset int64
	err := s.with(s.size.Number(at), func(f *os.File) (err error) {
		offset, err = f.Seek(int64(s.size.Offset(at)), unix.SEEK_DATA)
		return err
	})
	if errors.Is(err, syscall.ENXIO) {
		return s.size.Floor(at) + pg.LSN(s.size), nil
	}
	return s.size.Floor(at) + pg.LSN(offset), err
}

// Has reports whether the segment of an LSN exists.
func (s *segments) Has(at pg.LSN) bool {
	return s.with(s.size.Number(at), func(*os.File) error { return nil }) == nil
}

// Close closes the open file.
func (s *segments) Close() error {
	s.files.Lock()
	defer s.files.Unlock()
	f := s.newest
	s.newest = nil
	if f == nil {
		return nil
	}
	return f.Close()
}
