package backups

import (
	"strings"
	"testing"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

func TestCovered(t *testing.T) {
	several := &pb.ListSourcesResponse{Sources: []*pb.SourceStatus{
		{Name: "live", Phase: "following", Major: 17},
		{Name: "new", Phase: "importing"},
		{Name: "retired", Phase: "detached", Major: 15},
		{Name: "empty", Phase: "detached"},
		{Name: "gone", Phase: "removed", Major: 15},
	}}
	for _, c := range []struct {
		list           *pb.ListSourcesResponse
		selected, want string
	}{{several, "", "live new retired"}, {several, "empty", "empty"}, {several, "typo", "typo"}, {nil, "", "default"}} {
		var names []string
		for _, s := range Covered(c.list, c.selected) {
			names = append(names, s.Name)
		}
		if got := strings.Join(names, " "); got != c.want {
			t.Errorf("selected %q: got %q, want %q", c.selected, got, c.want)
		}
	}
}
