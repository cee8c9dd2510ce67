package clone

import (
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strconv"

	"everpage/cluster/link"
	"everpage/cmd/compute/clone/internal/sandbox"
)

// A standby reaches a primary's Unix socket through the supervisor. Showing it the socket's directory would show it
// everything else in there, and a mount of the socket itself would go stale when the primary restarts.

func (c *Clone) relayDir(h Home) string { return filepath.Join(h.dir(c.Name), "relay") }

// addRelays shows a standby the sockets of openRelays.
func (c *Clone) addRelays(h Home, s *sandbox.Spec) {
	inside := filepath.Dir(link.RelaySocket)
	s.Read = append(s.Read, c.relayDir(h))
	s.Rename[c.relayDir(h)] = inside
	s.Links = map[string]string{}
	for i, socket := range c.Allowed.Sockets {
		s.Links[socket] = filepath.Join(inside, strconv.Itoa(i))
	}
}

// openRelays lets a standby reach its primary's sockets and, if it is an ordinary user's, this machine's nodes.
func (c *Clone) openRelays(h Home) (gates []*gate, err error) {
	dir := c.relayDir(h)
	if err := makePassable(dir); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	dials := map[string]dialFunc{}
	for i, socket := range c.Allowed.Sockets {
		dials[strconv.Itoa(i)] = func(net.Conn) (net.Conn, error) { return dialAs(c.Account, socket) }
	}
	if os.Geteuid() != 0 {
		dials[filepath.Base(link.RelaySocket)] = link.DialForRelay
	}
	for name, dial := range dials {
		path := filepath.Join(dir, name)
		_ = os.Remove(path) // of an earlier supervisor
		l, err := net.Listen("unix", path)
		if err != nil {
			return gates, err
		}
		if err := errors.Join(os.Chmod(path, 0o600), os.Chown(path, c.Account.UID, -1)); err != nil {
			return gates, errors.Join(err, l.Close())
		}
		gates = append(gates, openGate(l, dial))
	}
	return gates, nil
}
