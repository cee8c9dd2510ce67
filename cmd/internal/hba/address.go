package hba

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// address is the address field of a line.
type address struct {
	kind    addressKind
	network net.IPNet
	host    string
}

type addressKind int

const (
	anyAddress addressKind = iota
	inNetwork
	sameHost
	sameNet
	byHostName
	unparsed // a form of an IP address that only the C library reads, such as 10.1/16
)

func parseAddress(f *fields) (address, error) {
	token, err := f.single("host address")
	if err != nil {
		return address{}, err
	}
	if kind, ok := map[string]addressKind{"all": anyAddress, "samehost": sameHost, "samenet": sameNet}[token.Text]; ok && !token.Quoted {
		return address{kind: kind}, nil
	}
	text, length, isCIDR := strings.Cut(token.Text, "/")
	ip, err := netip.ParseAddr(text)
	switch {
	case err != nil && text != "" && strings.Trim(text, "0123456789.") == "":
		if !isCIDR {
			_, err = f.single("netmask")
			return address{kind: unparsed}, err
		}
		return address{kind: unparsed}, nil
	case err != nil && isCIDR:
		return address{}, fmt.Errorf("specifying both host name and CIDR mask is invalid: %q", token.Text)
	case err != nil:
		return address{kind: byHostName, host: strings.ToLower(text)}, nil
	case isCIDR:
		bits, err := strconv.Atoi(length)
		if err != nil || bits < 0 || bits > ip.BitLen() {
			return address{}, fmt.Errorf("invalid CIDR mask in address %q", token.Text)
		}
		return address{kind: inNetwork, network: net.IPNet{IP: ip.AsSlice(), Mask: net.CIDRMask(bits, ip.BitLen())}}, nil
	}
	if token, err = f.single("netmask"); err != nil {
		return address{}, err
	}
	mask, err := netip.ParseAddr(token.Text)
	if err != nil || mask.BitLen() != ip.BitLen() {
		return address{}, fmt.Errorf("invalid IP mask %q", token.Text)
	}
	return address{kind: inNetwork, network: net.IPNet{IP: ip.AsSlice(), Mask: mask.AsSlice()}}, nil
}

// contains differs from net.IPNet.Contains in that an IPv6 network contains no IPv4 address.
func contains(network net.IPNet, a netip.Addr) bool {
	ip := net.IP(a.AsSlice())
	if len(ip) != len(network.IP) {
		return false
	}
	for i := range ip {
		if (ip[i]^network.IP[i])&network.Mask[i] != 0 {
			return false
		}
	}
	return true
}

func (a address) match(ctx context.Context, p *peer) verdict {
	switch a.kind {
	case anyAddress:
		return yes
	case inNetwork:
		return verdictOf(contains(a.network, p.address))
	case sameHost, sameNet:
		own, err := net.InterfaceAddrs()
		if err != nil {
			return unknown
		}
		ip := net.IP(p.address.AsSlice())
		return verdictOf(slices.ContainsFunc(own, func(o net.Addr) bool {
			network, ok := o.(*net.IPNet)
			return ok && (network.IP.Equal(ip) || a.kind == sameNet && network.Contains(ip))
		}))
	case byHostName:
		return p.hasName(ctx, a.host)
	}
	return unknown
}

// peer is a client's host. Its name is looked up once, and only if a line needs it.
type peer struct {
	address  netip.Addr
	resolved bool
	name     string
	err      error
}

// hasName compares the client's host name with a name, or with a suffix that begins with a dot. The host name counts
// only if it resolves to the client's address.
func (p *peer) hasName(ctx context.Context, pattern string) verdict {
	if !p.resolved {
		var names []string
		if names, p.err = net.DefaultResolver.LookupAddr(ctx, p.address.String()); len(names) > 0 {
			p.name = strings.ToLower(strings.TrimSuffix(names[0], "."))
		}
		p.resolved = true
	}
	if p.name == "" {
		return lookupFailed(p.err)
	}
	if p.name != pattern && !(strings.HasPrefix(pattern, ".") && strings.HasSuffix(p.name, pattern)) {
		return no
	}
	addresses, err := net.DefaultResolver.LookupNetIP(ctx, "ip", p.name)
	if err != nil {
		return lookupFailed(err)
	}
	return verdictOf(slices.ContainsFunc(addresses, func(a netip.Addr) bool { return a.Unmap() == p.address }))
}

// lookupFailed tells a name that does not exist from a resolver that does not answer.
func lookupFailed(err error) verdict {
	if dns, ok := errors.AsType[*net.DNSError](err); err == nil || ok && dns.IsNotFound {
		return no
	}
	return unknown
}
