//go:build !linux

package clone

import (
	"context"
	"errors"
	"net"

	"everpage/pageapi/datadir"
	"everpage/wal/process"
)

// The package compiles on other systems so that the command line does. The commands that need clones refuse to run there.
var errRequiresLinux = errors.New("clones require Linux")

func dialIn(int, int) (net.Conn, error)              { return nil, errRequiresLinux }
func dialAs(Account, string) (net.Conn, error)       { return nil, errRequiresLinux }
func peerOf(*net.UnixConn) (*process.Process, error) { return nil, errRequiresLinux }
func (*Clone) warm(context.Context, Home)            {}

func (*Clone) prefetch(context.Context, datadir.BlockReader) (wait func()) { return func() {} }

const openPath = 0

func mayGainMountPrivilege() error { return errRequiresLinux }
