//go:build linux

package fusefs

import (
	"bytes"
	"flag"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

var rounds = flag.Int("rounds", 12, "number of mounts that TestMountBesideAPlainDirectory compares")

// randomNames are few, so that operations collide. The first four are remote.
var randomNames = []string{
	table, "base/5/16385", "base/5/16386", "base/5/16387", "base/5/20000", "global/other",
	"pg_wal", "pg_wal/a", "pg_wal/b", "x", "x/a", "x/d", "x/d/a", "y",
}

// side is one of the two directories, with the files that are open in it.
type side struct {
	root string
	fds  [4]int // -1: closed
}

func newSide(root string) *side { return &side{root: root, fds: [4]int{-1, -1, -1, -1}} }

func (s *side) path(name string) string { return filepath.Join(s.root, name) }

func (s *side) close(slot int) {
	_ = unix.Close(s.fds[slot]) // it may not be open
	s.fds[slot] = -1
}

func (s *side) closeAll() {
	for slot := range s.fds {
		s.close(slot)
	}
}

func describeStat(st *unix.Stat_t) string {
	text := fmt.Sprintf("mode %o owner %d:%d", st.Mode, st.Uid, st.Gid)
	if st.Mode&unix.S_IFMT == unix.S_IFDIR {
		return text
	}
	return fmt.Sprint(text, " size ", st.Size, " links ", st.Nlink)
}

// contents describes all that is in the directory.
func (s *side) contents(t *testing.T) string {
	var all strings.Builder
	must(t, filepath.WalkDir(s.root, func(p string, entry fs.DirEntry, err error) error {
		if err != nil || p == s.root {
			return err
		}
		var st unix.Stat_t
		must(t, unix.Lstat(p, &st))
		var data []byte
		if entry.Type().IsRegular() {
			data, err = os.ReadFile(p)
		}
		target, _ := os.Readlink(p)
		fmt.Fprintln(&all, strings.TrimPrefix(p, s.root), entry.Type(), describeStat(&st), crc32.ChecksumIEEE(data), target)
		return err
	}))
	return all.String()
}

// operation is a system call with its arguments.
type operation struct {
	call           string
	name, other    string
	slot, flags    int
	offset, length int64
	mode           uint32
}

func pick[T int | int64 | uint32 | string](r *rand.Rand, choices ...T) T {
	return choices[r.IntN(len(choices))]
}

func randomOperation(r *rand.Rand) operation {
	unit := pick[int64](r, 1, 4096, pg.BlockSize)
	calls := []string{"open", "open", "write", "write", "read", "read", "truncate", "allocate", "sync", "uncache", "fstat", "seek"}
	if r.IntN(3) == 0 {
		calls = []string{"unlink", "rmdir", "mkdir", "rename", "rename", "link", "symlink", "socket", "chmod", "chown", "utimes"}
	}
	return operation{
		call: pick(r, calls...), name: pick(r, randomNames...), other: pick(r, randomNames...), slot: r.IntN(4),
		flags: pick(r, unix.O_RDWR, unix.O_RDWR, unix.O_WRONLY, unix.O_RDONLY) |
			pick(r, 0, 0, unix.O_CREAT, unix.O_CREAT, unix.O_CREAT|unix.O_EXCL, unix.O_TRUNC, unix.O_APPEND, unix.O_DSYNC),
		offset: unit * r.Int64N((tableBlocks+8)*pg.BlockSize/unit), length: unit * (1 + r.Int64N(3*pg.BlockSize/unit)),
		mode: pick[uint32](r, 0o700, 0o750, 0o777, 0o2750),
	}
}

// onName runs an operation on a path, or else one on a descriptor, and returns its result.
func (o operation) onName(s *side) string {
	p, other := s.path(o.name), s.path(o.other)
	var st unix.Stat_t
	_ = unix.Lstat(p, &st) // the mode stays 0 if there is nothing
	kind := st.Mode & unix.S_IFMT
	var err error
	switch o.call {
	case "open":
		if kind != unix.S_IFDIR {
			s.close(o.slot)
			s.fds[o.slot], err = unix.Open(p, o.flags|unix.O_NOFOLLOW|unix.O_CLOEXEC, o.mode&0o777)
		}
	case "unlink":
		err = unix.Unlink(p)
	case "rmdir":
		err = unix.Rmdir(p)
	case "mkdir":
		err = unix.Mkdir(p, o.mode)
	case "rename":
		err = unix.Rename(p, other)
	case "link":
		if kind == unix.S_IFREG { // the mount refuses others
			err = unix.Link(p, other)
		}
	case "symlink":
		err = unix.Symlink("nowhere", p)
	case "socket":
		err = unix.Mknod(p, unix.S_IFSOCK|o.mode&0o777, 0)
	case "chmod":
		err = unix.Chmod(p, o.mode)
	case "chown":
		err = unix.Lchown(p, o.slot, int(o.length%3)-1)
	case "utimes":
		err = unix.Lutimes(p, []unix.Timeval{{Sec: 1}, {Sec: o.offset}})
		return fmt.Sprint(err, unix.Lstat(p, &st), st.Mtim)
	default:
		return o.onDescriptor(s.fds[o.slot])
	}
	return fmt.Sprint(err)
}

func (o operation) onDescriptor(fd int) string {
	data := bytes.Repeat([]byte{byte(o.offset / 7), byte(o.length / 3), 1}, int(o.length))[:o.length]
	switch o.call {
	case "write":
		return fmt.Sprint(unix.Pwrite(fd, data, o.offset))
	case "read":
		n, err := unix.Pread(fd, data, o.offset)
		return fmt.Sprint(n, err, crc32.ChecksumIEEE(data[:max(n, 0)]))
	case "truncate":
		return fmt.Sprint(unix.Ftruncate(fd, o.offset))
	case "allocate":
		return fmt.Sprint(unix.Fallocate(fd, o.mode&unix.FALLOC_FL_KEEP_SIZE, o.offset, o.length))
	case "sync":
		return fmt.Sprint(unix.Fsync(fd))
	case "uncache":
		return fmt.Sprint(unix.Fadvise(fd, 0, 0, unix.FADV_DONTNEED))
	case "seek":
		return fmt.Sprint(unix.Seek(fd, 0, io.SeekEnd))
	}
	var st unix.Stat_t
	err := unix.Fstat(fd, &st)
	return fmt.Sprint(err, describeStat(&st))
}

// Random system calls have the same results and errors on a mount as on a plain directory, also across remounts and
// hydration, with passthrough and without.
func TestMountBesideAPlainDirectory(t *testing.T) {
	r := randtest.New(t)
	for round := range *rounds {
		f := newFixture(t)
		f.more = 3
		f.writesThrough = round%2 == 0
		compareRandomly(t, r, f.create(t))
		f.unmount()
	}
}

func compareRandomly(t *testing.T, r *rand.Rand, f *fixture) {
	mount, plain := newSide(f.Mountpoint), newSide(t.TempDir())
	defer mount.closeAll()
	defer plain.closeAll()
	for _, dir := range []string{"base/5", "global", "pg_wal"} {
		must(t, os.MkdirAll(plain.path(dir), 0o700))
	}
	must(t, os.WriteFile(plain.path("global/pg_control"), []byte("control"), 0o600))
	for _, name := range randomNames[:4] {
		must(t, os.WriteFile(plain.path(name), remoteTable(), 0o600))
	}
	var log []string
	compare := func(got, want string) {
		if got != want {
			t.Fatalf("after\n%s\nthe mount has\n%s\nwant\n%s", strings.Join(log[max(0, len(log)-40):], "\n"), got, want)
		}
	}
	for range 600 {
		switch n := r.IntN(500); {
		case n == 0:
			log = append(log, "hydrate")
			must(t, f.fs.dir.Hydrate(t.Context(), nil))
		case n < 5:
			log = append(log, "remount")
			mount.closeAll()
			plain.closeAll()
			f.remount(t)
		case n < 12:
			compare(mount.contents(t), plain.contents(t))
		default:
			o := randomOperation(r)
			want := o.onName(plain)
			log = append(log, fmt.Sprintf("%v: %s", o, want))
			compare(o.onName(mount), want)
		}
	}
	compare(mount.contents(t), plain.contents(t))
}
