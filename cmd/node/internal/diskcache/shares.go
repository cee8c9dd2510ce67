package diskcache

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"everpage/wal/disk"
)

// Shares divides one budget among the sources of a node. Each source's Cache measures its own directory and gives up only
// its own data. A source may use whatever the others leave; when that is not enough for all, the largest shrink to the
// same size. So no source has to go below an equal share, whatever the others do. The zero value is ready for use.
type Shares struct {
	mu      sync.Mutex
	usage   map[string]usage // by directory
	running map[string]bool  // directories that a Cache measures
}

// usage is what a source takes on disk, and what of it stays once compactions are done.
type usage struct{ all, stays uint64 }

func (s *Shares) record(dir string, u usage) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.usage == nil {
		s.usage = map[string]usage{}
	}
	s.usage[dir] = u
}

// join notes that a Cache measures a directory, until leave is called.
func (s *Shares) join(dir string) (leave func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running == nil {
		s.running = map[string]bool{}
	}
	s.running[dir] = true
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.running, dir)
	}
}

// measureStopped measures those directories below parent whose sources do not run, and forgets those that are gone.
func (s *Shares) measureStopped(parent string) {
	dirs := entries(parent)
	s.mu.Lock()
	maps.DeleteFunc(s.usage, func(dir string, _ usage) bool { return !s.running[dir] && !slices.Contains(dirs, dir) })
	dirs = slices.DeleteFunc(dirs, func(dir string) bool { return s.running[dir] })
	s.mu.Unlock()
	for _, dir := range dirs {
		n := uint64(disk.Used(dir))
		s.record(dir, usage{n, n})
	}
}

// total is what all sources take, and their number.
func (s *Shares) total() (bytes uint64, sources int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, u := range s.usage {
		bytes += u.all
	}
	return bytes, len(s.usage)
}

// allowance is how much the source in a directory may keep, if all together may keep so many bytes.
func (s *Shares) allowance(dir string, bytes uint64) uint64 {
	var others []uint64
	s.mu.Lock()
	for other, u := range s.usage {
		if other != dir {
			others = append(others, u.stays)
		}
	}
	s.mu.Unlock()
	slices.Sort(others)
	for i, used := range others {
		if equal := bytes / uint64(len(others)-i+1); used >= equal {
			return equal
		}
		bytes -= used
	}
	return bytes
}

// entries lists the paths in a directory. One that does not exist has none.
func entries(dir string) (paths []string) {
	list, _ := os.ReadDir(dir) // as disk.Used does, it leaves out what cannot be read
	for _, e := range list {
		paths = append(paths, filepath.Join(dir, e.Name()))
	}
	return paths
}
