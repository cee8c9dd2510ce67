package fsm

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"everpage/cluster/command"
	"everpage/cluster/placement"
	"everpage/deploy/test/randtest"
)

const shopID = "5a"

// hostsTest is a cluster of the nodes a, b and c. Source shop has a history on a, and b is a host without shards.
type hostsTest struct {
	t *testing.T
	s *State
}

func newHostsTest(t *testing.T) *hostsTest {
	h := &hostsTest{t, &State{}}
	h.do(&command.MakeCluster{ID: "c", Name: "main", Format: Format, Shards: 2, SegmentBlocks: 16}, "")
	for _, id := range []string{"a", "b", "c"} {
		h.do(&command.PutNode{ID: id, Name: id, PageAddress: id, Format: Format}, "")
	}
	h.do(&command.AddSource{Name: "shop", ID: shopID, Hosts: []string{"a", "b"}, Attach: &command.Attach{
		Conninfo: "x", SystemIdentifier: 1, Major: 17, WALSegmentSize: 1 << 24, Importer: "a",
	}}, "")
	h.do(&command.SetBranch{Timeline: 1, Start: 8, Importer: "a", Imported: true, Main: true}, "")
	return h
}

func (h *hostsTest) shop() *State { return h.s.View(shopID) }

func (h *hostsTest) try(c command.Command) (err error) {
	if c, err = command.In(shopID, c); err == nil {
		h.s, _, err = h.s.Apply(h.s.Index+1, c)
	}
	return err
}

// do applies a command, which must be refused with a text unless that is empty.
func (h *hostsTest) do(c command.Command, refusal string) {
	h.t.Helper()
	if err := h.try(c); (err == nil) != (refusal == "") || err != nil && !strings.Contains(err.Error(), refusal) {
		h.t.Fatalf("%s %+v: %v, want %q", command.Name(c), c, err, refusal)
	}
}

func (h *hostsTest) copyTo(node string) {
	for shard := range placement.Shard(2) {
		h.do(&command.AddReplica{Of: command.Of{Shard: shard}, Node: node}, "")
		r := h.shop().Map[shard].Replica(node)
		if r.Role != joining {
			h.t.Fatalf("a replica of a history is added as %s", r.Role)
		}
		h.do(&command.ReplicaReady{Of: command.Of{Shard: shard}, Node: node, Since: r.Since}, "")
	}
}

func (h *hostsTest) wantLeft(v *State, slots ...string) {
	h.t.Helper()
	if !slices.EqualFunc(v.Left, slots, func(l LeftSlot, slot string) bool { return l.Slot == slot }) {
		h.t.Fatalf("slots %+v are left, want %v", v.Left, slots)
	}
}

func TestHostLeavesOnlyWhenNothingNeedsIt(t *testing.T) {
	h := newHostsTest(t)
	remove := func(refusal string) {
		t.Helper()
		h.do(&command.RemoveHost{Node: "a", Epoch: h.shop().MapEpoch}, refusal)
	}
	h.do(&command.AddReplica{Node: "c"}, "no such node")
	h.do(&command.SetLead{Node: "c", Term: 1}, "does not host")
	h.do(&command.SetHost{Node: "x"}, "not a member")
	h.do(&command.SetHost{Node: "b", Leaving: true, Replaces: "a"}, "no host that stays")
	remove("still needs")
	epoch := h.shop().MapEpoch
	if h.do(&command.SetHost{Node: "c", Replaces: "a"}, ""); h.shop().MapEpoch <= epoch || h.shop().Node("a").State != command.Draining {
		t.Fatalf("after a move has begun: %+v", h.shop())
	}
	h.do(&command.SetLead{Node: "b", Term: 7}, "concurrently")
	h.do(&command.SetLead{Node: "b", Term: 1}, "")
	remove("still needs") // its replicas
	h.copyTo("b")
	h.do(&command.DropReplica{Node: "a"}, "")
	h.do(&command.DropReplica{Of: command.Of{Shard: 1}, Node: "a"}, "")
	epoch = h.shop().MapEpoch
	h.do(&command.SetStandbys{Standbys: command.Standbys{Names: []string{"A"}}}, "")
	remove("still needs")
	h.do(&command.SetStandbys{}, "")
	h.do(&command.RemoveHost{Node: "a", Epoch: epoch}, "epoch") // it may have acknowledged more in between
	h.do(&command.SetLead{Node: "a", Term: 2}, "")
	remove("still needs")
	h.do(&command.SetLead{Node: "b", Term: 3}, "")
	remove("")
	remove("")
	h.wantLeft(h.shop(), "everpage_main_shop_a")
	if h.do(&command.SetHost{Node: "a"}, ""); h.shop().Source.Host("a").Since != h.s.Index {
		t.Errorf("the second stay is %+v at index %d", h.shop().Source.Host("a"), h.s.Index)
	}
	if _, _, err := h.s.Apply(h.s.Index+1, &command.SetHost{Node: "a"}); err == nil {
		t.Error("the default source got a host")
	}
}

func TestRemoveNodeCoversSources(t *testing.T) {
	h := newHostsTest(t)
	replace := &command.PutNode{ID: "a2", Name: "a", PageAddress: "a", Format: Format, ReplacesDeadNodeOfSameName: true}
	h.do(&command.RemoveNode{ID: "a"}, `shard 0 of source "shop"`)
	h.do(replace, `shard 0 of source "shop"`)
	h.copyTo("b")
	h.do(replace, "")
	if v := h.shop(); len(v.Nodes) != 1 || v.Source.Lead != "b" || v.Source.Term != 2 || len(v.Map[0].Replicas) != 1 {
		t.Fatalf("after a was replaced: %+v", v)
	}
	h.wantLeft(h.shop(), "everpage_main_shop_a")
	h.do(&command.RemoveNode{ID: "b", Force: true}, "")
	if v := h.shop(); len(v.Nodes) != 1 || v.Source.Lead != "a2" || len(v.Map[0].Replicas) != 0 || v.Main == 0 {
		t.Fatalf("after the last host was removed: %+v", v)
	}
}

func TestAloneCoversSources(t *testing.T) {
	h := newHostsTest(t)
	slot := func(name string) (string, error) { return name, nil }
	for _, node := range []string{"b", "c"} {
		if _, err := h.s.Alone(node, "new", slot); err == nil || !strings.Contains(err.Error(), "--abandon-source shop") {
			t.Errorf("%s goes on without the source: %v", node, err)
		}
	}
	for node, source := range map[string]string{"a": "shop", "b": "default", "c": "typo"} {
		if _, err := Abandon(h.s, node, []string{source}); err == nil {
			t.Errorf("%s abandons source %s", node, source)
		}
	}
	if s, err := Abandon(h.s, "c", []string{"shop"}); err != nil || len(s.Sources) != 0 || len(h.s.Sources) != 1 {
		t.Errorf("abandoned: %+v, %v", s, err)
	}
	h.copyTo("b")
	s, err := h.s.Alone("b", "new", slot)
	if err != nil {
		t.Fatal(err)
	}
	v := s.View(shopID)
	if !slices.Equal(v.Source.Hosts, []Host{{Node: "b"}}) || v.Source.Lead != "b" || v.Source.Term != 2 || !slices.Equal(v.Map[1].Serving(), []string{"b"}) {
		t.Errorf("alone: %+v", v)
	}
	h.wantLeft(v, "everpage_main_shop_a")
}

// No sequence of commands separates a source's replicas, lead or importer from its hosts, or changes an earlier state.
func TestRandomCommandsKeepHostsConsistent(t *testing.T) {
	r := randtest.New(t)
	for range randtest.Rounds(30) {
		h := newHostsTest(t)
		for range 300 {
			before := h.shop()
			whole := h.s
			encoded, _ := whole.Encode()
			node := func() string { return whole.Nodes[r.IntN(len(whole.Nodes))].ID }
			c := []command.Command{
				draw(r, before), draw(r, before), draw(r, before),
				&command.PutNode{ID: fmt.Sprintf("id%d", r.IntN(6)), Name: fmt.Sprint(r.IntN(6)), PageAddress: "h", Format: Format, ReplacesDeadNodeOfSameName: true},
				&command.RemoveNode{ID: node(), Force: r.IntN(4) == 0},
				&command.SetHost{Node: node(), Leaving: r.IntN(2) == 0},
				&command.SetHost{Node: node(), Replaces: node()},
				&command.RemoveHost{Node: node(), Epoch: before.MapEpoch},
				&command.SetLead{Node: node(), Term: before.Source.Term},
			}[r.IntN(9)]
			if err := h.try(c); err != nil && strings.Contains(err.Error(), "can't be carried out") {
				t.Fatal(err)
			}
			v := h.shop()
			again, _ := whole.Encode()
			stray := slices.ContainsFunc(v.Map, func(a Assignment) bool {
				return slices.ContainsFunc(a.Replicas, func(r Replica) bool { return v.Node(r.Node) == nil })
			})
			if stray || !bytes.Equal(encoded, again) || len(v.Nodes) != len(v.Source.Hosts) || v.Node(v.Source.Lead) == nil ||
				v.Follow.Importer != "" && v.Node(v.Follow.Importer) == nil ||
				!slices.Equal(v.Source.Hosts, before.Source.Hosts) && v.MapEpoch <= before.MapEpoch ||
				v.Source.Lead != before.Source.Lead && v.Source.Term <= before.Source.Term {
				t.Fatalf("%s %+v\nbefore: %+v\nafter: %+v", command.Name(c), c, before, v)
			}
		}
	}
}
