//go:build !linux

package link

import (
	"errors"
	"net"
)

// Nodes run on Linux only, so there is never a local node here and every connection uses TCP.

func dialAbstract(Network, string) (*net.UnixConn, error) { return nil, errors.ErrUnsupported }

func account(*net.UnixConn) (uint32, error) { return 0, errors.ErrUnsupported }
