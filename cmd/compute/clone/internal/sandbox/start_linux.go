package sandbox

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

// Start sets up a sandbox of namespaces, whose output goes to log. It fails with an UnavailableError if they cannot be
// created.
func Start(ctx context.Context, s Spec, log *os.File) (*Process, error) {
	attr := &syscall.SysProcAttr{Setsid: true, Cloneflags: unix.CLONE_NEWNS | unix.CLONE_NEWPID | unix.CLONE_NEWIPC}
	if !s.Network {
		attr.Cloneflags |= unix.CLONE_NEWNET
	}
	if uid, gid := os.Geteuid(), os.Getegid(); uid != 0 {
		attr.Cloneflags |= unix.CLONE_NEWUSER
		attr.UidMappings = []syscall.SysProcIDMap{{ContainerID: uid, HostID: uid, Size: 1}}
		attr.GidMappings = []syscall.SysProcIDMap{{ContainerID: gid, HostID: gid, Size: 1}}
		attr.AmbientCaps = []uintptr{unix.CAP_SYS_ADMIN, unix.CAP_NET_ADMIN, unix.CAP_DAC_OVERRIDE}
	}
	p, err := start(ctx, request{Spec: s, Namespaces: true}, attr, log)
	if err == nil {
		p.NotIsolated = s.beyondNamespaces(landlockABI())
	}
	return p, err
}

// StartWithoutNamespaces is Start for a machine that has none to give.
func StartWithoutNamespaces(ctx context.Context, s Spec, log *os.File) (*Process, error) {
	p, err := start(ctx, request{Spec: s}, &syscall.SysProcAttr{Setsid: true}, log)
	if err == nil {
		p.NotIsolated = beyondLandlock(landlockABI(), s.Network)
	}
	return p, err
}

func start(ctx context.Context, r request, attr *syscall.SysProcAttr, log *os.File) (*Process, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	ours, theirs := os.NewFile(uintptr(pair[0]), "sandbox"), os.NewFile(uintptr(pair[1]), "sandbox")
	// The file of this program may have been replaced by another release, which need not understand the request.
	cmd := &exec.Cmd{
		Path: "/proc/self/exe", Args: slices.Concat(command, r.Args), Env: []string{"GOMAXPROCS=1"}, Dir: "/",
		Stdout: log, Stderr: log, ExtraFiles: []*os.File{theirs}, SysProcAttr: attr,
	}
	err = cmd.Start()
	theirs.Close()
	if err != nil {
		ours.Close()
		if errno, ok := errors.AsType[syscall.Errno](err); ok && r.Namespaces && refused(errno) {
			return nil, &UnavailableError{"cannot create namespaces: " + explain(errno)}
		}
		return nil, err
	}
	p := &Process{Cmd: cmd, control: ours}
	r.PID = cmd.Process.Pid
	if err := p.setUp(ctx, r); err != nil {
		p.Cancel()
		return nil, err
	}
	return p, nil
}

// refused tells whether an error means that the kernel's configuration or a security policy forbids namespaces.
func refused(err error) bool {
	return slices.ContainsFunc([]error{unix.EPERM, unix.EACCES, unix.EINVAL, unix.ENOSPC, unix.EUSERS, unix.ENOSYS}, func(e error) bool { return errors.Is(err, e) })
}

func explain(errno syscall.Errno) string {
	if errno == unix.ENOSPC {
		return "a limit in /proc/sys/user is reached"
	}
	return errno.Error()
}
