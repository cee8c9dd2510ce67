package servercert

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"everpage/cluster/pki"
)

func TestCacheRenewsAndOutlastsAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		secrets, err := pki.NewSecrets("test", time.Now())
		if err != nil {
			t.Fatal(err)
		}
		working := func(_ context.Context, request []byte) ([]byte, error) {
			public, err := pki.RequestedKey(request)
			if err != nil {
				return nil, err
			}
			issued, err := secrets.IssueEndpoint([]string{"localhost"}, public, time.Now())
			if err != nil {
				return nil, err
			}
			return issued.Raw, nil
		}
		c := Cache{Issue: working, Log: slog.New(slog.DiscardHandler)}
		first := c.Get(t.Context())
		if first == nil || c.Get(t.Context()) != first {
			t.Fatal("the certificate is not cached")
		}
		time.Sleep(renewAfter)
		second := c.Get(t.Context())
		if second == first {
			t.Error("it was not renewed")
		}

		c.Issue = func(context.Context, []byte) ([]byte, error) { return nil, errors.New("no node responds") }
		time.Sleep(time.Hour)
		if c.Get(t.Context()) != second {
			t.Error("a valid certificate was dropped")
		}
		time.Sleep(24 * time.Hour)
		if c.Get(t.Context()) != nil {
			t.Error("an expired certificate is used")
		}
		c.Issue = working
		time.Sleep(retryAfter)
		if c.Get(t.Context()) == nil {
			t.Error("there is none after the outage")
		}
	})
}

func TestHosts(t *testing.T) {
	hosts := Hosts(net.IPv4zero, "db.example", "", "*.internal", "Everpage.Internal")
	for host, want := range map[string]bool{
		"db.example": true, "localhost": true, "::1": true, "0.0.0.0": false, "": false, "*.internal": false, "Everpage.Internal": false,
	} {
		if slices.Contains(hosts, host) != want {
			t.Errorf("%q in %q: want %t", host, hosts, want)
		}
	}
}
