package stream

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"regexp"
	"slices"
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

// Relocate returns a connection string that has an address in place of those that are replaced, and describes it as
// Conn.Where does. One that has the address already stays as it is.
func Relocate(conninfo, address string, isReplaced func(address string) bool) (relocated, where string, _ error) {
	cfg, err := parseConninfo(conninfo, Replication, "everpage")
	if err != nil {
		return "", "", err
	}
	if slices.Contains(addresses(cfg), address) {
		return conninfo, describe(cfg), nil
	}
	var names, ports []string
	for _, kept := range append([]string{address}, slices.DeleteFunc(addresses(cfg), isReplaced)...) {
		name, port, err := net.SplitHostPort(kept)
		if err != nil {
			return "", "", err
		}
		names = append(names, name)
		ports = append(ports, port)
	}
	s, err := parseSettings(conninfo)
	if err != nil {
		return "", "", malformedConninfo(err)
	}
	s["host"] = strings.Join(names, ",")
	s["port"] = strings.Join(ports, ",")
	delete(s, "hostaddr")
	cfg, err = parseConninfo(s.conninfo(), Replication, "everpage")
	if err != nil {
		return "", "", err
	}
	return s.conninfo(), describe(cfg), nil
}

var hostName = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.-]{0,252}$`)

// ParseAddress checks that a text is HOST:PORT of one reachable TCP server, and returns it in the form of Conn.Address.
func ParseAddress(text string) (string, error) {
	host, portText, err := net.SplitHostPort(text)
	if err != nil {
		return "", fmt.Errorf("%.300q is not HOST:PORT", text)
	}
	port, err := strconv.ParseUint(portText, 10, 16)
	if err != nil || port == 0 {
		return "", fmt.Errorf("%.40q is not a port", portText)
	}
	ip := net.ParseIP(host)
	if ip.IsUnspecified() || (ip == nil && !hostName.MatchString(host)) {
		return "", fmt.Errorf("%.300q is not the name or the IP address of a machine", host)
	}
	return net.JoinHostPort(host, strconv.FormatUint(port, 10)), nil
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
