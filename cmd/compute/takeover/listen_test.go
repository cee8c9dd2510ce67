package takeover

import (
	"net/netip"
	"strings"
	"testing"
)

func TestListenWarnings(t *testing.T) {
	own := []netip.Addr{netip.MustParseAddr("10.0.0.2")}
	resolve := func(host string) []netip.Addr {
		names := map[string]string{"localhost": "127.0.0.1", "db1": "10.0.0.1", "db2": "::ffff:10.0.0.2"}
		for _, text := range []string{host, names[host]} {
			if address, err := netip.ParseAddr(text); err == nil {
				return []netip.Addr{address}
			}
		}
		return nil
	}
	for _, c := range []struct{ list, advertised, want string }{
		{"*", "db2:5432", ""},
		{`localhost, "db2"`, "db2:5432", ""},
		{"0.0.0.0,::", "db2:5432", ""},
		{"localhost", "", ""},
		{"localhost", "127.0.0.1:5432", ""},
		{"localhost,db1,10.0.0.9,unknown", "", "lacks db1, 10.0.0.9, unknown"},
		{"localhost", "db2:5432", "cannot reach the server at db2:5432"},
		{"", "db2:5432", "cannot reach"},
	} {
		got := strings.Join(listenWarnings(c.list, c.advertised, own, resolve), "\n")
		if !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
