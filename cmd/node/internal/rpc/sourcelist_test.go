package rpc

import (
	"context"
	"maps"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"everpage/cluster/fsm"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

func TestDescribeSource(t *testing.T) {
	view := &fsm.State{Nodes: []fsm.Node{{ID: "1", Name: "a"}, {ID: "2", Name: "b"}, {ID: "3", Name: "c"}}, Follow: fsm.Follow{Conninfo: "host=db", Importer: "2"}}
	describe := func(hosts ...*pb.SourceProgress) *pb.SourceStatus {
		reports := map[string]map[string]*pb.SourceHost{}
		for i, p := range hosts {
			reports[view.Nodes[i].ID] = map[string]*pb.SourceHost{"default": {Node: view.Nodes[i].Name, Condition: "running", Progress: p}}
		}
		return describeSource(view, reports)
	}
	if x := describe(); x.Progress != nil || len(x.Hosts) != 3 || x.Hosts[2].Node != "c" || x.Hosts[2].Condition != "silent" {
		t.Errorf("all hosts are down: %v", x)
	}
	if x := describe(&pb.SourceProgress{State: "waiting"}, &pb.SourceProgress{State: "importing"}); x.Progress.State != "importing" {
		t.Errorf("the second host takes the base backup: %v", x)
	}

	view.Branches, view.Main = []fsm.Branch{{Number: 1, Imported: true}}, 1
	refused := &pb.SourceProgress{State: "waiting", Message: "refused", OldestLsn: 5, NewestLsn: 10, LocalBytes: 1, ArchiveLagSeconds: proto.Float64(3)}
	if x := describe(refused, &pb.SourceProgress{State: "streaming", Message: "from node a"}); x.Progress.State != "waiting" {
		t.Errorf("a host that relays WAL hides a dead primary: %v", x)
	}
	got := describe(refused, &pb.SourceProgress{State: "streaming", PrimaryLsn: 30, OldestLsn: 6, NewestLsn: 20, LocalBytes: 2}).Progress
	want := &pb.SourceProgress{State: "streaming", PrimaryLsn: 30, OldestLsn: 6, NewestLsn: 20, LocalBytes: 3, ArchiveLagSeconds: proto.Float64(3)}
	if !proto.Equal(got, want) {
		t.Errorf("one host reaches the primary: got %v, want %v", got, want)
	}

	view.Source.Removed = 5
	if x := describe(); x.Phase != "removed" || x.RemovedHours != 20 {
		t.Errorf("four hours after the removal: %v", x)
	}
}

func TestInspectOutlastsSourceThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hung, release := &Services{}, make(chan struct{})
		defer close(release)
		sources := []Hosted{{Name: "hung", Services: hung, run: &run{ctx: t.Context()}}, {Name: "starting"}, {Name: "well", Services: &Services{}, run: &run{ctx: t.Context()}}}
		for range 2 * maxInspectors {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			got := Inspect(ctx, sources, func(n *Services) bool {
				if n == hung {
					<-release
				}
				return true
			})
			cancel()
			if !maps.Equal(got, map[string]bool{"well": true}) {
				t.Fatalf("got %v", got)
			}
		}
		if n := hung.inspectors.Load(); n != maxInspectors {
			t.Errorf("%d goroutines wait for the source, want %d", n, maxInspectors)
		}
	})
}

func TestRangeBeginsAtPlannedHorizon(t *testing.T) {
	for _, c := range []struct{ parent, child, oldest, want pg.LSN }{
		{oldest: 10, want: 10},
		{parent: 50, oldest: 10, want: 50},
		{parent: 50, child: 150, oldest: 10, want: 150},
		{parent: 200, oldest: 100, want: 100},
	} {
		s := &fsm.State{
			Branches: []fsm.Branch{{Number: 1}, {Number: 2, Parent: 1, Fork: 100}},
			Horizons: []fsm.Horizon{{Branch: 1, Planned: c.parent}, {Branch: 2, Planned: c.child}},
		}
		if got := oldestLeasable(s, 2, c.oldest); got != c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
}
