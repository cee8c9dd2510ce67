//go:build !race

package link

import (
	"io"
	"net"
	"os"
	"syscall"
	"unsafe"
)

// This file reads and writes a socket with direct system calls, which are those that the Go scheduler is not told of.
//
// The first ordinary system call of an idle process wakes the runtime's monitor thread, in case the call blocks. That
// thread then polls every 20 µs until the process is idle again. A call on a nonblocking socket needs no monitor.

// directConn is a socket that uses direct system calls. Waiting, deadlines and closing remain those of package net.
// Only one goroutine at a time may read.
type directConn struct {
	net.Conn
	raw syscall.RawConn
	// backlog is set if the last read did not have to wait. A goroutine that never waits needs the monitor, which
	// preempts it and polls the other connections, so the next read is an ordinary one.
	backlog bool
}

// direct returns c with direct system calls, or c itself if it is not a socket.
func direct(c net.Conn) net.Conn {
	var socket syscall.Conn
	switch c := c.(type) {
	case *net.TCPConn:
		socket = c
	case *net.UnixConn:
		socket = c
	default:
		return c
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return c
	}
	return &directConn{Conn: c, raw: raw}
}

// Read implements net.Conn.
func (c *directConn) Read(p []byte) (int, error) {
	if c.backlog || len(p) == 0 {
		c.backlog = false
		return c.Conn.Read(p)
	}
	var n, tries int
	var errno syscall.Errno
	err := c.raw.Read(func(fd uintptr) bool {
		tries++
		n, errno = transfer(syscall.SYS_READ, fd, p)
		return errno != syscall.EAGAIN
	})
	c.backlog = tries == 1
	switch {
	case err != nil:
		return 0, err
	case errno != 0:
		return 0, os.NewSyscallError("read", errno)
	case n == 0:
		return 0, io.EOF
	}
	return n, nil
}

// maxDirectWrite is the length of the longest direct write. Longer ones take long enough to hold up other goroutines.
const maxDirectWrite = 16 << 10

// Write implements net.Conn.
func (c *directConn) Write(p []byte) (int, error) {
	if len(p) > maxDirectWrite {
		return c.Conn.Write(p)
	}
	var sent int
	var errno syscall.Errno
	err := c.raw.Write(func(fd uintptr) bool {
		for sent < len(p) {
			var n int
			n, errno = transfer(syscall.SYS_WRITE, fd, p[sent:])
			if errno != 0 {
				return errno != syscall.EAGAIN
			}
			sent += n
		}
		return true
	})
	if err == nil && errno != 0 {
		err = os.NewSyscallError("write", errno)
	}
	return sent, err
}

// transfer makes a direct call of read or write. p must not be empty.
func transfer(call, fd uintptr, p []byte) (int, syscall.Errno) {
	for {
		n, _, errno := syscall.RawSyscall(call, fd, uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)))
		if errno != syscall.EINTR {
			return int(n), errno
		}
	}
}
