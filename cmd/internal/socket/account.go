//go:build linux

package socket

import (
	"context"
	"net"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// DialerAs connects to Unix sockets as the account with this ID, which peer authentication then sees. Only root can be another
// account than its own.
type DialerAs int

// DialContext implements stream.Network.
func (uid DialerAs) DialContext(ctx context.Context, _, path string) (conn net.Conn, err error) {
	if os.Geteuid() != 0 {
		return new(net.Dialer).DialContext(ctx, "unix", path)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // for good, so the thread ends with this goroutine
		const unchanged = ^uintptr(0)
		if _, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, unchanged, uintptr(uid), unchanged); errno != 0 { // of this thread only
			err = os.NewSyscallError("setresuid", errno)
			return
		}
		conn, err = new(net.Dialer).DialContext(ctx, "unix", path)
	}()
	<-done
	return conn, err
}
