// Package sandbox runs a server so that it sees only a list of paths and its own processes.
//
// The program starts itself again as a helper (see Main). With namespaces the helper builds a new root, becomes the
// init process of a PID namespace and starts the server. Without them it restricts itself with Landlock, as far as the
// kernel allows, and is replaced by the server.
package sandbox

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Spec describes a server and what it may see. Paths are absolute. Those that do not exist are ignored.
type Spec struct {
	Args     []string // the program's path comes first
	Env      []string
	UID, GID int // of the server, if root starts it

	Read  []string
	Write []string
	Hide  []string // below paths of Read and Write; needs namespaces
	// Sockets is the directory of Write in which clients find the server. It cannot create symbolic links there, which
	// would lead them to other servers.
	Sockets string
	// Rename shows a path of Read or Write under another name. It needs namespaces.
	Rename map[string]string
	// Links are symbolic links to create, with their targets. They need namespaces.
	Links map[string]string

	Network  bool // the machine's network, instead of only a loopback interface of its own
	Abstract bool // with Network: abstract Unix sockets of other processes
}

// UnavailableError says why this machine or account cannot create the namespaces.
type UnavailableError struct{ Why string }

func (e *UnavailableError) Error() string { return e.Why }

// Process is a sandbox that is set up. The server starts at Release. If the caller dies before that, the process ends.
type Process struct {
	// Cmd ends with the server's exit status, and the server ends with it. Signals to it reach the server.
	Cmd *exec.Cmd
	// NotIsolated lists what the server can still reach, other than what the Spec allows.
	NotIsolated []string

	control *os.File
}

// request is what the helper reads from its control socket. It answers with a report, and then waits for one byte.
type request struct {
	Spec
	Namespaces bool
	PID        int // of the helper, as seen from outside
}

type report struct {
	Error       string
	Unavailable bool
}

// command is how the helper's command line begins.
var command = []string{"everpage", "clone", "sandbox"}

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

// StartWithoutNamespaces is Start for a machine that has none to give. The server keeps the network.
func StartWithoutNamespaces(ctx context.Context, s Spec, log *os.File) (*Process, error) {
	p, err := start(ctx, request{Spec: s}, &syscall.SysProcAttr{Setsid: true}, log)
	if err == nil {
		p.NotIsolated = NotIsolatedWithoutNamespaces()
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

func (p *Process) setUp(ctx context.Context, r request) error {
	defer context.AfterFunc(ctx, func() { _ = p.control.SetDeadline(time.Now()) })()
	b, err := json.Marshal(r) // without a newline, which would be taken for the release
	if err == nil {
		_, err = p.control.Write(b)
	}
	var answer report
	if err == nil {
		err = json.NewDecoder(p.control).Decode(&answer)
	}
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil:
		return fmt.Errorf("the sandbox exited during setup: %w", err)
	case answer.Unavailable:
		return &UnavailableError{answer.Error}
	case answer.Error != "":
		return fmt.Errorf("cannot set up the sandbox: %s", answer.Error)
	}
	return nil
}

// Release starts the server. The caller waits for Cmd.
func (p *Process) Release() error {
	_, err := p.control.Write([]byte{1})
	return errors.Join(err, p.control.Close())
}

// Cancel ends a sandbox that was not released.
func (p *Process) Cancel() {
	p.control.Close()
	_ = p.Cmd.Process.Kill()
	go func() { _ = p.Cmd.Wait() }() // it may be waiting for a file system that does not answer
}
