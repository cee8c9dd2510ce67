package overlay

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"

	"everpage/wal/pg"
)

// This file converts the formats 1 to 3. They have a file for each page map, and one with the suffix .diff for its differences.

// openLog opens the metaLog, after filling it from an earlier format. The new origin.json commits that.
func (d *Dir) openLog() (err error) {
	defer d.reserve.lend(forSweep)()
	isOld := d.origin.Format < logFormat
	if isOld {
		if err := d.removeLogFiles(); err != nil { // of an interrupted conversion
			return err
		}
	}
	d.log, err = openMetaLog(d.disk, d.fail)
	if err != nil {
		return err
	}
	names, err := d.disk.readDir(pagesDir)
	if err != nil {
		return err
	}
	if isOld {
		if err := d.convert(names); err != nil {
			return fmt.Errorf("could not convert format %d: %w", d.origin.Format, err)
		}
	}
	return d.removeOldFiles(names)
}

func (d *Dir) removeLogFiles() error {
	numbers, err := listLogFiles(d.disk)
	if err != nil || len(numbers) == 0 {
		return err
	}
	for _, number := range numbers {
		if err := d.disk.remove(logFileName(number)); err != nil {
			return err
		}
	}
	return d.disk.syncDir(pagesDir)
}

// removeOldFiles first syncs origin.json's name, which a process that was killed may not have.
func (d *Dir) removeOldFiles(names []Name) error {
	synced := false
	for _, n := range names {
		if strings.HasSuffix(n.Name, ".log") {
			continue
		}
		if !synced {
			if err := d.disk.syncDir(metaDir); err != nil {
				return err
			}
			synced = true
		}
		if err := d.disk.remove(path.Join(pagesDir, n.Name)); err != nil {
			return err
		}
	}
	return nil
}

func (d *Dir) convert(names []Name) error {
	for _, n := range names {
		s, ok := parseMapName(n.Name)
		if !ok {
			continue
		}
		if err := d.convertFile(s); err != nil {
			return err
		}
	}
	if err := d.log.sync(); err != nil {
		return err
	}
	origin := d.origin
	origin.Format = logFormat
	if err := d.replaceOrigin(origin); err != nil {
		return err
	}
	d.origin.Format = logFormat
	return nil
}

// convertFile keeps damage within its file or page, whose reads go on failing.
func (d *Dir) convertFile(s segment) error {
	content, err := readFile(d.disk, mapName(s))
	if err != nil {
		return err
	}
	m, err := decodeOldMap(content)
	if err != nil {
		return d.log.put(logEntry{s, headerPart, []byte("corrupt")})
	}
	if err := d.log.putMap(s, m, nil); err != nil {
		return err
	}
	stored, err := d.disk.open(mapName(s)+".diff", os.O_RDONLY, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer stored.Close()
	for first := pg.BlockNumber(0); first < m.limit; first += extentPages {
		list, err := readOldDifferences(stored, m, first, min(first+extentPages, m.limit))
		if err != nil {
			return err
		}
		if err := d.log.putDifferences(s, list, nil); err != nil {
			return err
		}
	}
	return nil
}

func mapName(s segment) string {
	return fmt.Sprintf("%s/%d.%d.%d.%d.%d", pagesDir, s.Spc, s.DB, s.Rel, s.Fork, s.number)
}

func parseMapName(name string) (s segment, ok bool) {
	_, err := fmt.Sscanf(name, "%d.%d.%d.%d.%d", &s.Spc, &s.DB, &s.Rel, &s.Fork, &s.number)
	return s, err == nil && name == path.Base(mapName(s))
}

// An old map is a header and a byte for each page.
const (
	oldMapMagic  = "everpage pages 1"
	oldMapHeader = 512
)

func decodeOldMap(b []byte) (*pageMap, error) {
	if len(b) < oldMapHeader || string(b[:len(oldMapMagic)]) != oldMapMagic {
		return nil, errCorruptMap
	}
	header, ok := cutChecksum(b[:oldMapHeader])
	m := &pageMap{size: int64(binary.BigEndian.Uint64(header[16:])), limit: binary.BigEndian.Uint32(header[24:]), state: b[oldMapHeader:]}
	if !ok || int(binary.BigEndian.Uint32(header[28:])) != len(m.state) {
		return nil, errCorruptMap
	}
	return m, m.validate()
}

// oldEntrySize is that of an entry of the sparse index with which an old file of differences begins. It has the hash (8 bytes),
// and the offset (4) and the length (4) of the XOR.
const oldEntrySize = 16

// readOldDifferences returns those of the evicted pages in a range. It omits any that the file lacks.
func readOldDifferences(f file, m *pageMap, first, end pg.BlockNumber) (list []difference, _ error) {
	st, err := f.stat()
	if err != nil {
		return nil, err
	}
	start := int64(first) * oldEntrySize
	index := make([]byte, max(0, min(int64(end)*oldEntrySize, st.Size)-start))
	if _, err := f.ReadAt(index, start); err != nil && len(index) > 0 {
		return nil, err
	}
	for block := first; len(index) >= oldEntrySize; block, index = block+1, index[oldEntrySize:] {
		offset, length := int64(binary.BigEndian.Uint32(index[8:])), int64(binary.BigEndian.Uint32(index[12:]))
		if m.state[block] != pageEvicted || length > maxDifference || (length > 0 && offset+length > st.Size) {
			continue
		}
		diff := difference{block: block, hash: binary.BigEndian.Uint64(index), xor: make([]byte, length)}
		if _, err := f.ReadAt(diff.xor, offset); err != nil && length > 0 {
			return nil, err
		}
		list = append(list, diff)
	}
	return list, nil
}
