package link

import (
	"errors"
	"net"

	"golang.org/x/sys/unix"
)

// dialAbstract connects to the local socket of an address. It never blocks.
func dialAbstract(network Network, address string) (*net.UnixConn, error) {
	return dialUnix(network, socketOf(address))
}

// account is who is at the other end of a Unix socket. For a client that is who listened.
func account(c *net.UnixConn) (uid uint32, err error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return 0, err
	}
	var cred *unix.Ucred
	if cerr := raw.Control(func(fd uintptr) { cred, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED) }); cerr != nil || err != nil {
		return 0, errors.Join(cerr, err)
	}
	return cred.Uid, nil
}
