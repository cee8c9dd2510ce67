package overlay

import (
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"strings"
	"sync"
	"syscall"
)

// Eviction has to write before it frees anything: fetched pages, page maps, differences and the base. So that it can begin
// on a full disk, a file holds some space for it. A server would take that space as soon as it was free, so the file
// shrinks only by what a write lacks, and only at that moment.

const reserveFile = metaDir + "/reserve"

const (
	// startRoom is for the log and the status of a mount that starts, which may be on the same disk. The reserve does not
	// grow into it.
	startRoom = 256 << 10
	// drawSlack allows for the file system's own blocks.
	drawSlack = 16 << 10
)

// The quarters of the reserve that some work may use. It leaves the others for the eviction that gives the space back.
const (
	forNobody      = 0
	forFutileSweep = 1 // the last one has freed nothing at this base, as is usual during an outage
	forMove        = 3
	forSweep       = 4
)

// reserve is the file that holds the space. It does not count toward the limit, of which eviction leaves more than that unused.
type reserve struct {
	disk disk

	mu       sync.Mutex
	target   int64
	quarters int64 // that the present work may use
}

// Reserve sets the space that the overlay holds for eviction on a full disk, and takes as much of it as the disk has.
// StopEvicting frees it.
func (d *Dir) Reserve(bytes int64) error {
	d.evicting.Lock()
	defer d.evicting.Unlock()
	if !d.evicts() {
		return ErrNoEviction
	}
	return d.reserve.resize(bytes)
}

// MoveRoom returns the disk space that Advance can use.
func (d *Dir) MoveRoom() int64 { return d.reserve.room(forMove) }

// makeRoom has the reserve provide what is missing of startRoom. The overlay need not be open.
func makeRoom(d disk) error {
	r := &reserve{disk: d}
	lacking := startRoom - r.free()
	if lacking <= 0 || r.size() == 0 {
		return nil
	}
	return r.truncate(max(r.size()-lacking, 0))
}

// size is 0 if the file cannot be examined.
func (r *reserve) size() int64 {
	st, _ := r.disk.lstat(reserveFile)
	return st.Size
}

// free is 0 if the disk fails.
func (r *reserve) free() int64 {
	free, _, _ := r.disk.space()
	return int64(free)
}

// floor returns the size that the reserve keeps if some quarters may be used. r.mu is held.
func (r *reserve) floor(quarters int64) int64 { return r.target - r.target/4*quarters }

// room returns the space for work that may use some quarters.
func (r *reserve) room(quarters int64) int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.free() + max(r.size()-r.floor(quarters), 0)
}

func (r *reserve) truncate(size int64) error {
	f, err := r.disk.open(reserveFile, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	return errors.Join(f.Truncate(size), f.Close())
}

func (r *reserve) resize(target int64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.target = target
	switch {
	case target == 0:
		return ignoreMissing(r.disk.remove(reserveFile))
	case r.size() > target:
		return r.truncate(target)
	}
	return r.grow()
}

// refill takes back what was used, before the server takes it. The next call of Reserve reports an error.
func (r *reserve) refill() {
	r.mu.Lock()
	defer r.mu.Unlock()
	_ = r.grow()
}

// grow writes random bytes, because some file systems compress, or only pretend to preallocate. r.mu is held.
func (r *reserve) grow() error {
	size := r.size()
	if size >= r.target {
		return nil
	}
	end := min(r.target, size+r.free()-startRoom)
	if end <= size {
		return nil
	}
	f, err := r.disk.open(reserveFile, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return ignoreFull(err)
	}
	defer f.Close()
	noise := make([]byte, min(end-size, 1<<20))
	for ; size < end; size += int64(len(noise)) {
		rand.Read(noise)
		if _, err := f.WriteAt(noise[:min(end-size, int64(len(noise)))], size); err != nil {
			return ignoreFull(err)
		}
	}
	f.uncache()
	return nil
}

// lend lets writes use some quarters of the reserve, until the returned function is called. Dir.evicting is held.
func (r *reserve) lend(quarters int64) (end func()) {
	r.setQuarters(quarters)
	return func() {
		r.setQuarters(forNobody)
		r.refill()
	}
}

func (r *reserve) setQuarters(quarters int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.quarters = quarters
}

// provide runs an operation that takes so many bytes, and repeats it with space from the reserve while the disk is full.
func (r *reserve) provide(bytes int, operation func() error) error {
	for slack := int64(drawSlack); ; slack *= 2 {
		err := operation()
		if !isFull(err) || !r.draw(int64(bytes)+slack) {
			return err
		}
	}
}

// draw frees up to so many bytes, and reports whether it could free any.
func (r *reserve) draw(bytes int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	size, floor := r.size(), r.floor(r.quarters)
	return r.quarters != forNobody && size > floor && r.truncate(max(size-bytes, floor)) == nil
}

func isFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

func ignoreFull(err error) error {
	if isFull(err) {
		return nil
	}
	return err
}

// reservingDisk lets the files that eviction writes use the reserve.
type reservingDisk struct {
	disk
	reserve *reserve
}

func mayUseReserve(name string) bool {
	return strings.HasPrefix(name, pagesDir) || strings.HasPrefix(name, baseFile) || strings.HasPrefix(name, originFile) || name == endsFile
}

func (d reservingDisk) open(name string, flag int, mode fs.FileMode) (f file, err error) {
	if !mayUseReserve(name) {
		return d.disk.open(name, flag, mode)
	}
	err = d.reserve.provide(0, func() error {
		f, err = d.disk.open(name, flag, mode)
		return err
	})
	if err != nil {
		return nil, err
	}
	return reservingFile{f, d.reserve}, nil
}

func (d reservingDisk) rename(from, to string) error {
	if !mayUseReserve(to) {
		return d.disk.rename(from, to)
	}
	return d.reserve.provide(0, func() error { return d.disk.rename(from, to) })
}

type reservingFile struct {
	file
	reserve *reserve
}

func (f reservingFile) WriteAt(p []byte, offset int64) (n int, err error) {
	err = f.reserve.provide(len(p), func() error {
		n, err = f.file.WriteAt(p, offset)
		return err
	})
	return n, err
}
