package console

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"regexp"
	"strconv"
	"strings"
)

// Site is where a console is served. A Site with only a Listener is a temporary console: it answers to the address of
// that listener, and has one link. Listen makes the site of a permanent console, which gives out links on request.
type Site struct {
	Listener net.Listener

	origins     []origin       // by which browsers may reach the console; links use the first
	linkSockets []net.Listener // on which local accounts ask for links
	linkCommand string         // that asks them
}

// origin is the beginning of the page's address, spelled as a browser sends it.
type origin struct {
	scheme string
	host   string // the Host header, which lacks the scheme's default port
}

func (o origin) String() string { return o.scheme + "://" + o.host }

var (
	defaultPorts = map[string]string{"http": "80", "https": "443"}
	hostName     = regexp.MustCompile(`^[a-z0-9_][a-z0-9_.-]*$`)
)

// ErrHost marks an invalid name for the console.
var ErrHost = errors.New("use the address that browsers open: HOST, HOST:PORT or, behind a proxy, https://HOST")

// Listen opens a permanent console at host:port, with TLS unless secure is nil. Browsers may use the names in hosts,
// and the address itself.
func Listen(address string, hosts []string, secure *tls.Config) (Site, error) {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return Site{}, err
	}
	l, err := net.Listen("tcp", address)
	if err != nil {
		return Site{}, err
	}
	site := Site{Listener: l}
	scheme := "http"
	if secure != nil {
		site.Listener = tls.NewListener(l, secure)
		scheme = "https"
	}
	bound := l.Addr().(*net.TCPAddr)
	port := strconv.Itoa(bound.Port)
	names := append([]string{}, hosts...)
	switch {
	case bound.IP.IsUnspecified(): // as in a container, whose port is published or forwarded to a loopback address
		names = append(names, "127.0.0.1", "localhost")
	case bound.IP.IsLoopback():
		names = append(names, host, "localhost")
	default:
		names = append(names, host)
	}
	for _, name := range names {
		o, err := parseOrigin(name, scheme, port)
		if err != nil {
			return Site{}, errors.Join(fmt.Errorf("invalid host %q: %w", name, err), site.Close())
		}
		site.origins = append(site.origins, o)
	}
	if err := site.openLinkSockets(net.JoinHostPort(host, port)); err != nil {
		return Site{}, errors.Join(err, site.Close())
	}
	return site, nil
}

// parseOrigin reads HOST or HOST:PORT, which the listener's scheme and port complete, or a URL, which stands alone.
func parseOrigin(text, scheme, port string) (origin, error) {
	text = strings.ToLower(strings.TrimSpace(text))
	if net.ParseIP(text) != nil {
		text = net.JoinHostPort(text, port) // an IPv6 address needs brackets
	}
	if given, rest, isURL := strings.Cut(text, "://"); isURL {
		scheme = given
		port = defaultPorts[scheme]
		text = strings.TrimSuffix(rest, "/")
	}
	u, err := url.Parse("//" + text)
	if err != nil || u.Host != text || defaultPorts[scheme] == "" {
		return origin{}, ErrHost
	}
	number, err := strconv.ParseUint(cmp.Or(u.Port(), port), 10, 16)
	if err != nil || number == 0 {
		return origin{}, ErrHost
	}
	name := u.Hostname()
	if ip, err := netip.ParseAddr(name); err == nil {
		name = ip.String()
	} else if !hostName.MatchString(name) {
		return origin{}, ErrHost
	}
	host := net.JoinHostPort(name, strconv.FormatUint(number, 10))
	return origin{scheme: scheme, host: strings.TrimSuffix(host, ":"+defaultPorts[scheme])}, nil
}

func (s Site) permanent() bool { return s.linkCommand != "" }

// originOf finds the origin with a Host header.
func (s Site) originOf(host string) (origin, bool) {
	for _, o := range s.origins {
		if o.host == host {
			return o, true
		}
	}
	return origin{}, false
}

// Hostname is the name or address in the links of a permanent console.
func (s Site) Hostname() string {
	return (&url.URL{Host: s.origins[0].host}).Hostname()
}

// LinkCommand is the command that prints a new link.
func (s Site) LinkCommand() string { return cmp.Or(s.linkCommand, "everpage console") }

// Close stops listening. It may be called after Serve, which closes the site itself.
func (s Site) Close() error {
	var errs []error
	for _, l := range append([]net.Listener{s.Listener}, s.linkSockets...) {
		if err := l.Close(); !errors.Is(err, net.ErrClosed) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
