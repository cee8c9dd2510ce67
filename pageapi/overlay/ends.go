package overlay

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"os"

	"everpage/wal/pg"
)

// end tells since when a file of the page servers does not count any more.
type end uint8

const (
	removed end = 1 // it was deleted; a file of that name in the overlay is what is left of it
	whole   end = 2 // a file of that name in the overlay, if there is one, needs no page of it
	mapped  end = 3 // as whole, but the file exists and has a page map, since it may have evicted pages (format 2)
)

// ends is the log of files that the page servers have and that don't count any more. The last record of a file counts.
type ends struct {
	file  file
	size  int64
	dirty bool
	err   error       // of the first sync that failed: nobody knows what the disk has since
	fail  func(error) // is told of err
	of    map[segment]end
}

const endRecord = 24

// openEnds reads the log, up to a record that was not written whole.
func openEnds(d disk, name string, fail func(error)) (*ends, error) {
	f, err := d.open(name, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	e := &ends{file: f, fail: fail, of: map[segment]end{}}
	b, err := readFile(d, name)
	for ; err == nil && len(b) >= endRecord; b = b[endRecord:] {
		s, kind, ok := decodeEnd(b[:endRecord])
		if !ok {
			break
		}
		e.of[s] = kind
		e.size += endRecord
	}
	if err == nil && len(b) > 0 {
		err = f.Truncate(e.size)
	}
	if err == nil && (e.size > 0 || len(b) > 0) { // a process that was killed may not have synced its last records
		err = f.Sync()
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return e, nil
}

func encodeEnd(s segment, kind end) []byte {
	be := binary.BigEndian
	b := []byte{byte(kind), byte(s.Fork), 0, 0}
	for _, n := range []uint32{s.Spc, s.DB, s.Rel, s.number} {
		b = be.AppendUint32(b, n)
	}
	return appendChecksum(b)
}

func decodeEnd(b []byte) (s segment, kind end, ok bool) {
	be := binary.BigEndian
	if be.Uint32(b[endRecord-4:]) != crc32.Checksum(b[:endRecord-4], castagnoli) {
		return s, 0, false
	}
	s.Fork = pg.ForkNumber(b[1])
	s.Spc, s.DB, s.Rel, s.number = be.Uint32(b[4:]), be.Uint32(b[8:]), be.Uint32(b[12:]), be.Uint32(b[16:])
	return s, end(b[0]), true
}

// add records an end. It is durable after sync.
func (e *ends) add(kind end, segments ...segment) error {
	var b []byte
	for _, s := range segments {
		b = append(b, encodeEnd(s, kind)...)
	}
	if _, err := e.file.WriteAt(b, e.size); err != nil {
		return err // the next one is written over it
	}
	e.size += int64(len(b))
	for _, s := range segments {
		e.of[s] = kind
	}
	e.dirty = true
	return nil
}

func (e *ends) sync() error {
	if e.dirty && e.err == nil {
		e.err = e.file.Sync()
		e.dirty = false
	}
	if e.err != nil {
		e.fail(e.err)
	}
	return e.err
}
