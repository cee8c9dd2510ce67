package hostplan

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/placement"
	"everpage/deploy/test/randtest"
)

const (
	leadAfter = time.Second
	deadAfter = time.Minute
)

// world runs the planner against the real state machine and shard placement. A node's ID is its name.
type world struct {
	t       *testing.T
	s       *fsm.State
	down    map[string]time.Duration
	unfit   map[Stay]bool
	stuck   map[string]bool // sources whose copies make no progress
	stalled map[string]bool
	added   int // hosts, since the start
	atOnce  int // the most sources that were moving together
}

func newWorld(t *testing.T, zones ...string) *world {
	w := &world{t: t, s: &fsm.State{}, down: map[string]time.Duration{}, unfit: map[Stay]bool{}, stuck: map[string]bool{}, stalled: map[string]bool{}}
	w.must("", &command.MakeCluster{ID: "c", Name: "main", Format: fsm.Format, Shards: 8, SegmentBlocks: 16})
	for i, zone := range zones {
		w.join(fmt.Sprintf("n%d", i+1), zone)
	}
	return w
}

func (w *world) try(source string, c command.Command) (err error) {
	if c, err = command.In(source, c); err == nil {
		w.s, _, err = w.s.Apply(w.s.Index+1, c)
	}
	return err
}

func (w *world) must(source string, c command.Command) {
	w.t.Helper()
	if err := w.try(source, c); err != nil {
		w.t.Fatalf("%s %+v: %v\n%s", command.Name(c), c, err, w)
	}
}

func (w *world) join(name, zone string) {
	w.must("", &command.PutNode{ID: name, Name: name, Zone: zone, PageAddress: name, Format: fsm.Format})
}

// attach adds a source whose base backup is under way, and returns its ID.
func (w *world) attach(standbys command.Standbys) string {
	id := fmt.Sprintf("%x", w.s.Index)
	hosts := First(w.s, standbys, func(node string) bool { return w.down[node] == 0 })
	w.must("", &command.AddSource{Name: "s" + id, ID: id, Hosts: hosts, Attach: &command.Attach{
		Conninfo: id, SystemIdentifier: 1, Major: 17, WALSegmentSize: 1 << 24, Importer: hosts[0],
	}})
	w.must(id, &command.SetStandbys{Standbys: standbys})
	return id
}

func (w *world) attachMany(n int) (ids []string) {
	for range n {
		ids = append(ids, w.attach(command.Standbys{}))
	}
	w.converge()
	return ids
}

// round lets the Raft leader and then all nodes act once.
func (w *world) round() {
	w.t.Helper()
	steps, moving := Plan(w.s, Conditions{
		Down: func(node string) time.Duration { return w.down[node] }, LeadAfter: leadAfter, DeadAfter: deadAfter, Unfit: w.unfit, Stalled: w.stalled,
	})
	w.atOnce = max(w.atOnce, len(moving))
	for _, step := range steps {
		if c, ok := step.Command.(*command.SetHost); ok && step.Source.Host(c.Node) == nil {
			w.added++
		}
		w.must(step.Source.ID, step.Command)
	}
	for _, src := range w.s.Sources {
		w.act(src.ID)
		w.check(w.s.View(src.ID))
	}
}

func (w *world) act(id string) {
	v := w.s.View(id)
	switch lead, importer := v.Source.Lead, v.Follow.Importer; {
	case w.down[lead] > 0:
	case v.Phase() == fsm.Importing && (importer == "" || w.down[importer] > 0):
		w.must(id, &command.TakeImport{From: importer, Importer: lead})
	case v.Phase() == fsm.Importing:
		w.must(id, &command.SetBranch{Timeline: 1, Start: 8, Importer: importer, Imported: true, Main: true})
	default:
		layout := v.LayoutWith(func(node string) (alive, dead bool) { return w.down[node] == 0, w.down[node] >= deadAfter })
		for _, m := range placement.Plan(layout, placement.Usage{}, placement.DefaultPolicy()) {
			switch of := command.OfPlace(m.Place); m.Kind {
			case placement.MoveAdd:
				w.must(id, &command.AddReplica{Of: of, Node: m.Node, Replaces: m.Replaces})
			case placement.MoveRemove:
				_ = w.try(id, &command.DropReplica{Of: of, Node: m.Node})
			case placement.CancelRemoval:
				w.must(id, &command.CancelRemoval{Of: of, Node: m.Node})
			}
		}
	}
	for shard, a := range v.Map {
		copyable := !w.stuck[id] && slices.ContainsFunc(a.Serving(), func(node string) bool { return w.down[node] == 0 })
		for _, r := range a.Replicas {
			if copyable && r.Role == placement.Joining && w.down[r.Node] == 0 {
				_ = w.try(id, &command.ReplicaReady{Of: command.Of{Shard: placement.Shard(shard)}, Node: r.Node, Since: r.Since})
			}
		}
	}
	for _, h := range v.Source.Hosts {
		if now := w.s.View(id); w.down[h.Node] == 0 && fsm.Retired(now, h.Node) {
			w.must(id, &command.RemoveHost{Node: h.Node, Epoch: now.MapEpoch})
		}
	}
}

// check holds what is true of a source at all times.
func (w *world) check(v *fsm.State) {
	w.t.Helper()
	if len(v.Nodes) != len(v.Source.Hosts) || v.Node(v.Source.Lead) == nil {
		w.t.Fatalf("source %s has a host that is no member, or a lead that is no host\n%s", v.Source.Name, w)
	}
	for shard, a := range v.Map {
		if len(a.Serving()) == 0 || slices.ContainsFunc(a.Replicas, func(r fsm.Replica) bool { return v.Node(r.Node) == nil }) {
			w.t.Fatalf("shard %d of source %s is lost, or on a node that is no host: %+v\n%s", shard, v.Source.Name, a, w)
		}
	}
}

// converge runs until nothing changes any more.
func (w *world) converge() {
	w.t.Helper()
	for range 2000 {
		before := w.s.Index
		if w.round(); w.s.Index == before {
			return
		}
	}
	w.t.Fatalf("the plans do not end\n%s", w)
}

func (w *world) hosts(id string) string {
	v := w.s.View(id)
	var names []string
	for _, n := range v.Nodes {
		if v.Source.Host(n.ID).Leaving {
			n.Name = "(" + n.Name + ")"
		}
		names = append(names, n.Name)
	}
	return strings.Join(names, " ")
}

func (w *world) wantHosts(id, want string) {
	w.t.Helper()
	if w.converge(); w.hosts(id) != want {
		w.t.Fatalf("the hosts are %s, want %s", w.hosts(id), want)
	}
}

// loads counts the sources that stay on each node, and those that it leads.
func (w *world) loads() (hosted, led []int) {
	hosted, led = make([]int, len(w.s.Nodes)), make([]int, len(w.s.Nodes))
	for i, n := range w.s.Nodes {
		for _, src := range w.s.Sources {
			if h := src.Host(n.ID); h != nil && !h.Leaving {
				hosted[i]++
			}
			if src.Lead == n.ID {
				led[i]++
			}
		}
	}
	return hosted, led
}

func (w *world) wantLoads(want ...int) {
	w.t.Helper()
	w.converge()
	if hosted, _ := w.loads(); !slices.Equal(hosted, want) {
		w.t.Fatalf("the nodes host %v sources, want %v\n%s", hosted, want, w)
	}
}

func (w *world) String() string {
	text := fmt.Sprintf("replicas %d, down %v, nodes %v\n", w.s.Replicas, w.down, w.s.Nodes)
	for _, src := range w.s.Sources {
		text += fmt.Sprintf("%s: %s, lead %s, %+v, %d GiB\n", src.Name, w.hosts(src.ID), src.Lead, src.Standbys, src.Bytes>>30)
	}
	return text
}

func TestNewSourcesSpreadWithoutMoves(t *testing.T) {
	for _, zones := range [][]string{make([]string, 6), {"a", "a", "b", "b", "c", "c"}} {
		w := newWorld(t, zones...)
		w.attachMany(12)
		w.wantLoads(6, 6, 6, 6, 6, 6)
		if _, led := w.loads(); w.added != 0 || slices.Max(led) != 2 {
			t.Errorf("%d hosts were added later, and the nodes lead %v sources", w.added, led)
		}
	}
}

func TestSourcesMoveToNewNodesOneAtATime(t *testing.T) {
	w := newWorld(t, "", "", "")
	w.attachMany(12)
	w.atOnce = 0
	for _, name := range []string{"n4", "n5", "n6"} {
		w.join(name, "")
	}
	w.wantLoads(6, 6, 6, 6, 6, 6)
	if _, led := w.loads(); w.added != 18 || w.atOnce != 1 || slices.Max(led) > 3 {
		t.Errorf("%d moves, %d at once, and the nodes lead %v sources", w.added, w.atOnce, led)
	}
}

func TestRecoveredClusterSpreads(t *testing.T) {
	w := newWorld(t, "a")
	ids := w.attachMany(12)
	for i, zone := range []string{"a", "b", "b", "c", "c"} {
		w.join(fmt.Sprintf("n%d", i+2), zone)
		w.round()
	}
	w.wantLoads(6, 6, 6, 6, 6, 6)
	for _, id := range ids {
		if n := w.s.View(id).Nodes; len(n) != 3 || n[0].Zone+n[1].Zone+n[2].Zone != "abc" {
			t.Errorf("source %s is not in all zones: %s", id, w.hosts(id))
		}
	}
}

func TestHostsFollowReplicasAndSize(t *testing.T) {
	w := newWorld(t, make([]string, 5)...)
	id := w.attachMany(1)[0]
	for _, c := range []struct {
		replicas int
		bytes    uint64
		hosts    int
	}{{1, 0, 1}, {4, 0, 4}, {2, 63 << 30, 2}, {2, 64 << 30, 4}, {2, 1 << 50, 5}, {2, 0, 2}} {
		w.must("", &command.SetReplicas{Replicas: c.replicas})
		w.must(id, &command.SetSize{Bytes: c.bytes})
		w.converge()
		if v := w.s.View(id); len(v.Nodes) != c.hosts || len(v.Map[0].Full()) != c.replicas {
			t.Errorf("%+v: hosts %s, shard 0 on %v", c, w.hosts(id), v.Map[0].Full())
		}
	}
}

func TestDrainKeepsAllReplicasUntilTheyAreCopied(t *testing.T) {
	w := newWorld(t, make([]string, 4)...)
	id := w.attachMany(1)[0]
	w.stuck[id] = true
	w.must("", &command.SetNodeState{ID: "n1", State: command.Draining})
	w.act(id) // the source's lead may be faster than the Raft leader
	w.wantHosts(id, "(n1) n2 n3 n4")
	if v := w.s.View(id); len(v.Owned("n1")) != 8 || v.Source.Lead == "n1" || v.Source.Lead == "n4" {
		t.Fatalf("n1 has shards %v, and %s leads", v.Owned("n1"), v.Source.Lead)
	}
	w.stuck[id] = false
	w.wantHosts(id, "n2 n3 n4")
}

func TestDeadHost(t *testing.T) {
	w := newWorld(t, "", "", "")
	id := w.attachMany(1)[0]
	w.unfit[Stay{id, "n2"}] = true
	w.down["n1"] = deadAfter
	w.wantHosts(id, "n1 n2 n3") // nobody could take its place
	if lead := w.s.View(id).Source.Lead; lead != "n3" {
		t.Fatalf("%s leads", lead)
	}
	w.down["n1"] = deadAfter - 1
	w.join("n4", "")
	w.wantHosts(id, "n1 n2 n3")
	w.down["n1"] = deadAfter
	w.wantHosts(id, "(n1) n2 n3 n4") // it may have WAL that nobody else has
	w.down["n1"] = 0
	w.wantHosts(id, "n2 n3 n4")
}

func TestOnlyHostDies(t *testing.T) {
	w := newWorld(t, "", "")
	w.must("", &command.SetReplicas{Replicas: 1})
	id := w.attach(command.Standbys{})
	w.down["n1"] = deadAfter
	w.wantHosts(id, "(n1) n2")
	if phase := w.s.View(id).Phase(); phase != fsm.Following {
		t.Fatalf("the base backup was not taken over: the source is %s", phase)
	}
	w.down["n1"] = 0
	w.wantHosts(id, "n2")
	w.down["n2"] = deadAfter
	w.wantHosts(id, "n2") // another host could copy nothing, and its slot would retain WAL
}

func TestSynchronousStandbys(t *testing.T) {
	w := newWorld(t, make([]string, 4)...)
	w.must("", &command.SetReplicas{Replicas: 1})
	id := w.attach(command.Standbys{Names: []string{"other", "N3"}})
	w.wantHosts(id, "n3")
	w.must(id, &command.SetStandbys{Standbys: command.Standbys{Names: []string{"n2", "n4"}}})
	w.wantHosts(id, "n2 n4")
	for _, node := range []string{"n1", "n2", "n4"} {
		w.must("", &command.SetNodeState{ID: node, State: command.Draining})
	}
	w.wantHosts(id, "(n2) n3 (n4)")
	w.must(id, &command.SetStandbys{Standbys: command.Standbys{Names: []string{"n1"}}})
	w.wantHosts(id, "(n1) n3")
	w.must("", &command.SetNodeState{ID: "n4", State: command.Active})
	w.must(id, &command.SetStandbys{Standbys: command.Standbys{Any: 2}})
	w.wantHosts(id, "n3 n4")
}

func TestStalledSourceDoesNotBlockOthers(t *testing.T) {
	w := newWorld(t, "", "", "")
	for _, id := range w.attachMany(4) {
		w.stuck[id] = true
	}
	w.join("n4", "")
	if w.converge(); w.added != 1 {
		t.Fatalf("%d moves have begun", w.added)
	}
	for _, src := range w.s.Sources {
		w.stuck[src.ID] = src.Host("n4") != nil
		w.stalled[src.ID] = w.stuck[src.ID]
	}
	w.wantLoads(3, 3, 3, 3)
}

func TestLeadThatWasHandedOverStays(t *testing.T) {
	w := newWorld(t, "", "")
	for _, id := range w.attachMany(4) {
		w.must(id, &command.SetLead{Node: "n2", Term: w.s.View(id).Source.Term, Handover: true})
	}
	handedOver := slices.DeleteFunc(slices.Clone(w.s.Sources), func(src *fsm.Source) bool { return !src.HandedOver })
	w.converge()
	for _, src := range handedOver {
		if lead := w.s.View(src.ID).Source.Lead; lead != "n2" {
			t.Errorf("source %s is led by %s again", src.Name, lead)
		}
	}
	if _, led := w.loads(); len(handedOver) != 2 || led[0] != 2 {
		t.Errorf("%d leads were handed over, and the nodes lead %v sources", len(handedOver), led)
	}
}

func TestLastHostStaysWhenNoNodeIsActive(t *testing.T) {
	w := newWorld(t, "")
	id := w.attachMany(1)[0]
	w.join("n2", "")
	w.must("", &command.SetNodeState{ID: "n1", State: command.Draining})
	w.must("", &command.RemoveNode{ID: "n2"})
	w.down["n1"] = deadAfter
	w.round()
	if h := w.s.View(id).Source.Host("n1"); h == nil || h.Leaving {
		t.Errorf("the last host is retired\n%s", w)
	}
}

func TestDrainingStandbyIsAddedWhileAllHostsLeave(t *testing.T) {
	w := newWorld(t, make([]string, 4)...)
	w.must("", &command.SetReplicas{Replicas: 1})
	id := w.attachMany(1)[0]
	w.must(id, &command.SetHost{Node: "n2", Replaces: "n1"})
	w.must("", &command.RemoveNode{ID: "n2"})
	for _, node := range []string{"n1", "n3"} {
		w.must("", &command.SetNodeState{ID: node, State: command.Draining})
	}
	w.must(id, &command.SetStandbys{Standbys: command.Standbys{Names: []string{"n3"}}})
	w.wantHosts(id, "(n3) n4")
}

// Whatever happens in the middle of moves, no shard is lost, plans end, and they end where they should.
func TestRandomEvents(t *testing.T) {
	r := randtest.New(t)
	for range randtest.Rounds(40) {
		zones := []string{"a", "b", "c"}[:1+r.IntN(3)]
		w := newWorld(t, "a")
		w.attach(command.Standbys{})
		for event := range 60 {
			node, id := w.s.Nodes[r.IntN(len(w.s.Nodes))], w.s.Sources[r.IntN(len(w.s.Sources))].ID
			switch r.IntN(10) {
			case 0, 1:
				w.join(fmt.Sprintf("m%d", event), zones[r.IntN(len(zones))])
			case 2:
				if w.down[node.ID] == 0 && node.State == command.Active {
					w.attach(command.Standbys{})
				}
			case 3:
				w.down[node.ID] = []time.Duration{0, leadAfter, deadAfter}[r.IntN(3)]
			case 4:
				_ = w.try("", &command.SetNodeState{ID: node.ID, State: []command.NodeState{command.Active, command.Draining}[r.IntN(2)]})
			case 5:
				_ = w.try("", &command.RemoveNode{ID: node.ID})
			case 6:
				_ = w.try("", &command.SetReplicas{Replicas: r.IntN(4)})
			case 7:
				w.must(id, &command.SetStandbys{Standbys: []command.Standbys{{}, {Any: 2}, {Names: []string{node.Name}}}[r.IntN(3)]})
			case 8:
				w.must(id, &command.SetSize{Bytes: r.Uint64N(150) << 30})
			case 9:
				w.converge()
			}
			for range r.IntN(4) {
				w.round()
			}
		}
		clear(w.down)
		w.join("last", "a")
		w.converge()
		for _, src := range w.s.Sources {
			v := w.s.View(src.ID)
			for _, n := range w.s.Nodes {
				h, pinned := src.Host(n.ID), src.Standbys.Lists(n.Name)
				if pinned && h == nil || h != nil && (h.Leaving != (n.State == command.Draining) || h.Leaving && (!pinned || n.ID == src.Lead)) {
					t.Fatalf("node %s and source %s\n%s", n.Name, src.Name, w)
				}
			}
			for shard, a := range v.Map {
				if want := w.s.WantReplicas(); len(a.Full()) != want || len(a.Replicas) != want {
					t.Fatalf("shard %d of source %s: %+v\n%s", shard, src.Name, a, w)
				}
			}
		}
	}
}
