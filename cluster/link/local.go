// Package link dials and accepts a cluster's connections: mutual TLS between machines, and a Unix socket with
// kernel-verified peer credentials for local accounts.
package link

import (
	"context"
	"errors"
	"net"
	"os"
	"os/user"
	"strconv"
)

// The socket of a node is in Linux's abstract namespace. It needs no directory, leaves nothing behind, and can't be reached from the networks that clones have.
func socketOf(address string) string { return "@everpage/" + address }

// ListenLocal listens on the Unix socket of each address. It returns the listeners that it could open, and the joined
// errors of the others, such as sockets already in use.
func ListenLocal(network Network, addresses ...string) (list []net.Listener, err error) {
	for _, a := range addresses {
		l, lerr := OrSystem(network).Listen("unix", socketOf(a))
		if lerr == nil {
			list = append(list, l)
		}
		err = errors.Join(err, lerr)
	}
	return list, err
}

func accountName(uid uint32) string {
	id := strconv.FormatUint(uint64(uid), 10)
	if u, err := user.LookupId(id); err == nil {
		return u.Username
	}
	return "uid " + id
}

// ServiceAccount is the account that packages run nodes as.
const ServiceAccount = "everpage"

// trusted tells whether a node of that account may be believed: any other one could listen in the place of a node that is down.
func trusted(uid uint32) bool {
	return uid == 0 || uid == uint32(os.Geteuid()) || accountName(uid) == ServiceAccount
}

// dialLocal connects to a node on this machine; nil if there is none that can be trusted. An impostor's name is told, for the error if nothing else helps.
func dialLocal(ctx context.Context, network Network, address string) (c net.Conn, impostor string) {
	conn, uid, err := dialSocket(ctx, network, address)
	if err != nil {
		return nil, ""
	}
	if trusted(uid) {
		return conn, ""
	}
	_ = conn.Close() // nothing was sent
	if c := dialRelay(network, RelaySocket, address); c != nil {
		return c, ""
	}
	return nil, accountName(uid)
}

// RunsAs reports whether the node at an address runs on this machine as an account.
func RunsAs(ctx context.Context, address string, uid int) bool {
	conn, owner, err := dialSocket(ctx, system{}, address)
	if err != nil {
		return false
	}
	_ = conn.Close() // nothing was sent
	return int(owner) == uid
}

// dialSocket connects to the local socket of an address, and tells which account listens there.
func dialSocket(ctx context.Context, network Network, address string) (net.Conn, uint32, error) {
	conn, err := dialAbstract(network, address)
	if host, port, serr := net.SplitHostPort(address); err != nil && serr == nil && net.ParseIP(host) == nil {
		ips, _ := net.DefaultResolver.LookupHost(ctx, host) // connecting to it says what is wrong
		for _, ip := range ips {
			if conn, err = dialAbstract(network, net.JoinHostPort(ip, port)); err == nil {
				break
			}
		}
	}
	if err != nil {
		return nil, 0, err
	}
	uid, err := account(conn)
	if err != nil {
		return nil, 0, errors.Join(err, conn.Close())
	}
	return conn, uid, nil
}

// dialUnix connects to a Unix socket. It never blocks. It refuses a connection that cannot prove its peer's account.
func dialUnix(network Network, path string) (*net.UnixConn, error) {
	conn, err := network.DialContext(context.Background(), "unix", path)
	if err != nil {
		return nil, err
	}
	socket, ok := conn.(*net.UnixConn)
	if !ok {
		return nil, errors.Join(errors.ErrUnsupported, conn.Close())
	}
	return socket, nil
}
