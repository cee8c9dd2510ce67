package rpc

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// branchViews caches the Services of the branches that are in use.
type branchViews struct {
	mu     sync.Mutex
	byName map[string]*Services
}

// maxViews bounds the cache. Each entry holds on to a state of the cluster.
const maxViews = 64

// forBranch returns Services that answer from the same parts, and for which main is a branch.
func (n *Services) forBranch(name string) *Services {
	n.views.mu.Lock()
	defer n.views.mu.Unlock()
	if v := n.views.byName[name]; v != nil {
		return v
	}
	if n.views.byName == nil || len(n.views.byName) >= maxViews {
		n.views.byName = map[string]*Services{}
	}
	opt := n.opt
	opt.Cluster = cluster.ForBranch(n.cluster, name)
	v := newServices(opt)
	v.isBranch, v.parent, v.began, v.pages.maps = true, n, n.began, n.pages.maps
	v.pages.askForFiles = func(context.Context, uint32, pg.LSN) bool { return true } // they are those at the fork
	n.views.byName[name] = v
	return v
}

// home is the Services of the source itself.
func (n *Services) home() *Services {
	if n.isBranch {
		return n.parent
	}
	return n
}

// behind explains why an LSN is not readable yet.
func (n *Services) behind(branch uint32, lsn pg.LSN) string {
	if n.cluster.State().Named.Number(branch) != nil {
		return n.opt.Named.Behind(branch)
	}
	return n.follow.Behind(branch, lsn)
}

// awaitLatest waits until this node can say what is latest on a branch.
func (n *Services) awaitLatest(ctx context.Context, branch uint32) error {
	if n.cluster.State().Named.Number(branch) == nil {
		return n.awaitPromises(ctx, branch)
	}
	ctx, cancel := context.WithTimeout(ctx, resolveWait)
	defer cancel()
	err := n.opt.Named.AwaitLatest(ctx, branch)
	if errors.Is(err, context.DeadlineExceeded) {
		return pageapi.Errorf(pageapi.Unavailable, "the latest state of the branch is not readable yet: %s", n.opt.Named.Behind(branch))
	}
	return coded(err)
}

// refuseWAL keeps the source's WAL from being taken for that of a branch, which has the same LSNs.
func (n *Services) refuseWAL(branch uint32) error {
	if b := n.cluster.State().Named.Number(n.pages.branch(branch)); b != nil {
		return pageapi.StatusError(pageapi.Errorf(pageapi.NotFound, "the WAL of branch %q is not kept", b.Name))
	}
	return nil
}

// shownBranches are the branches that a listing of this source or branch has.
func (n *Services) shownBranches() (shown []uint32) {
	if !n.isBranch {
		return n.store.Branches()
	}
	s := n.cluster.State()
	if b := s.Named.Number(s.Main); b != nil {
		for _, l := range append(s.Named.Earlier(b), b) {
			if _, here := n.store.Progress(l.Number); here {
				shown = append(shown, l.Number)
			}
		}
	}
	return shown
}

// checkBranchesWithout fails if a branch of any source might lose acknowledged commits with a node.
func (n *Services) checkBranchesWithout(ctx context.Context, node string) error {
	running := n.opt.Server.Running()
	for _, view := range n.cluster.State().Views() {
		atRisk := func(b *command.NamedBranch) bool { return b.Open() != nil || b.End > b.BackedUp() }
		if view.Node(node) == nil || !slices.ContainsFunc(view.Named, atRisk) {
			continue
		}
		i := slices.IndexFunc(running, func(r *Services) bool { return r.source.ID == view.Source.ID })
		if i < 0 {
			return fmt.Errorf("it hosts branches of source %q, which only another host of that source can check (--server)", view.SourceName())
		}
		if err := running[i].opt.Named.CheckRedundant(ctx, node); err != nil {
			return err
		}
	}
	return nil
}
