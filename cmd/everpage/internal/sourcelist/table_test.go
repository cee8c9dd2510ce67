package sourcelist

import (
	"strings"
	"testing"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

func TestTable(t *testing.T) {
	running := []*pb.SourceHost{{Node: "n1", Condition: "running"}, {Node: "n2", Condition: "running"}}
	list := New(&pb.ListSourcesResponse{Sources: []*pb.SourceStatus{
		{Name: "default", Phase: "following", Primary: "db", Major: 17, Retention: "7d", Hosts: running, Lead: "n2", ProofBeganUs: 1, ProofFailed: true, Progress: &pb.SourceProgress{
			State: "streaming", PrimaryLsn: 300, NewestLsn: 200, OldestTimeUs: new(int64(0)), NewestTimeUs: new(int64(7200e6)), LocalBytes: 5 << 30, ArchiveLagSeconds: new(3.5),
		}},
		{Name: "dead", Phase: "following", Progress: &pb.SourceProgress{State: "waiting", Message: "connection\nrefused", PrimaryLsn: 200, NewestLsn: 200}},
		{Name: "down", Phase: "following", MissingReplicas: 64, Hosts: []*pb.SourceHost{{Node: "n1", Condition: "stopped", Failure: "EIO"}, {Node: "n3", Condition: "silent"}}},
		{Name: "old", Phase: "removed", RemovedHours: 7, Progress: &pb.SourceProgress{State: "detached"}},
	}})
	var got strings.Builder
	if err := All.Print(&got, list.Sources); err != nil {
		t.Fatal(err)
	}
	const want = `SOURCE   STATE        PRIMARY  MAJOR  LAG        HISTORY  RETENTION  PAGE STORE  ARCHIVE LAG  PROOF   NODES
default  streaming    db       17     100 bytes  2h       7d         5120 MB     3s           FAILED  n1,n2*
dead     waiting      -        -      -          -        -          0 bytes     -            never   -
down     unavailable  -        -      -          -        -          -           -            never   n1,n3
old      removed      -        -      -          -        -          0 bytes     -            never   -

dead: connection refused
down: stopped on node n1: EIO
down: no response from node n3, which is not counted
down: missing shard replicas: 64
old: removed; its data is deleted in 7 hours, and until then "everpage source rm old --undo" restores it
`
	if got.String() != want {
		t.Errorf("got\n%s\nwant\n%s", &got, want)
	}
}
