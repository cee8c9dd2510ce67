package node

import (
	"context"
	"errors"

	"everpage/cmd/node/internal/follow"
)

// Restarting reports whether the context that [Run] passed to its function has ended because the node is starting over.
// It does so to replace a history whose missing WAL is no longer available, and when it has started on a full disk that
// now has room.
func Restarting(ctx context.Context) bool { return startsOver(context.Cause(ctx)) }

func startsOver(err error) bool {
	_, stranded := errors.AsType[*follow.StrandedError](err)
	return stranded || errors.Is(err, errRoomAgain) || errors.Is(err, errUpgraded)
}

// discardStranded deletes the local copy of a history, if a source has stopped for that reason. The source's page store
// must be closed, so that no read, upload or collection can see a lineage vanish and return.
func (n *node) discardStranded(ctx context.Context, id string, stopped error) {
	stranded, ok := errors.AsType[*follow.StrandedError](stopped)
	if !ok {
		return
	}
	log := n.sourceLog(n.cluster.State().View(id).Source)
	if err := n.discard(ctx, id, stranded); err != nil {
		log.Error("could not discard the outdated history; trying again after a restart", "error", err)
		return
	}
	log.Warn("discarded the outdated history; refilling this node from the others", "reason", stranded)
}

func (n *node) discard(ctx context.Context, id string, stranded *follow.StrandedError) (err error) {
	s, err := n.openSource(id, nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.store.Close()) }()
	return stranded.Discard(ctx, s.store)
}
