package clone

import (
	"encoding/json"
	"testing"
)

func TestKindsOfEarlierReleases(t *testing.T) {
	for stored, want := range map[string]Kind{
		`{}`: KindOrdinary, `{"standby": true, "disk": 1}`: KindStandby, `{"shared": true}`: KindShared,
		`{"once": true}`: KindPrivate, `{"writer": true}`: KindWriter, `{"dir": "/srv/main"}`: KindRestore,
	} {
		var c Clone
		must(t, json.Unmarshal([]byte(stored), &c))
		if c.Kind() != want || c.kindFields != want.fields() {
			t.Errorf("%s has kind %d, want %d", stored, c.Kind(), want)
		}
	}
}
