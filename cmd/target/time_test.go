package target

import (
	"strings"
	"testing"
	"time"

	"everpage/cmd/internal/values"
)

// A time without a zone is echoed with the zone that was used, and compared with the primary's.
func TestTimesAreEchoed(t *testing.T) {
	zone := func(name string) *time.Location {
		z, err := values.ParseZone(name)
		must(t, err)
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
		r, err := Zones{
			Caller:  func() (*time.Location, error) { return zone("Europe/Berlin"), nil },
			Primary: func() (PrimaryZones, error) { return PrimaryZones{zone(c.session), zone(c.log)}, nil },
		}.Read(t.Context(), nil, c.text)
		if err != nil || r.Echo != c.echo || !strings.Contains(r.Warning, c.warning) || (r.Warning == "") != (c.warning == "") {
			t.Errorf("%+v: echo %q, warning %q, error %v", c, r.Echo, r.Warning, err)
		}
	}
}
