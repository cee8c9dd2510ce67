package backupimport

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/url"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/compute/endpoint/sqlproxy"
	"everpage/wal/retry"
)

// relay connects nodes to the temporary standby. They may be unable to reach its socket, and no role or password can be
// created on a standby.
type relay struct {
	host     string
	address  *net.TCPAddr
	password string
	ssl      string                        // connection parameters
	standby  atomic.Pointer[pgconn.Config] // nil until it runs
	reached  atomic.Bool                   // a client has authenticated
}

// startRelay listens on HOST or HOST:PORT until ctx ends. Without an address, nodes connect to loopback without TLS.
func startRelay(ctx context.Context, address string) (*relay, error) {
	ssl := "sslmode=require&channel_binding=require"
	if address == "" {
		address, ssl = "127.0.0.1", "sslmode=disable&channel_binding=disable"
	}
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		host, address = address, net.JoinHostPort(address, "0")
	}
	if host == "" || net.ParseIP(host).IsUnspecified() {
		return nil, errors.New("--listen requires an address at which the nodes can reach this machine, not a wildcard")
	}
	l, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("--listen: %w", err)
	}
	context.AfterFunc(ctx, func() { l.Close() })
	r := &relay{host: host, address: l.Addr().(*net.TCPAddr), password: rand.Text(), ssl: ssl}
	gateway := sqlproxy.Gateway{Password: r.password, Dial: r.dial}
	go func() {
		for {
			if conn, err := l.Accept(); err == nil {
				go gateway.Serve(ctx, conn) // the nodes report their failed connections
			} else if retry.Sleep(ctx, time.Second) != nil {
				return
			}
		}
	}()
	return r, nil
}

func (r *relay) dial(ctx context.Context) (net.Conn, error) {
	r.reached.Store(true)
	c := r.standby.Load()
	if c == nil {
		return nil, errors.New("the temporary standby is starting up")
	}
	network, address := pgconn.NetworkAddress(c.Host, c.Port)
	return new(net.Dialer).DialContext(ctx, network, address)
}

// conninfo requires SCRAM, which also authenticates the relay: after a crash, anybody may listen on its port.
func (r *relay) conninfo(user, database string) string {
	u := url.URL{
		Scheme: "postgresql", User: url.UserPassword(user, r.password), Path: "/" + database,
		Host: net.JoinHostPort(r.host, strconv.Itoa(r.address.Port)), RawQuery: r.ssl,
	}
	return u.String() + "&require_auth=scram-sha-256&target_session_attrs=any"
}
