package clone

import (
	"testing"

	"everpage/pageapi"
)

// A clone never leaves the choice of its source to the cluster, whichever release wrote its files.
func TestSourceOfClone(t *testing.T) {
	for _, c := range []struct{ described, stored, want string }{{"", "", "default"}, {"billing", "", "billing"}, {"", "billing", "billing"}} {
		dir, clone := t.TempDir(), &Clone{Source: c.described, Branch: 1, LSN: 8}
		must(t, (Source{Name: c.stored, Branch: 1, LSN: 8, Named: []string{"127.0.0.1:1"}}).write(dir))
		s, err := clone.firstSource().reload(dir)
		must(t, err)
		client, err := s.connect()
		must(t, err)
		client.Close()
		if client.Source() != c.want {
			t.Errorf("%+v: the client reads %q", c, client.Source())
		}
	}
}

func TestPoolKeepsSourcesApart(t *testing.T) {
	at := pageapi.Position{Branch: 1, LSN: 8}
	a, b := Demand{Source: "default", At: at, Role: "app"}, Demand{Source: "billing", At: at, Role: "app"}
	if old := (&Clone{Branch: 1, LSN: 8}); a.variant() == b.variant() || a.user() == b.user() || !old.isAt("default", at) || old.isAt("billing", at) {
		t.Error("equal positions or roles of two sources are taken for the same")
	}
}
