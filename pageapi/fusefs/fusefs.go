//go:build linux

package fusefs

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"everpage/pageapi/datadir"
	"everpage/pageapi/overlay"
	"everpage/wal/pg"
)

// FS is a mounted overlay.
type FS struct {
	dir    *overlay.Dir
	served sync.WaitGroup // the servers of all mount points, and the functions of Go

	wanted  *period // ends when the data directory should be unmounted
	mounted *period // ends when it has been, and its last file is closed

	starting sync.Mutex // keeps Go from adding to served during Wait
	closing  sync.Once
	err      error // of closing the overlay
}

// period is a context with the function that ends it.
type period struct {
	context.Context
	end context.CancelFunc
}

func newPeriod(parent context.Context) *period {
	ctx, end := context.WithCancel(parent)
	return &period{ctx, end}
}

const (
	requestBytes  = 1 << 20
	readAheadKB   = 4096
	maxBackground = 64
)

// Mount serves the overlay at the mount point, and its tablespaces at their locations, until one of them is unmounted or
// ctx is done. It is ready when Mount returns.
func Mount(ctx context.Context, pages datadir.BlockReader, o Options) (*FS, error) {
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	dir, err := filepath.Abs(o.Overlay)
	if err == nil && o.Restore { // the server follows the link to the WAL, and may not be able to pass the supervisor's
		dir, err = filepath.EvalSymlinks(dir)
	}
	if err != nil {
		return nil, err
	}
	d, err := overlay.Open(dir, pages, overlay.Options{UID: o.Owner, GID: o.Group, Wait: o.Wait, Log: o.Log, Remote: o.Remote, Begun: o.Await > 0})
	if err != nil {
		return nil, err
	}
	if err := awaitFinished(ctx, d, o.Await); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	f := &FS{dir: d, wanted: newPeriod(ctx), mounted: newPeriod(context.WithoutCancel(ctx))}
	if err := f.serveAll(filepath.Join(dir, walDir), o); err != nil {
		f.wanted.end()
		f.mounted.end()
		return nil, errors.Join(err, f.Wait())
	}
	context.AfterFunc(f.mounted, func() { _ = f.Wait() }) // it closes the overlay, and keeps the error
	return f, nil
}

// serveAll mounts the data directory last, so that no server starts without its tablespaces.
func (f *FS) serveAll(wal string, o Options) error {
	for oid, location := range f.dir.Tablespaces() {
		if err := f.serve(newTree(f.dir, overlay.TablespaceRoot(oid), oid), location, o); err != nil {
			return err
		}
	}
	t := newTree(f.dir, ".", pg.DefaultTablespace)
	t.wal = wal
	return f.serve(t, o.Mountpoint, o)
}

// serve mounts one tree.
func (f *FS) serve(t *tree, point string, o Options) error {
	point, err := filepath.Abs(point)
	if err == nil && o.Connection == 0 { // else a look at it would wait for this process
		point, err = filepath.EvalSymlinks(point) // as the kernel will name it
	}
	if err != nil {
		return err
	}
	t.throttle = o.Throttle
	server, err := newServer(t, point, o)
	if err != nil {
		return fmt.Errorf("could not mount %s: %s: %w", point, mountRequirements(), err)
	}
	if err := readAhead(point); err != nil { // a file keeps the one that it was opened with
		o.Log.Warn("could not set the read-ahead size; sequential scans will be slower", "error", err)
	}
	isTablespace := t.tablespace != pg.DefaultTablespace
	until := f.wanted
	if isTablespace {
		until = f.mounted
	}
	stopUnmounting := context.AfterFunc(until, func() {
		if o.Restore && !isTablespace {
			f.unmountWhenIdle(point)
		} else if IsMounted(point) { // else this would unmount what lies beneath
			_ = unmount(point, unix.MNT_DETACH) // whoever is still there is served to the end
		}
	})
	f.served.Go(func() {
		server.Serve()
		close(t.space.over)
		stopUnmounting()
		if !isTablespace {
			f.mounted.end()
		}
		if !isTablespace || f.dir.HasTablespace(t.tablespace) {
			f.wanted.end()
		}
	})
	f.served.Go(t.warn)
	if err := errors.Join(closeOnExec(), server.WaitMount()); err != nil {
		return errors.Join(fmt.Errorf("could not mount %s: %w", point, err), Abort(point))
	}
	return nil
}

// unmountWhenIdle waits for the user's server to stop, which also uses absolute paths.
func (f *FS) unmountWhenIdle(point string) {
	for IsMounted(point) && unmount(point, 0) != nil {
		select {
		case <-f.mounted.Done():
			return
		case <-time.After(time.Second):
		}
	}
}

func newServer(t *tree, point string, o Options) (*fuse.Server, error) {
	root := os.Geteuid() == 0
	options := &fuse.MountOptions{
		FsName: "everpage", Name: "everpage", DirectMount: root, Options: []string{"default_permissions"},
		AllowOther: root || (o.Restore && userMayAllowOther()),
		MaxWrite:   requestBytes, MaxBackground: maxBackground,
		ExplicitDataCacheControl: true, DisableXAttrs: true, DisableReadDirPlus: true,
		EnableSymlinkCaching: o.Throttle == nil, // a Throttle sees each use of the link to the WAL
		DisableSplice:        true,              // a pipe is smaller than such a request
		// Writes that the kernel gathers cost a sixth. It can't have that and files of its own at once.
		ExtraCapabilities: fuse.CAP_WRITEBACK_CACHE, DisabledCapabilities: fuse.CAP_PASSTHROUGH,
	}
	connection := o.Connection
	if root && (o.Restore || t.tablespace != pg.DefaultTablespace) {
		var err error
		if connection, err = connectOwned(point, o.Owner); err != nil {
			return nil, err
		}
	}
	if connection != 0 {
		point, options.DirectMount = fmt.Sprint("/dev/fd/", connection), false
	}
	return fuse.NewServer(t, point, options)
}

// userMayAllowOther reports whether fusermount3 accepts the option allow_other.
func userMayAllowOther() bool {
	conf, _ := os.ReadFile("/etc/fuse.conf")
	return regexp.MustCompile(`(?m)^\s*user_allow_other\s*(#|$)`).Match(conf)
}

// connectOwned is connect for a directory of an account, which could replace it by a link to one of the system's.
func connectOwned(point string, uid int) (int, error) {
	dir, err := unix.Open(point, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(dir)
	var st unix.Stat_t
	if err := unix.Fstat(dir, &st); err != nil {
		return 0, err
	}
	if int(st.Uid) != uid {
		return 0, fmt.Errorf("it belongs to user %d, not to user %d", st.Uid, uid)
	}
	return connect(fmt.Sprint("/proc/self/fd/", dir))
}

// connect mounts a file system without serving it, and returns the kernel's connection. It requires root.
func connect(point string) (int, error) {
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0) // os.Open would make it non-blocking
	if err != nil {
		return 0, fmt.Errorf("FUSE is not available: %w", err)
	}
	options := fmt.Sprintf("fd=%d,rootmode=%o,user_id=0,group_id=0,max_read=%d,default_permissions,allow_other", fd, unix.S_IFDIR, requestBytes)
	if err := unix.Mount("everpage", point, "fuse.everpage", unix.MS_NOSUID|unix.MS_NODEV, options); err != nil {
		return 0, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}

// mountRequirements explains a failed mount, of which the FUSE library reports only the exit status of fusermount3.
func mountRequirements() string {
	privilege := "CAP_SYS_ADMIN"
	if os.Geteuid() != 0 {
		privilege = "a setuid fusermount3 that may gain CAP_SYS_ADMIN (no NoNewPrivileges)"
	}
	return "mounting requires /dev/fuse, " + privilege + ", and AppArmor and seccomp profiles that allow it " +
		"(start a container with --device /dev/fuse --cap-add SYS_ADMIN)"
}

// Wait blocks until the overlay is unmounted and all writes to it are durable.
func (f *FS) Wait() error {
	<-f.mounted.Done()
	f.starting.Lock()
	defer f.starting.Unlock()
	f.served.Wait()
	f.closing.Do(func() { f.err = f.dir.Close() })
	return f.err
}

// Dir returns the overlay, for use by the functions of Go.
func (f *FS) Dir() *overlay.Dir { return f.dir }

// Go runs background work, whose context ends when the overlay is unmounted. The overlay stays open until the work
// has returned. It does nothing after the unmount.
func (f *FS) Go(work func(context.Context)) {
	f.starting.Lock()
	defer f.starting.Unlock()
	if f.mounted.Err() == nil {
		f.served.Go(func() { work(f.mounted) })
	}
}

// Hydrate makes all pages local while the server keeps running. The overlay is then an ordinary data directory.
func (f *FS) Hydrate(ctx context.Context, progress func(done, total int64)) error {
	return f.dir.Hydrate(ctx, progress)
}

// Abort removes the stale mount of a dead process, so that blocked operations fail and the directory can be mounted
// again. It accesses no file in the mount, and does nothing if there is none.
func Abort(mountpoint string) error {
	point, err := filepath.Abs(mountpoint)
	if err != nil {
		return err
	}
	for {
		device, err := deviceOf(point)
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil || device == "" {
			return err
		}
		// The kernel aborts the connection first. An ordinary user asks it to by a file.
		_, minor, _ := strings.Cut(device, ":")
		_ = os.WriteFile("/sys/fs/fuse/connections/"+minor+"/abort", []byte("1"), 0)
		if err := unmount(point, unix.MNT_DETACH|unix.MNT_FORCE); err != nil {
			return fmt.Errorf("could not unmount %s: %w", point, err)
		}
	}
}

// unmount takes a mount out of the tree of files. With MNT_DETACH it may be busy, and open files stay usable.
func unmount(point string, flags int) error {
	err := unix.Unmount(point, unix.UMOUNT_NOFOLLOW|flags)
	if !errors.Is(err, unix.EPERM) {
		return err
	}
	option := "-u"
	if flags&unix.MNT_DETACH != 0 {
		option = "-uz"
	}
	out, err := exec.Command("fusermount3", option, point).CombinedOutput()
	if err != nil {
		return fmt.Errorf("fusermount3: %w: %s", err, strings.TrimSpace(string(out)))
	}
	return nil
}

// mount is one that this thread sees.
type mount struct {
	point, device string // the device as MAJOR:MINOR; "" if it is none of ours
}

func mounts() ([]mount, error) { return mountsOf("thread-self") }

func mountsOf(process string) (all []mount, err error) {
	b, err := os.ReadFile("/proc/" + process + "/mountinfo")
	unescape := strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)
	for line := range strings.Lines(string(b)) {
		if f := strings.Fields(line); len(f) > 4 {
			m := mount{point: unescape.Replace(f[4])}
			if strings.Contains(line, " - fuse.everpage ") {
				m.device = f[2]
			}
			all = append(all, m)
		}
	}
	return all, err
}

// deviceOf is the number of the device that is mounted at a place; "" if it is none of ours.
func deviceOf(point string) (device string, err error) {
	dir, err := filepath.EvalSymlinks(filepath.Dir(point)) // the kernel knows a mount by this path
	if err != nil {
		return "", err
	}
	all, err := mounts()
	for _, m := range all {
		if m.point == filepath.Join(dir, filepath.Base(point)) {
			device = m.device
		}
	}
	return device, err
}

// IsMounted reports whether an overlay is mounted at a directory, even if its process is dead.
func IsMounted(point string) bool {
	device, _ := deviceOf(point)
	return device != ""
}

// WorksIn reports whether the working directory of a process is the overlay that is mounted at point. In a container, the
// overlay may have another path, and that path may be another directory.
func WorksIn(pid int, point string) bool {
	device, _ := deviceOf(point)
	workDir, _ := os.Readlink(fmt.Sprintf("/proc/%d/cwd", pid))
	seen, _ := mountsOf(fmt.Sprint(pid))
	return device != "" && slices.Contains(seen, mount{point: workDir, device: device})
}

// IsMountPoint reports whether any file system is mounted at an absolute path without symbolic links.
func IsMountPoint(dir string) (bool, error) {
	all, err := mounts()
	return slices.ContainsFunc(all, func(m mount) bool { return m.point == dir }), err
}

// readAhead lets the kernel read ahead of sequential scans by several requests.
func readAhead(point string) error {
	device, err := deviceOf(point)
	if err != nil {
		return err
	}
	return os.WriteFile("/sys/class/bdi/"+device+"/read_ahead_kb", fmt.Append(nil, readAheadKB), 0)
}

// closeOnExec keeps the connection to the kernel from programs that this process starts. One that had it would keep a dead mount alive, whose users hang then.
func closeOnExec() error {
	fds, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return err
	}
	for _, fd := range fds {
		if target, err := os.Readlink("/proc/self/fd/" + fd.Name()); err != nil || target != "/dev/fuse" {
			continue
		}
		var n int
		if _, err := fmt.Sscan(fd.Name(), &n); err != nil {
			return err
		}
		unix.CloseOnExec(n)
	}
	return nil
}
