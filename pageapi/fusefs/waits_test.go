//go:build linux

package fusefs

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"everpage/wal/pg"
)

// startWaiting starts a shell command in the mount, and returns when it has made so many requests to the nodes.
func (f *fixture) startWaiting(t *testing.T, command string, requests int64) (process *os.Process, ended func() bool) {
	t.Helper()
	want := f.reads.Load() + requests
	cmd := exec.Command("sh", "-c", "exec "+command, f.mounted(table))
	must(t, cmd.Start())
	var done atomic.Bool
	var waiting sync.WaitGroup
	waiting.Go(func() {
		_ = cmd.Wait() // it is killed
		done.Store(true)
	})
	t.Cleanup(waiting.Wait)
	await(t, "the command waits for the nodes", func() bool { return f.reads.Load() >= want })
	return cmd.Process, done.Load
}

// dd handles SIGUSR1, so that signal uses up the only interrupt that the kernel sends.
func TestKilledProcessEndsWithoutNodes(t *testing.T) {
	f := newFixture(t).create(t)
	f.hung.Lock()
	defer f.hung.Unlock()
	for _, command := range []string{
		`dd if="$0" of=/dev/null bs=8192 count=1 iflag=direct`,
		`dd if=/dev/zero of="$0" bs=100 count=1 seek=1 conv=notrunc`,
		`dd if=/dev/zero of="$0" bs=100 count=0 seek=1`,
		`dd if=/dev/zero of="$0" bs=100 count=1 conv=notrunc,fsync`,
	} {
		process, ended := f.startWaiting(t, command, 1)
		must(t, process.Signal(unix.SIGUSR1), process.Kill())
		await(t, command+" has ended", ended)
	}
}

// The second reader waits for the page that the first one has locked, and gets signals all the time.
func TestOnlyTheKilledReaderGivesUp(t *testing.T) {
	f := newFixture(t).create(t)
	f.hung.Lock()
	resume := sync.OnceFunc(f.hung.Unlock)
	defer resume()
	const readAheadAndRead = 2
	process, ended := f.startWaiting(t, `dd if="$0" of=/dev/null bs=8192 count=1`, readAheadAndRead)

	fd, err := unix.Open(f.mounted(table), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	must(t, err)
	defer unix.Close(fd)
	thread, result := make(chan int), make(chan error, 1)
	page := make([]byte, pg.BlockSize)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		thread <- unix.Gettid()
		_, err := unix.Pread(fd, page, 0) // unlike os.File, it does not hide EINTR
		result <- err
	}()
	survivor := <-thread
	interrupt := func() { must(t, unix.Tgkill(os.Getpid(), survivor, unix.SIGURG)) }
	interrupt()
	must(t, process.Kill())
	await(t, "the first reader has ended", ended)
	await(t, "the second one requests the page", func() bool { return f.reads.Load() > readAheadAndRead })

	// The end of a further process shows that the interrupted reader was checked, too.
	interrupt()
	process, ended = f.startWaiting(t, `dd if="$0" of=/dev/null bs=8192 count=1 skip=30 iflag=direct`, 1)
	must(t, process.Kill())
	await(t, "the third reader has ended", ended)
	resume()
	must(t, <-result)
	if !bytes.Equal(page, remoteTable()[:pg.BlockSize]) {
		t.Error("the second reader has a wrong page")
	}
}

// awaitWritebacks returns when none is running.
func (f *fixture) awaitWritebacks(t *testing.T) {
	tree := f.fs.trees.list()[0]
	await(t, "the writebacks have ended", func() bool {
		tree.mu.RLock()
		nodes := slices.Collect(maps.Values(tree.nodes))
		tree.mu.RUnlock()
		return !slices.ContainsFunc(nodes, func(n *node) bool {
			n.writeback.mu.Lock()
			defer n.writeback.mu.Unlock()
			return n.writeback.running != nil
		})
	})
}

func dirtyPages(t *testing.T, path string) uint64 {
	file, err := os.Open(path)
	must(t, err)
	defer file.Close()
	var st unix.Cachestat_t
	err = unix.Cachestat(uint(file.Fd()), &unix.CachestatRange{}, &st, 0)
	if errors.Is(err, unix.ENOSYS) {
		t.Skip("counting dirty pages requires Linux 6.5")
	}
	must(t, err)
	return st.Dirty
}

func TestRelationsAreWrittenBackEarly(t *testing.T) {
	for name, path := range map[string]string{"write-through": table, "passthrough": "base/5/20000"} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t).create(t)
			file, err := os.OpenFile(f.mounted(path), os.O_WRONLY|os.O_CREATE, 0o600)
			must(t, err)
			defer file.Close()
			must(t, file.Sync())
			_, err = file.Write(make([]byte, writebackAfter))
			must(t, err)
			_, err = file.Seek(0, io.SeekEnd)
			must(t, err)
			f.awaitWritebacks(t)
			if dirty := dirtyPages(t, f.local(path)); dirty > 0 {
				t.Errorf("%d pages are left for the next fsync", dirty)
			}
		})
	}
}

// halfReserver keeps half of the disk from temporary files.
type halfReserver struct{ Limiter }

func (halfReserver) Open(<-chan struct{}, string, uint32, bool) {}
func (halfReserver) Write(<-chan struct{}, string, int) error   { return nil }
func (halfReserver) Reserve(disk int64) int64                   { return disk / 2 }

func TestTemporaryFilesLeaveTheReserve(t *testing.T) {
	const disk, temporary = 4 << 20, "base/pgsql_tmp/pgsql_tmp7.0.fileset/0.0"
	f := newFixture(t)
	f.Limiter = halfReserver{}
	must(t, unix.Mount("tmpfs", f.Overlay, "tmpfs", 0, fmt.Sprint("size=", disk)))
	t.Cleanup(func() { must(t, unix.Unmount(f.Overlay, unix.MNT_DETACH)) })
	f.create(t)
	f.fs.passthrough.Store(false) // as in an overlay that evicts
	must(t, os.MkdirAll(filepath.Dir(f.mounted(temporary)), 0o700))
	file, err := os.Create(f.mounted(temporary))
	must(t, err)
	defer file.Close()
	page := make([]byte, pg.BlockSize)
	for err == nil {
		_, err = file.Write(page)
	}
	wantError(t, "write", err, unix.ENOSPC)
	info, err := file.Stat()
	must(t, err)
	if info.Size() < disk/4 || info.Size() > disk/2 {
		t.Errorf("the temporary file has %d bytes", info.Size())
	}
	wantError(t, "fallocate", unix.Fallocate(int(file.Fd()), 0, info.Size(), pg.BlockSize), unix.ENOSPC)
	for _, other := range []string{"pg_wal/000000010000000000000001", table, "pgsql_tmp.other"} {
		must(t, os.WriteFile(f.mounted(other), make([]byte, disk/8), 0o600))
	}
	_, err = file.WriteAt(page, 0)
	wantError(t, "overwrite", err, nil)
}
