package syncrep

import (
	"slices"
	"testing"

	"everpage/wal/stream"
)

func TestNamesOmitAPassingConnectionOfANode(t *testing.T) {
	got := Names([]stream.Standby{{Name: "n1", Slot: "s", Flushed: 9}, {Name: "n1"}, {Name: "n1", Flushed: 9}, {Name: "db2"}, {Name: "db2"}})
	if want := []string{"n1", "n1", "db2", "db2"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
