package overlay

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/minio/minlz"

	"everpage/wal/pg"
)

// This file stores page maps in the metaLog. A map has a header, and a value for each extent. Each ends with a CRC-32C.

// A file is divided into extents, and those into groups. The states of an extent precede the differences of its groups.
const (
	extentPages    = 8192
	groupPages     = 32
	partsPerExtent = 1 + extentPages/groupPages
	mostParts      = 1 + partsPerExtent*pg.SegmentBlocks/extentPages
)

func statesPart(block pg.BlockNumber) part { return part(1 + block/extentPages*partsPerExtent) }

func groupPart(block pg.BlockNumber) part {
	return statesPart(block) + part(1+block%extentPages/groupPages)
}

const mapHeaderSize = 16

var errCorruptMap = errors.New("its page map is corrupt")

func (m *pageMap) encodeHeader() []byte {
	b := binary.BigEndian.AppendUint64(nil, uint64(m.size))
	b = binary.BigEndian.AppendUint32(b, m.limit)
	b = binary.BigEndian.AppendUint32(b, uint32(len(m.state)))
	return appendChecksum(b)
}

// extent returns the states of the extent that begins at a block. The map may be nil.
func (m *pageMap) extent(first int) []byte {
	if m == nil || first >= len(m.state) {
		return nil
	}
	return m.state[first:min(first+extentPages, len(m.state))]
}

// putMap replaces a file's map, of which it writes only what differs. old may be nil.
func (l *metaLog) putMap(s segment, m, old *pageMap) error {
	if !l.has(s) {
		old = nil
	}
	var entries []logEntry
	if old == nil || m.size != old.size || m.limit != old.limit || len(m.state) != len(old.state) {
		entries = append(entries, logEntry{s, headerPart, m.encodeHeader()})
	}
	for first := 0; first < len(m.state); first += extentPages {
		if bytes.Equal(m.extent(first), old.extent(first)) {
			continue
		}
		compressed, err := minlz.Encode(nil, m.extent(first), minlz.LevelFastest)
		if err != nil {
			return err
		}
		entries = append(entries, logEntry{s, statesPart(pg.BlockNumber(first)), appendChecksum(compressed)})
	}
	return l.put(entries...)
}

// saveMap is putMap, durably.
func (l *metaLog) saveMap(s segment, m, old *pageMap) error {
	if err := l.putMap(s, m, old); err != nil {
		return err
	}
	return l.sync()
}

func (l *metaLog) loadMap(s segment) (*pageMap, error) {
	header, err := l.getChecked(s, headerPart)
	if err != nil {
		return nil, err
	}
	if len(header) != mapHeaderSize {
		return nil, errCorruptMap
	}
	m := &pageMap{size: int64(binary.BigEndian.Uint64(header)), limit: binary.BigEndian.Uint32(header[8:])}
	pages := int(binary.BigEndian.Uint32(header[12:]))
	for first := 0; first < pages; first += extentPages {
		compressed, err := l.getChecked(s, statesPart(pg.BlockNumber(first)))
		if err != nil {
			return nil, err
		}
		states, err := minlz.Decode(nil, compressed)
		if err != nil || len(states) != min(extentPages, pages-first) {
			return nil, errCorruptMap
		}
		m.state = append(m.state, states...)
	}
	return m, m.validate()
}

func (l *metaLog) getChecked(s segment, p part) ([]byte, error) {
	value, err := l.get(s, p)
	if err != nil {
		return nil, err
	}
	value, ok := cutChecksum(value)
	if !ok {
		return nil, errCorruptMap
	}
	return value, nil
}

func (m *pageMap) validate() error {
	if int(m.limit) > len(m.state) || len(m.state) > pg.SegmentBlocks {
		return errCorruptMap
	}
	for i, s := range m.state[:m.limit] {
		if s > pageEvicted {
			return fmt.Errorf("page %d has unrecognized state %d", i, s)
		}
	}
	return nil
}
