package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
)

func unchecked(context.Context) error { return nil }

// wantExcluded waits until a node must stop, and checks that it cannot start again.
func wantExcluded(t *testing.T, n *node, reason string) {
	t.Helper()
	eventually(t, n.cfg.Name+" is excluded", func() bool { return n.Exclusion() != nil })
	n.kill()
	c, err := cluster.Start(t.Context(), n.cfg)
	if err == nil {
		c.Close()
		t.Fatal("it started again")
	}
	if !strings.Contains(err.Error(), reason) {
		t.Fatalf("got %q, want %q in it", err, reason)
	}
}

// agree commits a change through the first node, and waits until all have it.
func agree(t *testing.T, retention time.Duration, nodes ...*node) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := nodes[0].Propose(ctx, &command.SetRetention{Retention: retention}); err != nil {
		t.Fatal(err)
	}
	for _, n := range nodes {
		until(t, n, "the change arrives", func(s *cluster.State) bool { return s.Retention == retention })
	}
}

func TestRemovedNodeStaysRemoved(t *testing.T) {
	for _, c := range []struct {
		name             string
		removed, through int
		down             bool
	}{
		{"a follower", 2, 0, false},
		{"a follower through itself", 2, 2, false},
		{"the leader through itself", 0, 0, false},
		{"a node that is down", 2, 0, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			_, nodes := three(t)
			agree(t, time.Minute, nodes...)
			gone, stays := nodes[c.removed], nodes[1]
			id := gone.ID()
			if c.down {
				gone.kill()
			}
			if err := nodes[c.through].RemoveMember(t.Context(), command.RemoveNode{ID: id}, unchecked); err != nil {
				t.Fatal(err)
			}
			if c.down {
				gone.again(t)
			}
			wantExcluded(t, gone, "was removed")
			late := &command.PutNode{ID: id, Name: gone.cfg.Name, PageAddress: "elsewhere", Format: stays.State().Format}
			if _, err := stays.Propose(t.Context(), late); !errors.As(err, new(*cluster.RejectedError)) {
				t.Fatalf("a delayed announcement: %v", err)
			}
			gone.cfg.Dir = t.TempDir()
			gone.cfg.Join = []string{stays.cfg.Page}
			gone.again(t)
			agree(t, time.Hour, nodes...)
		})
	}
}

func TestOnlyVoterMayStopOnceItIsRemoved(t *testing.T) {
	t.Parallel()
	w := newWire()
	a := start(t, w, config(t, w, "n1"))
	b := start(t, w, config(t, w, "n2", "page-n1"))
	if err := b.RemoveMember(t.Context(), command.RemoveNode{ID: a.ID()}, unchecked); err != nil {
		t.Fatal(err)
	}
	a.kill()
	agree(t, time.Hour, b)
}

func TestOvertakenRemovalIsCheckedAgain(t *testing.T) {
	t.Parallel()
	_, nodes := three(t)
	a, b, c := nodes[0], nodes[1], nodes[2]
	errNeeded := errors.New("n2 is the last standby")
	err := b.RemoveMember(t.Context(), command.RemoveNode{ID: b.ID()}, func(ctx context.Context) error {
		if b.State().Node(c.ID()) == nil {
			return errNeeded
		}
		return a.RemoveMember(ctx, command.RemoveNode{ID: c.ID()}, unchecked) // just after this check has passed
	})
	if !errors.Is(err, errNeeded) || b.State().Node(b.ID()) == nil {
		t.Fatalf("got %v, with the members %+v", err, b.State().Nodes)
	}
}

func TestAllAddressesChange(t *testing.T) {
	for name, raftOf := range map[string]func(next string) string{
		"to new ones":     func(string) string { return "127.0.0.2:0" },
		"to each other's": func(next string) string { return next },
	} {
		t.Run(name, func(t *testing.T) { // not in parallel: another test could take the ports
			_, nodes := three(t)
			agree(t, time.Minute, nodes...)
			before := nodes[0].State().Nodes
			for _, n := range nodes {
				n.kill()
			}
			for i, n := range nodes {
				n.cfg.Page = fmt.Sprint("moved-", i)
				n.cfg.Raft = raftOf(before[(i+1)%3].RaftAddress)
				n.cfg.Gossip = "127.0.0.2:0"
				n.cfg.Join = []string{"moved-0"}
				n.again(t)
			}
			agree(t, time.Hour, nodes...)
			eventually(t, "the state and Raft have the new addresses", func() bool {
				servers, _ := nodes[0].Servers()
				for _, server := range servers {
					n := nodes[0].State().Node(server.ID)
					if !strings.HasPrefix(n.PageAddress, "moved-") || n.RaftAddress != server.Address {
						return false
					}
				}
				return len(servers) == 3
			})
		})
	}
}

func TestSingleNodeMoves(t *testing.T) {
	t.Parallel()
	w := newWire()
	a := start(t, w, config(t, w, "n1"))
	a.kill()
	a.cfg.Page, a.cfg.Raft, a.cfg.Gossip = "moved", "127.0.0.2:0", "127.0.0.2:0"
	a.again(t)
	agree(t, time.Hour, start(t, w, config(t, w, "n2", "moved")), a)
}

// snapshot copies a node's directory, and returns a function that restarts the node on the copy.
func snapshot(t *testing.T, n *node) (setBack func()) {
	t.Helper()
	n.kill()
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS(n.cfg.Dir)); err != nil {
		t.Fatal(err)
	}
	n.again(t)
	return func() {
		n.kill()
		n.cfg.Dir = dir
		n.again(t)
	}
}

func TestVoterIsSetBack(t *testing.T) {
	t.Parallel()
	_, nodes := three(t)
	agree(t, time.Minute, nodes...)
	setBack := snapshot(t, nodes[2])
	agree(t, time.Hour, nodes...)
	setBack()
	until(t, nodes[2], "it catches up", func(s *cluster.State) bool { return s.Retention == time.Hour })
	nodes[0].kill()
	agree(t, 2*time.Hour, nodes[1:]...)
}

func TestNodeIsSetBackToWhenItWasAlone(t *testing.T) {
	t.Parallel()
	w := newWire()
	a := start(t, w, config(t, w, "n1"))
	setBack := snapshot(t, a)
	b := start(t, w, config(t, w, "n2", "page-n1"))
	c := start(t, w, config(t, w, "n3", "page-n1"))
	eventually(t, "three voters", func() bool { return voters(t, b) == 3 && voters(t, c) == 3 })
	setBack()
	wantExcluded(t, a, "set back")
	agree(t, time.Hour, b, c)

	a.cfg.Dir = t.TempDir()
	a.cfg.Join = []string{b.cfg.Page}
	a.again(t)
	agree(t, 2*time.Hour, a, b, c)
}
