package link

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"time"
)

// RelaySocket is where a process in a user namespace may find a relay to this machine's nodes. It cannot tell whether
// a node's account is trusted, because all accounts but its own look alike there. The relay runs outside of the
// namespace, as the same account, and does that for it.
const RelaySocket = "/run/everpage-relay/node"

const relayWait = 10 * time.Second

// dialRelay connects to a node through the relay; nil if there is no relay, or it does not trust the node.
func dialRelay(network Network, path, address string) net.Conn {
	conn, err := dialUnix(network, path)
	if err != nil {
		return nil
	}
	if uid, err := account(conn); err == nil && trusted(uid) {
		_ = conn.SetDeadline(time.Now().Add(relayWait))
		_, _ = fmt.Fprintln(conn, address) // if this fails, so does the read
		if _, err := conn.Read(make([]byte, 1)); err == nil && conn.SetDeadline(time.Time{}) == nil {
			return conn
		}
	}
	conn.Close()
	return nil
}

// DialForRelay connects to the node that a client of RelaySocket asks for. The caller copies between the two.
func DialForRelay(client net.Conn) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), relayWait)
	defer cancel()
	const longest = 512
	address, err := bufio.NewReader(io.LimitReader(client, longest)).ReadString('\n') // the client sends no more yet
	if err != nil {
		return nil, err
	}
	node, err := DialLocal(ctx, strings.TrimSuffix(address, "\n"))
	if err != nil {
		return nil, err
	}
	if _, err := client.Write([]byte{1}); err != nil {
		node.Close()
		return nil, err
	}
	return node, nil
}
