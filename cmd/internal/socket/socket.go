//go:build linux

// Package socket connects to Unix sockets in directories that an untrusted server can write.
package socket

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"

	"golang.org/x/sys/unix"
)

// Dial connects to the socket at path. It does not follow a symbolic link in the socket's place, which could lead to
// another server. The directories of the path must be out of the server's reach.
func Dial(ctx context.Context, path string) (net.Conn, error) {
	f, err := os.OpenFile(path, unix.O_PATH|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if info.Mode().Type() != fs.ModeSocket {
		return nil, fmt.Errorf("%s is not a socket: a process of the clone has replaced it", path)
	}
	var d net.Dialer
	conn, err := d.DialContext(ctx, "unix", fmt.Sprint("/proc/self/fd/", f.Fd())) // the path may lead elsewhere by now
	if failed, ok := errors.AsType[*net.OpError](err); ok {
		failed.Addr = &net.UnixAddr{Net: "unix", Name: path}
	}
	return conn, err
}
