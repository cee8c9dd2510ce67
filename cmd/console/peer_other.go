//go:build !linux

package console

import "net"

func peerAccount(*net.UnixConn) (int, error) { return 0, errNeedsLinux }
