package pageread

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"slices"

	"everpage/cmd/rows/spoolfile"
	"everpage/pageapi/mvcc"
	"everpage/wal/disk"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file keeps the tuples that a scan has found until they are needed, so that their pages are not read again.

const (
	spoolMemory = 4 << 20 // the bytes of tuples that wait in memory; fewer need no temporary file
	spoolShare  = 8       // the file takes at most this fraction of the free space, since other files cannot do without it
	cachedPages = 2048    // of those that had to be read again
)

// Spool returns tuples of one moment by their TIDs. It is a cache: once its temporary file is full or has failed, it drops
// further tuples, and reads their pages when it is asked for them. It is for one goroutine.
//
// Its contents are the file, followed by the tail. The tuples of a block are adjacent, and are never split between the
// two. Each follows a header with its item number and its length, of two bytes each.
type Spool struct {
	moment *Moment
	blocks map[fileBlock]extent

	file        *os.File
	size, limit int64 // of the file
	tail        []byte
	full        bool

	pages map[fileBlock]pg.Page
}

const spoolHeader = 4

type fileBlock struct {
	file  pg.RelFileLocator
	block pg.BlockNumber
}

// extent is a part of a spool's contents.
type extent struct{ start, end int64 }

// NewSpool returns an empty spool, which the caller closes.
func (m *Moment) NewSpool() *Spool {
	return &Spool{moment: m, blocks: map[fileBlock]extent{}, pages: map[fileBlock]pg.Page{}}
}

// Close removes the temporary file.
func (s *Spool) Close() {
	if s.file != nil {
		s.file.Close()
	}
}

// Add keeps a copy of a tuple. Those of one block should be added one after another, or only the last ones are kept.
func (s *Spool) Add(file pg.RelFileLocator, tid heap.TID, t heap.Tuple) {
	key := fileBlock{file, tid.Block}
	end := s.size + int64(len(s.tail))
	e, known := s.blocks[key]
	if !known || e.end != end {
		if !s.full && len(s.tail) >= spoolMemory {
			s.full = !s.flush()
		}
		e.start = end
	}
	if s.full {
		return
	}
	s.tail = binary.LittleEndian.AppendUint16(s.tail, uint16(tid.Item))
	s.tail = binary.LittleEndian.AppendUint16(s.tail, uint16(len(t)))
	s.tail = append(s.tail, t...)
	e.end = s.size + int64(len(s.tail))
	s.blocks[key] = e
}

// flush moves the tail to the file, and reports whether that was possible. If not, the tail stays.
func (s *Spool) flush() bool {
	if s.file == nil {
		free, err := disk.Free(os.TempDir())
		if err != nil {
			return false
		}
		s.limit = int64(free / spoolShare)
		if s.file, err = spoolfile.Create(); err != nil {
			return false
		}
	}
	if s.size+int64(len(s.tail)) > s.limit {
		return false
	}
	if _, err := s.file.Write(s.tail); err != nil {
		return false
	}
	s.size += int64(len(s.tail))
	s.tail = s.tail[:0]
	return true
}

// Read returns the tuple at each TID, visible or not, or nil where the page has none. The caller may keep them.
func (s *Spool) Read(ctx context.Context, file pg.RelFileLocator, tids []heap.TID) ([]heap.Tuple, error) {
	tuples := make([]heap.Tuple, len(tids))
	contents := map[pg.BlockNumber][]byte{}
	var lacking []pg.BlockNumber
	for i, tid := range tids {
		data, loaded := contents[tid.Block]
		if !loaded {
			var err error
			if data, err = s.load(s.blocks[fileBlock{file, tid.Block}]); err != nil {
				return nil, err
			}
			contents[tid.Block] = data
		}
		if tuples[i] = findSpooled(data, tid.Item); tuples[i] == nil {
			lacking = append(lacking, tid.Block)
		}
	}
	if err := s.readPages(ctx, file, lacking); err != nil {
		return nil, err
	}
	for i, tid := range tids {
		if tuples[i] != nil {
			continue
		}
		t, err := mvcc.TupleAt(s.pages[fileBlock{file, tid.Block}], tid)
		if err != nil {
			return nil, err
		}
		tuples[i] = slices.Clone(t)
	}
	return tuples, nil
}

// load returns a copy of a part of the contents.
func (s *Spool) load(e extent) ([]byte, error) {
	switch {
	case e.start == e.end:
		return nil, nil
	case e.start >= s.size:
		return slices.Clone(s.tail[e.start-s.size : e.end-s.size]), nil
	}
	data := make([]byte, e.end-e.start)
	if _, err := s.file.ReadAt(data, e.start); err != nil {
		return nil, fmt.Errorf("could not read a temporary file: %w", err)
	}
	return data, nil
}

// findSpooled returns one of the tuples of a block, or nil.
func findSpooled(data []byte, item pg.OffsetNumber) heap.Tuple {
	for len(data) > 0 {
		end := spoolHeader + int(binary.LittleEndian.Uint16(data[2:]))
		if pg.OffsetNumber(binary.LittleEndian.Uint16(data)) == item {
			return data[spoolHeader:end:end]
		}
		data = data[end:]
	}
	return nil
}

// readPages makes s.pages have some blocks, which may be listed repeatedly.
func (s *Spool) readPages(ctx context.Context, file pg.RelFileLocator, blocks []pg.BlockNumber) error {
	if len(s.pages) > cachedPages {
		clear(s.pages)
	}
	slices.Sort(blocks)
	missing := slices.DeleteFunc(slices.Compact(blocks), func(block pg.BlockNumber) bool { return s.pages[fileBlock{file, block}] != nil })
	pages, err := s.moment.ReadPages(ctx, file, missing)
	if err != nil {
		return err
	}
	for i, page := range pages {
		s.pages[fileBlock{file, missing[i]}] = page
	}
	return nil
}
