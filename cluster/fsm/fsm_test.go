package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"everpage/cluster/catalog"
	"everpage/cluster/command"
	"everpage/cluster/placement"
	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

// draw makes a command that more often than not fits the state.
func draw(r *rand.Rand, s *State) command.Command {
	if s.AllKnow(NamedFormat) && s.Main != 0 && r.IntN(2) == 0 {
		return drawNamed(r, s)
	}
	node := func() string { return fmt.Sprintf("id%d", r.IntN(6)) }
	shard := placement.Shard(r.IntN(9))
	epoch := uint64(r.IntN(4))
	if int(shard) < len(s.Map) && r.IntN(4) > 0 {
		epoch = s.Map[shard].Epoch
	}
	of, chunk := command.Of{Shard: shard}, placement.Chunk{Segment: uint32(r.IntN(3))}
	chunk.Rel = 1
	if len(s.Map) > 0 && r.IntN(3) == 0 {
		of.Shard = placement.ShardOf(chunk, uint32(len(s.Map)))
		of.Chunk = &chunk
		if o := s.Layout().Override(chunk); o != nil && r.IntN(4) > 0 {
			epoch = o.Epoch
		}
	}
	branch := uint32(r.IntN(3))
	lsn := pg.LSN(r.IntN(1000))
	switch r.IntN(28) {
	case 0, 1, 2:
		id := node()
		return &command.PutNode{ID: id, Name: "name" + id, PageAddress: fmt.Sprintf("h:%d", r.IntN(9)), Format: max(1, s.Format)}
	case 3:
		return &command.PutNode{ID: node(), Name: "name" + node(), PageAddress: "h:1", Format: uint32(r.IntN(2)), ReplacesDeadNodeOfSameName: r.IntN(2) == 0}
	case 4:
		return &command.SetNodeState{ID: node(), State: []command.NodeState{command.Active, command.Draining}[r.IntN(2)]}
	case 5:
		return &command.RemoveNode{ID: node(), Force: r.IntN(4) == 0}
	case 6:
		return &command.SetReplicas{Replicas: r.IntN(5)}
	case 7, 8, 9, 10:
		return &command.AddReplica{Of: of, Node: node(), Epoch: epoch}
	case 11, 12, 13:
		c := &command.ReplicaReady{Of: of, Node: node()}
		if a := s.Layout().Assignment(of.Place()); a != nil {
			if rep := a.Replica(c.Node); rep != nil {
				c.Since = rep.Since
			}
		}
		return c
	case 14:
		return &command.DropReplica{Of: of, Node: node(), Epoch: epoch}
	case 15:
		return &command.LoseReplica{Of: of, Node: node()}
	case 16:
		return &command.Attach{Conninfo: "c", SystemIdentifier: 5, Major: 15, WALSegmentSize: 1 << 24, Importer: node()}
	case 17:
		if r.IntN(3) == 0 {
			return &command.Detach{Slots: []string{"a", "b"}}
		}
		return &command.TakeImport{From: s.Follow.Importer, Importer: node()}
	case 18:
		return &command.SetBranch{Number: uint32(1 + r.IntN(3)), Timeline: pg.TimelineID(1 + r.IntN(5)), Imported: r.IntN(2) == 0, Importer: s.Follow.Importer, Main: true}
	case 19:
		if r.IntN(4) == 0 {
			return &command.DropBranches{}
		}
		return &command.OrderReplicas{Of: of, First: node(), Epoch: epoch}
	case 20:
		if r.IntN(2) == 0 {
			return &command.ReserveTimeline{Branch: branch, Fork: lsn, Seconds: uint32(r.IntN(2))}
		}
		return &command.ReserveTimeline{}
	case 21:
		m, _ := s.Manifest(branch, shard)
		return &command.SetManifest{Branch: branch, Shard: shard, Epoch: epoch, Old: m.Name, New: fmt.Sprint(r.IntN(99)), LSN: lsn, OldestUS: r.Int64N(50)}
	case 22:
		return []command.Command{&command.PlanHorizon{Branch: branch, LSN: lsn}, &command.ApplyHorizon{Branch: branch, LSN: lsn}, &command.SetRetention{Retention: time.Hour}}[r.IntN(3)]
	case 23:
		if r.IntN(2) == 0 {
			return &command.CancelRemoval{Of: of, Node: node(), Epoch: epoch}
		}
		return &command.AddReplica{Of: of, Node: node(), Replaces: node()}
	case 25, 26:
		if s.Named.Number(branch) != nil { // it is unsharded, so nodes report no chunks of it
			return drawNamed(r, s)
		}
		var b catalog.Batch
		for range 1 + r.IntN(4) {
			k := placement.Chunk{Segment: uint32(r.IntN(3))}
			k.Rel = uint32(r.IntN(5))
			b.Add(catalog.Entry{Key: catalog.Key{Branch: branch, Chunk: k}, Born: catalog.Birth(lsn), Last: catalog.Event(r.IntN(2000))})
		}
		return &command.ReportChunks{Reports: b.Encode(1 << 20)[0]}
	case 24:
		if r.IntN(2) == 0 {
			return &command.UnsplitChunk{Chunk: chunk}
		}
		return &command.SplitChunk{Chunk: chunk, Pinned: r.IntN(2) == 0}
	default:
		return []command.Command{&command.Lease{Branch: branch, LSN: lsn, Seconds: 9, Renew: uint64(r.IntN(3)), Moment: r.IntN(2) == 0}, &command.EndLeases{Leases: []uint64{uint64(r.IntN(5))}},
			&command.ForgetSlot{Slot: "a"}, &command.SetHole{Hole: "x"}, &command.Sync{}, &command.SetStore{URL: "file:///x"},
			&command.SetHole{Hole: "x", Branch: s.Main, Importer: node()},
			&command.ForkBranch{Parent: s.Main, Fork: lsn, Timeline: pg.TimelineID(2 + r.IntN(5)), History: []byte("1\t0/10\tx\n")},
			&command.CollectObjects{BeforeUS: r.Int64N(50)},
			&command.BeginHistory{Attach: command.Attach{Conninfo: "c", SystemIdentifier: 6, Major: 16, WALSegmentSize: 1 << 24, Importer: node()}, Reason: "x", Epoch: s.Follow.Epoch},
			&command.DropHistory{Branch: branch, Undo: r.IntN(3) == 0}, &command.AgeDropped{}}[r.IntN(12)]
	}
}

// check holds what is true of every state.
func check(t *testing.T, s *State) {
	t.Helper()
	checkEpochs(t, s)
	names := map[string]bool{}
	for i, n := range s.Nodes {
		if names[n.Name] || i > 0 && s.Nodes[i-1].Name >= n.Name {
			t.Fatalf("nodes %+v", s.Nodes)
		}
		names[n.Name] = true
	}
	places := slices.Clone(s.Map)
	for _, o := range s.Chunks {
		places = append(places, o.Assignment)
	}
	for i, a := range places {
		seen := map[string]bool{}
		for _, r := range a.Replicas {
			if s.Node(r.Node) == nil || seen[r.Node] || r.Since > a.Epoch {
				t.Fatalf("shard or chunk %d: %+v", i, a)
			}
			seen[r.Node] = true
		}
	}
	if m := s.ClientMap(); m != nil {
		if err := m.Valid(); err != nil {
			t.Fatal(err)
		}
	}
	for e := range s.inventory().All(catalog.Key{}) {
		if s.Branch(e.Branch) == nil {
			t.Fatalf("chunk %+v of a branch that is not there", e)
		}
	}
	for _, l := range s.Leases {
		if h := s.Horizon(s.Keeper(l.Branch, l.LSN)); h.Applied > l.LSN && !l.Moment {
			t.Fatalf("lease %+v of lineage %+v is below the horizon %+v", l, s.Branch(l.Branch), h)
		}
	}
}

type sink struct {
	bytes.Buffer
	raft.SnapshotSink
}

func (s *sink) Write(p []byte) (int, error) { return s.Buffer.Write(p) }
func (s *sink) Close() error                { return nil }

// A state that was restored from a snapshot goes on as the one that it was taken of, and states that were published never change.
func TestSnapshotAndLogAgree(t *testing.T) {
	seed := randtest.Seed(t)
	r := rand.New(rand.NewPCG(seed, 1))
	for round := range randtest.Sample(t, 80) {
		whole := New(nil)
		entries := [][]byte{}
		add := func(c command.Command) {
			b, err := command.Encode(c)
			if err != nil {
				t.Fatal(err)
			}
			entries = append(entries, b)
			before, _ := whole.State().Encode()
			old := whole.State()
			o := whole.Apply(&raft.Log{Index: uint64(len(entries)), Data: b}).(Outcome)
			if o.Err != nil {
				t.Fatal(o.Err)
			}
			if after, _ := old.Encode(); !bytes.Equal(before, after) {
				t.Fatalf("%s changed the state before it", command.Name(c))
			}
			check(t, whole.State())
		}
		add(&command.MakeCluster{ID: "c", Name: "main", Format: []uint32{1, NamedFormat}[round%2], Shards: 8, SegmentBlocks: 131072})
		var middle *sink
		at := 0
		n := 50 + r.IntN(150) + 200*(round%2) // named branches require an imported source first
		for i := range n {
			if i == n/2 {
				p, err := whole.Snapshot()
				if err != nil {
					t.Fatal(err)
				}
				middle, at = &sink{}, len(entries)
				if err := p.Persist(middle); err != nil {
					t.Fatal(err)
				}
			}
			add(draw(r, whole.State()))
		}
		restored := New(nil)
		if err := restored.Restore(io.NopCloser(&middle.Buffer)); err != nil {
			t.Fatal(err)
		}
		for i, b := range entries[at:] {
			restored.Apply(&raft.Log{Index: uint64(at + i + 1), Data: b})
		}
		a, _ := whole.State().Encode()
		b, _ := restored.State().Encode()
		if !bytes.Equal(a, b) {
			t.Fatalf("log:\n%s\nsnapshot and log:\n%s", a, b)
		}
	}
}

func TestSnapshotAndLogAgree_Slow(t *testing.T) { TestSnapshotAndLogAgree(t) }

func TestNewerCommandsStopTheMachine(t *testing.T) {
	good, _ := command.Encode(&command.Sync{})
	for _, b := range [][]byte{{2, 1, 1}, {1, 200, 1, 1}, append([]byte{1, good[1], 2}, good[3:]...), append(good[:3:3], `{"New":1}`...)} {
		f := New(nil)
		o := f.Apply(&raft.Log{Index: 1, Data: b}).(Outcome)
		if o.Err == nil || f.Err() == nil {
			t.Fatalf("entry % x was taken", b)
		}
		select {
		case <-f.Failed():
		default:
			t.Fatal("nobody is told")
		}
		if o := f.Apply(&raft.Log{Index: 2, Data: good}).(Outcome); o.Err == nil {
			t.Fatal("it went on behind what it can't read")
		}
	}
	var unknown *command.UnknownError
	if _, err := command.Decode([]byte{2, 1, 1}); !errors.As(err, &unknown) || !strings.Contains(err.Error(), "newer release") {
		t.Fatalf("error %v", err)
	}
	for _, snapshot := range []string{"everpage cluster state 9\n{}", "everpage cluster state 1\n{\"New\":1}"} {
		if _, err := Decode([]byte(snapshot)); !errors.As(err, &unknown) {
			t.Fatalf("error %v", err)
		}
		// Raft panics where a snapshot that the leader sent can't be restored.
		f := New(&State{ID: "c"})
		if err := f.Restore(io.NopCloser(strings.NewReader(snapshot))); err != nil || f.Err() == nil || f.State().ID != "c" {
			t.Fatalf("a newer release's snapshot: %v, %v", err, f.Err())
		}
	}
}

func TestShardsMoveWithoutALastReplicaLost(t *testing.T) {
	l := importedOn(t, "a", "b")
	l.refused(&command.AddReplica{Of: command.Of{Shard: 2}, Node: "b"}, "the cluster has 2")
	l.refused(&command.AddReplica{Of: command.Of{Shard: 0}, Node: "z"}, "no such node")
	l.refused(&command.RemoveNode{ID: "a"}, "only full replica")
	l.refused(&command.RemoveNode{ID: "a"}, "permanently lost, use --force")
	l.refused(&command.SetReplicas{Replicas: 3}, "require as many nodes")
	epoch := l.s.Map[0].Epoch
	l.must(&command.AddReplica{Of: command.Of{Shard: 0}, Node: "b", Epoch: epoch})
	l.refused(&command.AddReplica{Of: command.Of{Shard: 0}, Node: "b", Epoch: epoch}, "older shard map")
	l.refused(&command.AddReplica{Of: command.Of{Shard: 0}, Node: "b", Epoch: l.s.Map[0].Epoch + 1}, "newer shard map")
	l.refused(&command.DropReplica{Of: command.Of{Shard: 0}, Node: "a"}, "last complete replica")
	if full := l.s.ClientMap().Replicas[0]; len(full) != 1 {
		t.Fatalf("clients are sent to a replica that is joining: %v", full)
	}
	since := l.s.Map[0].Replica("b").Since
	l.refused(&command.ReplicaReady{Of: command.Of{Shard: 0}, Node: "b", Since: since - 1}, "its local data may be dropped")
	l.must(&command.ReplicaReady{Of: command.Of{Shard: 0}, Node: "b", Since: since})
	l.must(&command.DropReplica{Of: command.Of{Shard: 0}, Node: "a", Epoch: l.s.Map[0].Epoch})
	l.must(&command.PlanHorizon{Branch: 1, LSN: 100})
	l.refused(&command.Lease{Branch: 1, LSN: 99, Seconds: 9}, "below the horizon")
	l.must(&command.Lease{Branch: 1, LSN: 150, Seconds: 9})
	l.must(&command.PlanHorizon{Branch: 1, LSN: 200})
	l.refused(&command.ApplyHorizon{Branch: 1, LSN: 200}, "a lease pins")
	l.must(&command.EndLeases{Leases: []uint64{1}})
	l.must(&command.ApplyHorizon{Branch: 1, LSN: 200})
}

// Below a planned horizon nothing is forked off or leased any more, and no horizon passes what a branch or a lease needs, be it by way of another branch.
func TestHorizonKeepsWhatOthersNeed(t *testing.T) {
	l := importedOn(t, "a")
	l.refused(&command.SetRetention{Retention: -1}, "positive")
	l.refused(&command.SetRetention{Retention: time.Hour, Bytes: 1}, "positive")
	l.must(&command.SetRetention{Bytes: 1 << 30})
	l.must(&command.PlanHorizon{Branch: 1, LSN: 100})
	l.refused(&command.SetBranch{Number: 2, Parent: 1, Fork: 99, Timeline: 2, Imported: true}, "cannot fork lineage")
	l.must(&command.SetBranch{Number: 2, Parent: 1, Fork: 150, Timeline: 2, Imported: true, Main: true})
	l.refused(&command.PlanHorizon{Branch: 1, LSN: 151}, "a lineage forked from")
	// What the second branch has at 120 is the first one's.
	l.refused(&command.Lease{Branch: 2, LSN: 99, Seconds: 9}, "below the horizon")
	l.must(&command.Lease{Branch: 2, LSN: 120, Seconds: 9})
	l.must(&command.PlanHorizon{Branch: 1, LSN: 150})
	l.refused(&command.ApplyHorizon{Branch: 1, LSN: 130}, "a lease pins")
	l.must(&command.ApplyHorizon{Branch: 1, LSN: 120})
	l.must(&command.PlanHorizon{Branch: 2, LSN: 300})
	l.must(&command.ApplyHorizon{Branch: 2, LSN: 300})
	l.refused(&command.SetBranch{Number: 3, Parent: 2, Fork: 110, Timeline: 3, Imported: true}, "cannot fork lineage")
	l.must(&command.SetBranch{Number: 3, Parent: 2, Fork: 150, Timeline: 3, Imported: true})
	if at := l.s.OldestFork(1); at != 150 {
		t.Fatalf("oldest fork %s", at)
	}
	if at := l.s.OldestFork(2); at != 0 {
		t.Fatalf("oldest fork %s", at)
	}
	// Once the history of all that forked off begins later, what the first branch got beyond goes, too.
	l.refused(&command.PlanHorizon{Branch: 1, LSN: 400}, "a lineage forked from")
	l.must(&command.PlanHorizon{Branch: 3, LSN: 200})
	l.refused(&command.PlanHorizon{Branch: 1, LSN: 400}, "a lineage forked from")
	l.must(&command.ApplyHorizon{Branch: 3, LSN: 200})
	// A retention that is set withdraws what is not yet final, and what was worked out for the one before comes too late.
	l.must(&command.PlanHorizon{Branch: 1, LSN: 400, For: l.s.Kept()})
	before := l.s.Kept()
	l.must(&command.SetRetention{})
	if h := l.s.Horizon(1); h.Planned != 120 || h.Applied != 120 {
		t.Fatalf("after a retention was set the horizon is planned at %s and is at %s", h.Planned, h.Applied)
	}
	l.refused(&command.ApplyHorizon{Branch: 1, LSN: 400}, "not 0/190")
	l.refused(&command.PlanHorizon{Branch: 1, LSN: 400, For: before}, "retention policy has changed")
	l.must(&command.PlanHorizon{Branch: 1, LSN: 400, For: l.s.Kept()})
	l.refused(&command.ApplyHorizon{Branch: 1, LSN: 400}, "a lease pins") // at 120, by way of the second branch
	l.must(&command.EndLeases{Leases: []uint64{1}})
	l.must(&command.ApplyHorizon{Branch: 1, LSN: 400})
}
