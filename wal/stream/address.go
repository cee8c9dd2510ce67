package stream

import (
	"cmp"
	"context"
	"net"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// Address returns the host and port, among those of the connection string, that the connection was made to.
func (c *Conn) Address() string { return c.address }

// AtAddress restricts a connection string to a Conn.Address. strict keeps target_session_attrs, which chooses among
// the servers of one DNS name; lenient also accepts a standby.
func AtAddress(conninfo, address string) (strict, lenient string, _ error) {
	s, err := parseSettings(conninfo)
	if err != nil {
		return "", "", malformedConninfo(err)
	}
	s["host"], s["port"], err = net.SplitHostPort(address)
	return s.conninfo(), s.with("target_session_attrs", "any"), err
}

// traceAddress returns a function that maps the peer of a connection made with cfg back to one of cfg's hosts. The
// driver does not report which one it chose.
func traceAddress(cfg *pgconn.Config) func(peer net.Addr) string {
	lookup, hostOf := cfg.LookupFunc, map[string]string{}
	cfg.LookupFunc = func(ctx context.Context, host string) ([]string, error) {
		ips, err := lookup(ctx, host)
		for _, ip := range ips {
			hostOf[ip] = cmp.Or(hostOf[ip], host)
		}
		return ips, err
	}
	return func(peer net.Addr) string {
		if hosts(cfg) == 1 {
			return net.JoinHostPort(cfg.Host, strconv.Itoa(int(cfg.Port)))
		}
		if dir, port, ok := strings.Cut(peer.String(), "/.s.PGSQL."); ok {
			return net.JoinHostPort(dir, port)
		}
		ip, port, _ := net.SplitHostPort(peer.String()) // a TCP address has both
		return net.JoinHostPort(cmp.Or(hostOf[ip], ip), port)
	}
}
