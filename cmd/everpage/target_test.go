package main

import (
	"strings"
	"testing"
	"time"

	"everpage/cluster/link"
	"everpage/cmd/values"
)

func TestShellQuote(t *testing.T) {
	for path, want := range map[string]string{"/srv/a-1": "/srv/a-1", "/srv/a b": "'/srv/a b'", "/it's": `'/it'\''s'`, "/$x": "'/$x'"} {
		if got := shellQuote(path); got != want {
			t.Errorf("%s: %s, want %s", path, got, want)
		}
	}
}

// A time without a zone is echoed with the zone that was used, and compared with the primary's.
func TestTimesAreEchoed(t *testing.T) {
	zone := func(name string) *time.Location {
		z, err := values.ParseZone(name)
		if err != nil {
			t.Fatal(err)
		}
		return z
	}
	const berlin = "2026-03-01 12:00 is 2026-03-01 12:00:00+01:00 (time zone Europe/Berlin)"
	for _, c := range []struct{ text, session, log, echo, warning string }{
		{"2026-03-01 12:00", "Europe/Paris", "Europe/Paris", berlin, ""},
		{"2026-03-01 12:00", "Europe/Paris", "UTC", berlin + "; the primary's log is in UTC", ""},
		{"2026-03-01 12:00", "Asia/Tokyo", "UTC", berlin, "'2026-03-01 12:00:00 Asia/Tokyo'"},
		{"2026-03-01 12:00 JST", "UTC", "UTC", "2026-03-01 12:00 JST is 2026-03-01 12:00:00+09:00", ""},
		{"2026-03-01 12:00:00Z", "Asia/Tokyo", "UTC", "", ""},
	} {
		r, err := timeZones{
			caller:  func() (*time.Location, error) { return zone("Europe/Berlin"), nil },
			primary: func() (primaryZones, error) { return primaryZones{zone(c.session), zone(c.log)}, nil },
		}.read(t.Context(), nil, c.text)
		if err != nil || r.echo != c.echo || !strings.Contains(r.warning, c.warning) || (r.warning == "") != (c.warning == "") {
			t.Errorf("%+v: echo %q, warning %q, error %v", c, r.echo, r.warning, err)
		}
	}
}

// Go takes UTC for a zone that it can't read: then only times with a zone are right.
func TestUnknownZoneIsAnError(t *testing.T) {
	local := time.Local
	defer func() { time.Local = local }()
	time.Local = time.UTC
	t.Setenv("TZ", "CET-1CEST")
	if code, err := invoke(t, t.Context(), "lsn", "--server", "127.0.0.1:1", "--time", "2026-03-01 12:00"); code != exitUsage || !strings.Contains(err.Error(), "TZ=CET-1CEST") {
		t.Errorf("exit code %d, %v", code, err)
	}
	if code, err := invoke(t, t.Context(), "lsn", "--server", "127.0.0.1:1", "--time", "2026-03-01 12:00Z", "--timeout", "2s"); code != exitUnreachable {
		t.Errorf("exit code %d, %v", code, err)
	}
}

// What everpage sql shows to nodes may be a certificate of its own, or the one that clients see, if the key is in that file.
func TestCertificatesOfSQL(t *testing.T) {
	for want, s := range map[string]sqlFlags{"": {cert: "/server.crt", key: "/server.key"}, "/reader.pem": {cert: "/reader.pem"}, "/node.pem": {cert: "/server.crt", key: "/server.key", nodeCert: "/node.pem"}} {
		if a, err := s.access(link.Access{}); err != nil || a.TLS.Certificate != want {
			t.Errorf("%+v: %q, %v, want %q", s, a.TLS.Certificate, err, want)
		}
	}
}
