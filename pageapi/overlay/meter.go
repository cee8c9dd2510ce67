package overlay

import (
	"io/fs"
	"sync"
	"sync/atomic"
	"syscall"
)

// meter is a disk that keeps count of the space that its files take, by asking the file system after each change.
type meter struct {
	disk
	total atomic.Int64

	mu    sync.Mutex
	bytes map[inodeID]int64
}

func newMeter(d disk) *meter { return &meter{disk: d, bytes: map[inodeID]int64{}} }

// measure records and returns the space of the file that stat describes. A deleted file takes none.
func (m *meter) measure(stat func() (syscall.Stat_t, error)) (int64, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	st, err := stat()
	if err != nil || st.Nlink == 0 {
		return 0, err
	}
	inode := inodeOf(&st)
	bytes := st.Blocks * statBlock
	m.total.Add(bytes - m.bytes[inode])
	m.bytes[inode] = bytes
	return bytes, nil
}

// unlinking runs an operation that takes a name away from its file.
func (m *meter) unlinking(name string, operation func() error) error {
	st, statErr := m.lstat(name)
	if err := operation(); err != nil {
		return err
	}
	if statErr != nil || st.Nlink > 1 {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.total.Add(-m.bytes[inodeOf(&st)])
	delete(m.bytes, inodeOf(&st))
	return nil
}

func (m *meter) remove(name string) error {
	return m.unlinking(name, func() error { return m.disk.remove(name) })
}

func (m *meter) rename(from, to string) error {
	return m.unlinking(to, func() error { return m.disk.rename(from, to) })
}

func (m *meter) open(name string, flag int, mode fs.FileMode) (file, error) {
	f, err := m.disk.open(name, flag, mode)
	if err != nil {
		return nil, err
	}
	return meteredFile{f, m}, nil
}

type meteredFile struct {
	file
	meter *meter
}

func (f meteredFile) measure() {
	_, _ = f.meter.measure(f.stat) // after an error, the previous measurement stands
}

func (f meteredFile) WriteAt(p []byte, offset int64) (int, error) {
	defer f.measure()
	return f.file.WriteAt(p, offset)
}

// Sync measures a file that was written through [File.Share]. PostgreSQL syncs each new WAL segment.
func (f meteredFile) Sync() error {
	f.measure()
	return f.file.Sync()
}

func (f meteredFile) Truncate(size int64) error {
	defer f.measure()
	return f.file.Truncate(size)
}

func (f meteredFile) allocate(offset, n int64, keepSize bool) error {
	defer f.measure()
	return f.file.allocate(offset, n, keepSize)
}

func (f meteredFile) punch(offset, n int64) error {
	defer f.measure()
	return f.file.punch(offset, n)
}
