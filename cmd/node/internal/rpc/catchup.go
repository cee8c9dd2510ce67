package rpc

import (
	"context"
	"errors"
	"strings"
	"time"

	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/latest"
	"everpage/cmd/node/internal/objectstore"
	"everpage/cmd/node/internal/reconcile"
	"everpage/cmd/node/internal/survey"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// staleness has the fields of pageapi.Resolution that say why commits may be missing.
type staleness struct {
	reason  string
	lagging bool
}

// catchUp implements pageapi.Target.CatchUp and AwaitReplay.
func (n *Services) catchUp(ctx context.Context, t *pageapi.Target) (stale staleness, err error) {
	lineage := n.pages.branch(t.Branch)
	switch {
	case n.cluster.State().Named.Number(lineage) != nil:
		return staleness{reason: n.catchUpBranch(ctx, lineage, t.CatchUp)}, nil
	case t.CatchUp > 0:
		t.Branch = 0 // a failover can move main meanwhile
		return n.home().catchUpMain(ctx, *t)
	case t.Anywhere:
		for _, b := range n.cluster.State().Branches {
			if r := n.follow.LocalReplay(b.Number); r.Replayed < r.End && r.Branch != lineage {
				return stale, replayError(r, false)
			}
		}
		return stale, nil
	}
	_, err = n.awaitReplay(ctx, lineage, t.LSN)
	return stale, err
}

func (n *Services) catchUpBranch(ctx context.Context, branch uint32, wait time.Duration) (stale string) {
	if wait == 0 {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	err := n.cluster.ReadBarrier(ctx) // this node may not know the latest epoch yet
	if err == nil {
		_, err = n.opt.Named.Newest(ctx, branch)
	}
	if err != nil {
		return "the latest commits of the branch could not be confirmed within the timeout"
	}
	if n.objects.EndsEarly(branch) && !n.objects.Temporary() {
		return objectstore.EndsEarlyText
	}
	return ""
}

// catchUpMain waits for the primary. If that fails, main must at least have all WAL of the cluster and its archive.
func (n *Services) catchUpMain(ctx context.Context, t pageapi.Target) (stale staleness, err error) {
	waiting, cancel := context.WithTimeout(ctx, t.CatchUp)
	defer cancel()
	wait := n.opt.Latest.Wait
	if t.RequireLatest || t.PresumeLost {
		wait = n.opt.Latest.WaitUnlessLost
	}
	reason := wait(waiting)
	if reason == nil {
		return stale, nil
	}
	doubts, err := n.awaitReplay(ctx, n.cluster.State().Main, 0)
	if replay, ok := errors.AsType[*pageapi.ReplayError](err); ok && replay.Growing && !t.AwaitReplay {
		err = nil // a node that lags behind a busy primary may never be done
	}
	if err == nil && t.RequireLatest {
		err = n.checkNewest(ctx)
	}
	if n.objects.Temporary() { // its caller asks for the end of the archive, and knows the losses
		return staleness{reason: strings.Join(doubts, ", and ")}, err
	}
	if n.objects.EndsEarly(n.cluster.State().Main) {
		doubts = append(doubts, objectstore.EndsEarlyText)
	}
	stale.reason = strings.Join(append([]string{reason.Error()}, doubts...), ", and ")
	stale.lagging = errors.Is(reason, latest.ErrBehind)
	return stale, err
}

// checkNewest fails unless every other host confirms that it has no more of main's WAL than this node has replayed.
func (n *Services) checkNewest(ctx context.Context) error {
	main := n.cluster.State().Main
	peers := survey.Ask(ctx, n.peers, n.cluster, main)
	end := peers.Newest().End()
	if n.follow.LocalReplay(main).Replayed < end {
		ctx, cancel := context.WithTimeout(ctx, replayWait)
		defer cancel()
		if n.store.Wait(ctx, main, end) != nil {
			return replayError(follow.Replay{Branch: main, Replayed: n.pages.Readable(main), End: end}, false)
		}
	}
	unknown := peers.Uncertain().Names()
	if len(unknown) == 0 {
		return nil
	}
	return pageapi.Errorf(pageapi.Unavailable, "later commits may be on nodes that cannot be reached, or are still starting: %s; "+
		"try again when they run, or accept the loss of such commits with --lsn %s", strings.Join(unknown, ", "), n.pages.Readable(main))
}

// refreshFiles captures the primary's configuration files, but does not wait long for a primary that is being replaced.
func (n *Services) refreshFiles(ctx context.Context, branch uint32, at pg.LSN) (current bool) {
	if n.opt.Latest.SeemsLost() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, lostFilesWait)
		defer cancel()
	}
	return n.follow.Config.Refresh(ctx, branch, at)
}

const lostFilesWait = 100 * time.Millisecond

// replayWait is how long a call waits for a replay before it reports the progress to the client.
const replayWait = time.Second

// awaitReplay waits briefly for the known WAL of a lineage, up to an LSN unless that is 0.
func (n *Services) awaitReplay(ctx context.Context, lineage uint32, upTo pg.LSN) (doubts []string, err error) {
	if upTo != 0 && n.pages.Readable(lineage) >= upTo {
		return nil, nil
	}
	r := n.follow.ClusterReplay(ctx, lineage)
	if upTo != 0 && r.Branch == lineage && r.End >= upTo {
		r.End = upTo
		r.Partial = false
		r.ArchiveErr = nil
	}
	if !r.Done() {
		ctx, cancel := context.WithTimeout(ctx, replayWait)
		defer cancel()
		_ = n.store.Wait(ctx, r.Branch, r.End) // the progress tells the outcome
		r.Replayed = max(r.Replayed, n.pages.Readable(r.Branch))
	}
	if r.ArchiveErr != nil {
		r.Doubts = append(r.Doubts, r.ArchiveErr.Error())
	}
	if r.Done() {
		return r.Doubts, n.checkArchive(r)
	}
	arriving := n.follow.Status().State == follow.StateStreaming || n.objects.ReadOnly() // the owner keeps archiving
	growing := arriving && !r.Partial && r.Branch == n.cluster.State().Main
	return r.Doubts, replayError(r, growing)
}

// checkArchive fails if the archive may have commits that a finished replay lacks, and that are not known to be lost.
//
// An outage of the object store is no such case once the node has reconciled: the nodes then wrote the archive's end
// themselves. Nor is it while WAL arrives from the primary, which is ahead of any archive.
func (n *Services) checkArchive(r follow.Replay) error {
	if r.ArchiveErr == nil || n.objects.EndsEarly(r.Branch) {
		return nil
	}
	remedy := "recover again into an empty directory"
	if n.objects.Temporary() {
		remedy = "run the command again"
	}
	if errors.Is(r.ArchiveErr, follow.ErrArchiveUnchecked) {
		if n.objects.State() == reconcile.Reconciled || n.follow.Status().State == follow.StateStreaming {
			return nil
		}
		remedy = "retry when it responds"
	}
	return pageapi.Errorf(pageapi.Unavailable, "the latest state is unknown, because %w; %s, or choose LSN %s as the target",
		pageapi.WithReason(reasonOf(r.ArchiveErr), r.ArchiveErr), remedy, r.Replayed)
}

// checkReplayed fails while this node has WAL on its disk that it must replay for a lineage. For a branch, that is the
// WAL of its source up to the fork.
func (n *Services) checkReplayed(lineage uint32) error {
	named := n.cluster.State().Named
	for b := named.Number(lineage); b != nil; b = named.Number(lineage) {
		if n.pages.Readable(b.Parent) >= b.Fork {
			return nil
		}
		lineage = b.Parent
	}
	if r := n.follow.LocalReplay(lineage); !r.Done() {
		return replayError(r, false)
	}
	return nil
}

func replayError(r follow.Replay, growing bool) error {
	cause := &pageapi.ReplayError{Branch: r.Branch, Replayed: r.Replayed, End: r.End, Growing: growing}
	return &pageapi.Error{Code: pageapi.Unavailable, Err: cause}
}
