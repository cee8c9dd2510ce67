package pageapi

import (
	"time"

	"golang.org/x/sys/unix"
)

// setUserTimeout makes the kernel close a TCP connection whose data stays unacknowledged for d.
func setUserTimeout(fd uintptr, d time.Duration) error {
	return unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(d.Milliseconds()))
}
