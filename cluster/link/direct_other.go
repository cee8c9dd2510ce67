//go:build !linux || race

package link

import "net"

// direct returns c. Direct system calls are specific to Linux, and the race detector would not see that they order events.
func direct(c net.Conn) net.Conn { return c }
