package overlay

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
)

// The page maps and the differences of all relation files are values in one append-only log, with an index in memory. The log
// consists of numbered files. Compaction appends what is still current of the oldest one, and deletes that.
//
// A write either takes effect completely or fails without any, also on a full disk, and nothing happens in the background.
// A crash loses a suffix of the writes since the last sync.

// part numbers the values of one relation file. Those of a small file have low numbers.
type part uint32

// headerPart exists for each file that has a page map. An empty value for it deletes all values of the file.
const headerPart part = 0

// logEntry sets a value.
type logEntry struct {
	segment
	part  part
	value []byte
}

// location is where a value is. The zero location stands for none.
type location struct{ file, offset, length uint32 }

// entryOverhead is about the size of an entry without its value.
const entryOverhead = 16

func (at location) size() int64 {
	if at == (location{}) {
		return 0
	}
	return int64(at.length) + entryOverhead
}

// The log has about so many files, within these sizes.
const (
	usualLogFiles = 64
	leastLogFile  = 256 << 10
	mostLogFile   = 16 << 20
)

type logFile struct {
	file
	size   int64
	synced int64
}

// metaLog is safe for concurrent use.
type metaLog struct {
	disk      disk
	fail      func(error) // is told of the first failed fsync
	leastFile int64

	compacting sync.Mutex // before syncing
	syncing    sync.Mutex // before writing; keeps files from being closed

	writing sync.Mutex // before mu; guards the following, and the sizes of the files
	last    uint32     // the number of the newest file; 0: there is none
	failed  error      // nobody knows what the disk has since
	total   int64      // bytes of all files
	live    int64      // those of current values

	mu    sync.RWMutex // the following change only under writing, too
	files map[uint32]*logFile
	index map[segment][]location // by part
}

func logFileName(number uint32) string { return fmt.Sprintf("%s/%08d.log", pagesDir, number) }

// has reports whether a file has a page map.
func (l *metaLog) has(s segment) bool {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.locate(s, headerPart) != location{}
}

// locate requires l.mu or l.writing.
func (l *metaLog) locate(s segment, p part) location {
	if parts := l.index[s]; int(p) < len(parts) {
		return parts[p]
	}
	return location{}
}

// get returns nil if there is no such value. It verifies no checksum.
func (l *metaLog) get(s segment, p part) ([]byte, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	at := l.locate(s, p)
	if at == (location{}) {
		return nil, nil
	}
	value := make([]byte, at.length)
	if _, err := l.files[at.file].ReadAt(value, int64(at.offset)); err != nil {
		return nil, fmt.Errorf("could not read %s: %w", logFileName(at.file), err)
	}
	return value, nil
}

// put sets values atomically.
func (l *metaLog) put(entries ...logEntry) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	return l.appendBatch(entries)
}

// drop deletes all values of a file.
func (l *metaLog) drop(s segment) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	if l.index[s] == nil {
		return nil
	}
	return l.appendBatch([]logEntry{{segment: s, part: headerPart}})
}

// appendBatch requires l.writing. The next batch overwrites what a failed one has left.
func (l *metaLog) appendBatch(entries []logEntry) error {
	if l.failed != nil || len(entries) == 0 {
		return l.failed
	}
	if l.last == 0 || l.files[l.last].size >= l.fileSize() {
		if err := l.beginFile(); err != nil {
			return err
		}
	}
	f := l.files[l.last]
	batch := encodeBatch(f.size, f.synced, entries)
	if _, err := f.WriteAt(batch, f.size); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.indexBatch(l.last, batch)
}

func (l *metaLog) fileSize() int64 { return min(max(l.live/usualLogFiles, l.leastFile), mostLogFile) }

// indexBatch applies the batch at the end of a file. It requires l.writing and l.mu.
func (l *metaLog) indexBatch(number uint32, batch []byte) error {
	f := l.files[number]
	err := eachEntry(batch, func(e logEntry, offset int) {
		l.set(e.segment, e.part, location{number, uint32(f.size) + uint32(offset), uint32(len(e.value))})
	})
	f.size += int64(len(batch))
	l.total += int64(len(batch))
	return err
}

func (l *metaLog) set(s segment, p part, at location) {
	parts := l.index[s]
	if p == headerPart && at.length == 0 {
		for _, old := range parts {
			l.live -= old.size()
		}
		delete(l.index, s)
		return
	}
	if lacking := int(p) + 1 - len(parts); lacking > 0 {
		parts = append(parts, make([]location, lacking)...)
		l.index[s] = parts
	}
	l.live += at.size() - parts[p].size()
	parts[p] = at
}

// beginFile first makes the newest file durable, so that only one can end with a torn batch. It requires l.writing.
func (l *metaLog) beginFile() error {
	if f := l.files[l.last]; f != nil {
		if err := f.Truncate(f.size); err != nil { // what a failed write has left
			return err
		}
		if err := f.syncData(); err != nil {
			return l.failSyncs(err)
		}
		f.synced = f.size
	}
	next, err := l.disk.open(logFileName(l.last+1), os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if err := l.disk.syncDir(pagesDir); err != nil {
		return errors.Join(l.failSyncs(err), next.Close())
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.last++
	l.files[l.last] = &logFile{file: next}
	return nil
}

// failSyncs requires l.writing.
func (l *metaLog) failSyncs(cause error) error {
	l.failed = fmt.Errorf("could not fsync the page maps, so their state on disk is unknown until the overlay is mounted again: %w", cause)
	l.fail(l.failed)
	return l.failed
}

// sync makes all earlier writes durable. Concurrent calls share an fsync, and no write waits for it.
func (l *metaLog) sync() error {
	l.syncing.Lock()
	defer l.syncing.Unlock()
	f, size, err := l.unsynced()
	if f == nil {
		return err
	}
	err = f.syncData()
	l.writing.Lock()
	defer l.writing.Unlock()
	if err != nil {
		return l.failSyncs(err)
	}
	f.synced = max(f.synced, size)
	return l.failed
}

// unsynced returns the newest file and its size, or nil if there is nothing to sync.
func (l *metaLog) unsynced() (*logFile, int64, error) {
	l.writing.Lock()
	defer l.writing.Unlock()
	f := l.files[l.last]
	if l.failed != nil || f == nil || f.synced == f.size {
		return nil, 0, l.failed
	}
	return f, f.size, nil
}

// compact frees files while a fifth of the log is obsolete. It needs room for one of them.
func (l *metaLog) compact() error {
	l.compacting.Lock()
	defer l.compacting.Unlock()
	l.mu.RLock()
	numbers := slices.Sorted(maps.Keys(l.files))
	l.mu.RUnlock()
	for i := 0; i+1 < len(numbers) && l.isWasteful(); i++ {
		if err := l.retire(numbers[i]); err != nil {
			return fmt.Errorf("could not compact %s: %w", logFileName(numbers[i]), err)
		}
	}
	return nil
}

func (l *metaLog) isWasteful() bool {
	l.writing.Lock()
	defer l.writing.Unlock()
	return l.total-l.live > l.live/4+l.fileSize()
}

// retire deletes the oldest file. Its deletions can go with it, since no older value is left for them to hide.
func (l *metaLog) retire(number uint32) error {
	content, err := readFile(l.disk, logFileName(number))
	if err != nil {
		return err
	}
	for start := 0; start < len(content); {
		batch := batchAt(content, start)
		if batch == nil {
			return errCorruptLog
		}
		if err := l.carryForward(batch, number, start); err != nil {
			return err
		}
		start += len(batch)
	}
	if err := l.sync(); err != nil {
		return err
	}
	return l.removeFile(number)
}

// carryForward appends the current values of a batch again.
func (l *metaLog) carryForward(batch []byte, number uint32, start int) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	var current []logEntry
	err := eachEntry(batch, func(e logEntry, offset int) {
		if at := l.locate(e.segment, e.part); at.file == number && int(at.offset) == start+offset {
			current = append(current, e)
		}
	})
	if err != nil {
		return err
	}
	return l.appendBatch(current)
}

// removeFile is durable before it returns. Otherwise the file could outlast a later one, which deletes some of its values.
func (l *metaLog) removeFile(number uint32) error {
	if err := l.disk.remove(logFileName(number)); err != nil {
		return err
	}
	syncErr := l.disk.syncDir(pagesDir)
	l.syncing.Lock()
	defer l.syncing.Unlock()
	l.writing.Lock()
	defer l.writing.Unlock()
	if syncErr != nil {
		return l.failSyncs(syncErr)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.files[number]
	delete(l.files, number)
	l.total -= f.size
	return f.Close()
}

func (l *metaLog) close() (err error) {
	for _, f := range l.files {
		err = errors.Join(err, f.Close())
	}
	return err
}
