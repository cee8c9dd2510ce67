//go:build linux

package sandbox

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file keeps a server without a network namespace from connecting to anything. Unlike seccomp.go, its filter is a
// security boundary.

// CanConfine returns why a server without namespaces could still harm others on this machine, or nil. It must be unable
// to connect, and to write the caller's files.
func CanConfine() error {
	if architecture.calls == nil {
		return fmt.Errorf("system calls cannot be filtered on %s", runtime.GOARCH)
	}
	if _, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, 0); errno != unix.EFAULT { // there is no program
		return fmt.Errorf("seccomp is not available: %w", errno)
	}
	if os.Geteuid() != 0 && landlockABI() < filesSince { // root starts the server under another account
		return errors.New("the kernel lacks Landlock of Linux 6.2")
	}
	return nil
}

// offlineFilter returns a program that refuses connect, and all sockets but those of Unix streams: a datagram is sent
// without a connection. It also refuses io_uring and other ABIs, whose operations it could not examine.
func offlineFilter() []unix.SockFilter {
	const (
		domainOffset, typeOffset = 16, 24 // the low halves of the first two arguments
		typeMask                 = 0xf    // without SOCK_CLOEXEC and SOCK_NONBLOCK
		firstX32Call             = 0x40000000
	)
	allow := unix.SockFilter{Code: result, K: unix.SECCOMP_RET_ALLOW}
	refuse := func(errno unix.Errno) unix.SockFilter {
		return unix.SockFilter{Code: result, K: unix.SECCOMP_RET_ERRNO | uint32(errno)}
	}
	return []unix.SockFilter{
		{Code: load, K: architectureOffset},
		{Code: compare, K: architecture.id, Jt: 1},
		refuse(unix.ENOSYS),

		{Code: load, K: numberOffset},
		{Code: unix.BPF_JMP | unix.BPF_JGE | unix.BPF_K, K: firstX32Call, Jf: 1},
		refuse(unix.ENOSYS),
		{Code: compare, K: unix.SYS_IO_URING_SETUP, Jf: 1},
		refuse(unix.ENOSYS),
		{Code: compare, K: unix.SYS_CONNECT, Jf: 1},
		refuse(unix.ENETUNREACH),
		{Code: compare, K: unix.SYS_SOCKET, Jt: 2},
		{Code: compare, K: unix.SYS_SOCKETPAIR, Jt: 1},
		allow,

		{Code: load, K: domainOffset},
		{Code: compare, K: unix.AF_UNIX, Jt: 1},
		refuse(unix.EAFNOSUPPORT),
		{Code: load, K: typeOffset},
		{Code: unix.BPF_ALU | unix.BPF_AND | unix.BPF_K, K: typeMask},
		{Code: compare, K: unix.SOCK_STREAM, Jt: 1},
		refuse(unix.EPROTONOSUPPORT),
		allow,
	}
}

// goOffline applies offlineFilter to the calling thread and the processes that it starts.
func goOffline() error {
	filter := offlineFilter()
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if _, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program))); errno != 0 {
		return os.NewSyscallError("seccomp", errno)
	}
	return nil
}
