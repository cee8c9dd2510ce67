package overlay

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path"
	"slices"

	"everpage/wal/pg"
)

// This file has the format of a metaLog's files, and reads them after a start. A file is a sequence of batches:
//
//	offset   4 bytes   of the batch in its file
//	length   4 bytes   of the whole batch
//	synced   4 bytes   the size of the file that was durable when the batch was written
//	entries            varints for the tablespace, database, relation, fork, segment, part and length; then the value
//	CRC-32C  4 bytes   of all that

const (
	batchHeader  = 12
	batchTrailer = 4
)

var errCorruptLog = errors.New("the log of page maps is corrupt")

func encodeBatch(offset, synced int64, entries []logEntry) []byte {
	size := batchHeader + batchTrailer
	for _, e := range entries {
		size += len(e.value) + 2*entryOverhead
	}
	b := make([]byte, batchHeader, size)
	for _, e := range entries {
		for _, n := range [...]uint32{e.Spc, e.DB, e.Rel, uint32(e.Fork), e.number, uint32(e.part), uint32(len(e.value))} {
			b = binary.AppendUvarint(b, uint64(n))
		}
		b = append(b, e.value...)
	}
	binary.BigEndian.PutUint32(b, uint32(offset))
	binary.BigEndian.PutUint32(b[4:], uint32(len(b)+batchTrailer))
	binary.BigEndian.PutUint32(b[8:], uint32(synced))
	return appendChecksum(b)
}

func appendChecksum(b []byte) []byte {
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

// cutChecksum reverts appendChecksum, and reports whether that is right.
func cutChecksum(b []byte) ([]byte, bool) {
	end := len(b) - crc32.Size
	if end < 0 {
		return nil, false
	}
	return b[:end], binary.BigEndian.Uint32(b[end:]) == crc32.Checksum(b[:end], castagnoli)
}

// batchAt returns the batch at an offset of a file, or nil if there is no intact one.
func batchAt(content []byte, offset int) []byte {
	b := content[offset:]
	if len(b) < batchHeader || int(binary.BigEndian.Uint32(b)) != offset {
		return nil
	}
	length := int(binary.BigEndian.Uint32(b[4:]))
	if length < batchHeader+batchTrailer || length > len(b) {
		return nil
	}
	if _, ok := cutChecksum(b[:length]); !ok {
		return nil
	}
	return b[:length]
}

// eachEntry calls fn with each entry of a batch, and the offset of its value there.
func eachEntry(batch []byte, fn func(e logEntry, offset int)) error {
	batch = batch[:len(batch)-batchTrailer]
	for at := batchHeader; at < len(batch); {
		var n [7]uint32
		for i := range n {
			value, size := binary.Uvarint(batch[at:])
			if size <= 0 {
				return errCorruptLog
			}
			n[i] = uint32(value)
			at += size
		}
		length := int(n[6])
		if length > len(batch)-at || part(n[5]) >= mostParts {
			return errCorruptLog
		}
		fork := pg.RelFork{Spc: n[0], DB: n[1], Rel: n[2], Fork: pg.ForkNumber(n[3])}
		fn(logEntry{segment{fork, n[4]}, part(n[5]), batch[at : at+length]}, at)
		at += length
	}
	return nil
}

// wasSynced reports whether a later batch says that an offset of a file was durable. Then no crash has torn it.
func wasSynced(content []byte, offset int) bool {
	for at := offset + 1; at < len(content); at++ {
		if batch := batchAt(content, at); batch != nil && int(binary.BigEndian.Uint32(batch[8:])) > offset {
			return true
		}
	}
	return false
}

// listLogFiles returns the numbers of a log's files in ascending order.
func listLogFiles(d disk) (numbers []uint32, _ error) {
	names, err := d.readDir(pagesDir)
	for _, n := range names {
		var number uint32
		if _, err := fmt.Sscanf(n.Name, "%d.log", &number); err == nil && n.Name == path.Base(logFileName(number)) {
			numbers = append(numbers, number)
		}
	}
	slices.Sort(numbers)
	return numbers, err
}

// openMetaLog makes all that it finds durable, since a process that was killed may not have.
func openMetaLog(d disk, fail func(error)) (*metaLog, error) {
	l := &metaLog{disk: d, fail: fail, leastFile: leastLogFile, files: map[uint32]*logFile{}, index: map[segment][]location{}}
	numbers, err := listLogFiles(d)
	if err != nil || len(numbers) == 0 {
		return l, err
	}
	for i, number := range numbers {
		if i > 0 && number != l.last+1 {
			return nil, errors.Join(fmt.Errorf("%s is missing", logFileName(l.last+1)), l.close())
		}
		l.last = number
		if err := l.load(number, i == len(numbers)-1); err != nil {
			return nil, errors.Join(fmt.Errorf("%s: %w", logFileName(number), err), l.close())
		}
	}
	if err := d.syncDir(pagesDir); err != nil {
		return nil, errors.Join(err, l.close())
	}
	return l, nil
}

// indexFile opens a file, indexes the intact batches at its beginning, and returns its whole content.
func (l *metaLog) indexFile(number uint32, flag int) ([]byte, error) {
	content, err := readFile(l.disk, logFileName(number))
	if err != nil {
		return nil, err
	}
	opened, err := l.disk.open(logFileName(number), flag, 0)
	if err != nil {
		return nil, err
	}
	f := &logFile{file: opened}
	l.files[number] = f
	for batch := batchAt(content, 0); batch != nil; batch = batchAt(content, int(f.size)) {
		if err := l.indexBatch(number, batch); err != nil {
			return nil, err
		}
	}
	return content, nil
}

// load indexes a file. It cuts off the torn end of the newest one.
func (l *metaLog) load(number uint32, isNewest bool) error {
	content, err := l.indexFile(number, os.O_RDWR)
	if err != nil {
		return err
	}
	f := l.files[number]
	f.synced = f.size
	isTorn := int(f.size) < len(content)
	switch {
	case isTorn && (!isNewest || wasSynced(content, int(f.size))):
		return errCorruptLog
	case isTorn:
		return errors.Join(f.Truncate(f.size), f.Sync())
	case isNewest:
		return f.Sync()
	}
	return nil
}
