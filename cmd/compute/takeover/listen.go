package takeover

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// lookupWait bounds the resolution of all names in listen_addresses. Commits may be waiting.
const lookupWait = time.Second

// ListenWarnings names the entries of listen_addresses that this machine lacks. A server starts without them, and then
// neither clients nor nodes reach it. advertised is Request.Address.
func ListenWarnings(ctx context.Context, settings map[string]string, advertised string) []string {
	own, err := net.InterfaceAddrs()
	if err != nil {
		return []string{fmt.Sprintf("could not compare listen_addresses with this machine's addresses: %v", err)}
	}
	var addresses []netip.Addr
	for _, a := range own {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil {
			addresses = append(addresses, prefix.Addr())
		}
	}
	list, isSet := settings["listen_addresses"]
	if !isSet {
		list = "localhost"
	}
	ctx, cancel := context.WithTimeout(ctx, lookupWait)
	defer cancel()
	resolve := func(host string) []netip.Addr {
		found, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host) // the server would not find it either
		return found
	}
	return listenWarnings(list, advertised, addresses, resolve)
}

func listenWarnings(list, advertised string, own []netip.Addr, resolve func(host string) []netip.Addr) []string {
	const remedy = "change it in the directory's configuration before the start"
	isOwn := func(a netip.Addr) bool {
		a = a.Unmap().WithZone("")
		return a.IsLoopback() || a.IsUnspecified() || slices.Contains(own, a)
	}
	isRemote := func(a netip.Addr) bool { return !a.IsLoopback() }
	var lacking []string
	reachable := false
	for entry := range strings.SplitSeq(list, ",") {
		entry = strings.Trim(strings.TrimSpace(entry), `"`)
		if entry == "" {
			continue
		}
		found := []netip.Addr{netip.IPv4Unspecified()}
		if entry != "*" {
			found = resolve(entry)
		}
		if !slices.ContainsFunc(found, isOwn) {
			lacking = append(lacking, entry)
			continue
		}
		reachable = reachable || slices.ContainsFunc(found, isRemote)
	}
	if len(lacking) > 0 {
		return []string{fmt.Sprintf("listen_addresses is '%s', but this machine lacks %s; %s", list, strings.Join(lacking, ", "), remedy)}
	}
	host, _, err := net.SplitHostPort(advertised)
	if err == nil && !reachable && slices.ContainsFunc(resolve(host), isRemote) {
		return []string{fmt.Sprintf("listen_addresses is '%s', so the nodes cannot reach the server at %s; %s", list, advertised, remedy)}
	}
	return nil
}
