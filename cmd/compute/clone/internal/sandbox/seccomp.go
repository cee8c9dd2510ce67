//go:build linux

package sandbox

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file suspends and resumes system calls (seccomp_unotify(2)), which needs no privileges. It is no security
// boundary: a call that evades the filter just finds no file.

// pathCall is a system call that opens or examines a path.
type pathCall struct {
	path  int  // which argument it is
	opens bool // the next argument has the flags of open(2)
}

// architecture has those calls by number. Package unix names only the numbers of the architecture that is compiled.
var architecture = map[string]struct {
	id    uint32
	calls map[uint32]pathCall
}{
	"amd64": {unix.AUDIT_ARCH_X86_64, map[uint32]pathCall{
		2:   {path: 0, opens: true}, // open
		4:   {path: 0},              // stat
		6:   {path: 0},              // lstat
		21:  {path: 0},              // access
		257: {path: 1, opens: true}, // openat
		262: {path: 1},              // newfstatat
		269: {path: 1},              // faccessat
		332: {path: 1},              // statx
		439: {path: 1},              // faccessat2
	}},
	"arm64": {unix.AUDIT_ARCH_AARCH64, map[uint32]pathCall{
		48:  {path: 1},              // faccessat
		56:  {path: 1, opens: true}, // openat
		79:  {path: 1},              // newfstatat
		291: {path: 1},              // statx
		439: {path: 1},              // faccessat2
	}},
}[runtime.GOARCH]

// Instructions of a filter.
const (
	load    = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
	compare = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K // skips Jt instructions if equal, and Jf if not
	result  = unix.BPF_RET | unix.BPF_K

	numberOffset, architectureOffset = 0, 4 // in struct seccomp_data
)

// pathFilter returns a program that suspends the architecture's calls and allows all others.
func pathFilter() []unix.SockFilter {
	allow := unix.SockFilter{Code: result, K: unix.SECCOMP_RET_ALLOW}
	suspend := unix.SockFilter{Code: result, K: unix.SECCOMP_RET_USER_NOTIF}
	program := []unix.SockFilter{
		{Code: load, K: architectureOffset},
		{Code: compare, K: architecture.id, Jt: 1},
		allow,
		{Code: load, K: numberOffset},
	}
	for number := range architecture.calls {
		program = append(program, unix.SockFilter{Code: compare, K: number, Jf: 1}, suspend)
	}
	return append(program, allow)
}

// callListener is the descriptor that reports suspended calls.
type callListener uintptr

// installFilter applies a program to the calling thread and the processes that it starts.
func installFilter(filter []unix.SockFilter) (callListener, error) {
	if architecture.calls == nil {
		return 0, fmt.Errorf("system calls cannot be watched on %s", runtime.GOARCH)
	}
	// Linux before 5.5 could suspend a call, but not resume it. The second flag has no effect here, except that kernels
	// before 5.7 reject it.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_TSYNC_ESRCH
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return 0, os.NewSyscallError("seccomp", errno)
	}
	return callListener(fd), nil
}

// call is a suspended system call (struct seccomp_notif).
type call struct {
	id     uint64
	pid    uint32
	_      uint32 // flags
	number uint32
	_      uint32 // architecture
	_      uint64 // instruction pointer
	args   [6]uint64
}

// errWithdrawn means that a call no longer waits. Its process has died, or has got a signal and will repeat the call.
const errWithdrawn = unix.ENOENT

func (l callListener) ioctl(request uintptr, argument unsafe.Pointer) error {
	for {
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(l), request, uintptr(argument))
		if errno == 0 {
			return nil
		}
		if errno != unix.EINTR {
			return errno
		}
	}
}

// next waits for a call.
func (l callListener) next() (call, error) {
	for {
		var c call
		err := l.ioctl(unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&c))
		if !errors.Is(err, errWithdrawn) {
			return c, err
		}
	}
}

// resume has the kernel execute a call.
func (l callListener) resume(c call) error {
	response := struct { // seccomp_notif_resp
		id    uint64
		_     int64 // result
		_     int32 // error
		flags uint32
	}{id: c.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
	err := l.ioctl(unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&response))
	if errors.Is(err, errWithdrawn) {
		return nil
	}
	return err
}

// kill ends the process of a call, unless the call was withdrawn: the process ID may be another's by then.
func (l callListener) kill(c call) {
	err := l.ioctl(unix.SECCOMP_IOCTL_NOTIF_ID_VALID, unsafe.Pointer(&c.id))
	if !errors.Is(err, errWithdrawn) {
		_ = unix.Kill(int(c.pid), unix.SIGKILL) // it may just have ended
	}
}

// lists reports whether the call is that of opendir(3).
func (c call) lists() bool {
	kind := architecture.calls[c.number]
	return kind.opens && c.args[kind.path+1]&unix.O_DIRECTORY != 0
}

// path reads the call's path from the memory of its process. It is empty if the process is gone or the address is invalid.
func (c call) path() (string, error) {
	var buffer [unix.PathMax]byte
	local := []unix.Iovec{{Base: &buffer[0], Len: unix.PathMax}}
	// The next page may not be mapped. A read succeeds in part only if that page is requested separately.
	address := uintptr(c.args[architecture.calls[c.number].path])
	first := min(len(buffer), os.Getpagesize()-int(address%uintptr(os.Getpagesize())))
	remote := []unix.RemoteIovec{{Base: address, Len: first}, {Base: address + uintptr(first), Len: len(buffer) - first}}
	n, err := unix.ProcessVMReadv(int(c.pid), local, remote, 0)
	if errors.Is(err, unix.ESRCH) || errors.Is(err, unix.EFAULT) {
		return "", nil
	}
	if err != nil {
		return "", os.NewSyscallError("process_vm_readv", err)
	}
	path, _, _ := bytes.Cut(buffer[:n], []byte{0})
	return string(path), nil
}
