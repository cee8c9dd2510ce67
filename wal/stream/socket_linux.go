package stream

import (
	"net"
	"syscall"
)

// setLowWater has the kernel report a TCP connection as readable only once so many bytes have arrived, its buffer runs
// short, or it ends. Otherwise each packet wakes Go's poller, even while no goroutine reads.
func setLowWater(c net.Conn, bytes int) {
	controlTCP(c, func(fd uintptr) {
		_ = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVLOWAT, bytes) // it only saves CPU time
	})
}

// readBelowLowWater reads what setLowWater has held back, without waiting.
func readBelowLowWater(c net.Conn, p []byte) (n int) {
	controlTCP(c, func(fd uintptr) {
		n, _ = syscall.Read(int(fd), p) // a broken connection fails the next read too
	})
	return max(n, 0)
}

// controlTCP calls fn if c is an open TCP connection of the operating system.
func controlTCP(c net.Conn, fn func(fd uintptr)) {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return
	}
	if raw, err := tcp.SyscallConn(); err == nil {
		_ = raw.Control(fn) // fails only if the connection is closed
	}
}
