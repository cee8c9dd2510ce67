package pageapi

import (
	"context"
	"strings"
	"testing"

	"everpage/cluster/placement"
	"everpage/cluster/placement/placementtest"
	"everpage/wal/pg"
)

func singleMap(n *fakeNode, epoch uint64, others ...string) *placement.Map {
	m := placementtest.Single(placement.Node{Name: n.address, Address: n.address}, 64, 16)
	m.Epoch, m.Others = epoch, others
	return m
}

func TestSourceInAFrame(t *testing.T) {
	for _, c := range []struct {
		source string
		branch uint32
		want   string
	}{
		{"", 0, ""}, {"billing", 3, "billing"}, {"shop", 0, "shop"}, {DefaultSource, 3, DefaultSource},
	} {
		b := (&query{at: Position{Branch: c.branch}, rel: testRel, blocks: []pg.BlockNumber{9}, source: c.source}).append(nil)
		if q, err := parseQuery(b); err != nil || q.source != c.want || q.at.Main || len(q.blocks) != 1 || q.blocks[0] != 9 {
			t.Errorf("%+v arrives as %+v, %v", c, q, err)
		}
	}
}

// A fake node ignores which source a request names, as one with a routing bug would.
func TestResponsesOfAnotherSourceAreRefused(t *testing.T) {
	for _, c := range []struct{ want, got string }{{"billing", "shop"}, {"billing", DefaultSource}, {"billing", ""}, {DefaultSource, "shop"}} {
		n := newFakeNode(t)
		n.become(t, Identity{Cluster: "a", Source: c.want}, 1, singleMap(n, 1))
		client := newTestClient(t, n.address) // it names no source, and stays with the first
		if err := readOne(t.Context(), client, 500, 3); err != nil || client.Source() != c.want {
			t.Fatalf("%+v: source %q, %v", c, client.Source(), err)
		}
		n.become(t, Identity{Cluster: "a", Source: c.got}, 1, singleMap(n, 1))
		until(t, "the page is refused", func() bool {
			err := readOne(t.Context(), client, 500, 3)
			if err == nil {
				t.Fatalf("%+v: a page was accepted", c)
			}
			return CodeOf(err) == Corrupt
		})
		late := newTestClient(t, n.address)
		late.UseSource(c.want)
		if _, _, err := late.Admin(t.Context()); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: a new client gets %v", c, err)
		}
	}
}

func TestCallsRequireTheSourceInTheResponse(t *testing.T) {
	n := newFakeNode(t)
	n.become(t, Identity{Cluster: "a", Source: "billing"}, 1, singleMap(n, 1))
	client := newTestClient(t, n.address)
	_, _, unaryErr := client.RelSize(t.Context(), Position{LSN: 500}, testRel)
	_, streamErr := client.Relations(t.Context(), Position{LSN: 500}, func(pg.RelFork, pg.BlockNumber) error {
		t.Error("a relation was accepted")
		return nil
	})
	for _, err := range []error{unaryErr, streamErr} {
		if err == nil || !strings.Contains(err.Error(), `not for source "billing"`) {
			t.Errorf("got %v", err)
		}
	}
}

func TestAClientWaitsForTheFirstSource(t *testing.T) {
	n := newFakeNode(t)
	cluster := n.become(t, Identity{Cluster: "a", Source: DefaultSource, SourceUnused: true}, 1, singleMap(n, 7))
	client := newTestClient(t, n.address)
	if _, err := client.Map(t.Context()); err != nil || client.Source() != "" {
		t.Fatalf("source %q, %v", client.Source(), err)
	}
	n.shardMap.Store(singleMap(n, 1))
	cluster.id.Store(&Identity{Cluster: "a/1", Source: "billing"})
	if m, err := client.Map(t.Context()); err != nil || m.Epoch != 1 || client.Source() != "billing" {
		t.Fatalf("source %q, map %+v, %v", client.Source(), m, err)
	}
}

// The client knows one address, and that node dies. The first call afterwards must succeed.
func TestASourceIsFoundAfterItsHostDied(t *testing.T) {
	for name, call := range map[string]func(context.Context, *Client) error{
		"page": func(ctx context.Context, c *Client) error { return readOne(ctx, c, 500, 3) },
		"size": func(ctx context.Context, c *Client) error {
			_, _, err := c.RelSize(ctx, Position{LSN: 500}, testRel)
			return err
		},
		"target": func(ctx context.Context, c *Client) error {
			_, err := c.Resolve(ctx, Target{})
			return err
		},
	} {
		first, next := newFakeNode(t), newFakeNode(t)
		first.shardMap.Store(singleMap(first, 1, next.address))
		next.shardMap.Store(singleMap(next, 2, first.address))
		client := newTestClient(t, first.address)
		if err := call(t.Context(), client); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		first.kill()
		if err := call(t.Context(), client); err != nil {
			t.Errorf("%s after the host died: %v", name, err)
		}
	}
}
