package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/raft"
)

// ErrNoLeader indicates that no change can be committed, because the voters lack a quorum.
var ErrNoLeader = errors.New("the cluster has no leader")

// RejectedError indicates that the state machine rejected a command.
type RejectedError = fsm.RejectedError

// proposeWait bounds a proposal whose context has no end.
const proposeWait = 15 * time.Second

// Propose commits a command through the leader, and waits until it is applied on this node. It returns a *RejectedError
// if the command is invalid in the current state. If the leader is lost, the command is proposed again, so every
// command must tolerate being applied twice.
func (c *Cluster) Propose(ctx context.Context, cmd command.Command) (Outcome, error) {
	cmd, err := c.seal(cmd)
	if err != nil {
		return Outcome{}, err
	}
	entry, err := c.encode(cmd)
	if err != nil {
		return Outcome{}, err
	}
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, proposeWait)
		defer cancel()
	}
	o, err := c.propose(ctx, entry)
	if err != nil {
		return o, fmt.Errorf("%s: %w", command.Name(cmd), err)
	}
	if c.raft.DiskError() != nil { // the entry is unlikely to arrive
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, fullDiskWait)
		defer cancel()
	}
	if _, err := c.Until(ctx, func(s *State) bool { return s.Index >= o.Index }); err != nil {
		return o, fmt.Errorf("%s was committed, but this node has not applied it yet: %w", command.Name(cmd), cmp.Or(c.raft.DiskError(), err))
	}
	if o.Refused != "" {
		return o, &RejectedError{Reason: o.Refused}
	}
	return o, nil
}

// encode makes the log entry of a command for this Cluster's source.
func (c *Cluster) encode(cmd command.Command) ([]byte, error) {
	cmd, err := command.In(c.source, cmd)
	if err != nil {
		return nil, err
	}
	return command.Encode(cmd)
}

// ProposeFor is like Propose for a command with a result.
func ProposeFor[T any](ctx context.Context, c *Cluster, cmd command.Command) (T, error) {
	var result T
	o, err := c.Propose(ctx, cmd)
	if err != nil {
		return result, err
	}
	return result, json.Unmarshal(o.Result, &result)
}

// ReadBarrier waits until this node has applied everything committed before the call.
func (c *Cluster) ReadBarrier(ctx context.Context) error {
	_, err := c.Propose(ctx, &command.Sync{})
	return err
}

// ReadIndex returns a log index that covers everything committed before the call, for comparison with State.Index. It
// needs a quorum, but does not wait for this node to catch up: the leader may take ten seconds to resume replication to
// a node that was unreachable.
func (c *Cluster) ReadIndex(ctx context.Context) (index uint64, err error) {
	entry, err := command.Encode(&command.Sync{})
	if err != nil {
		return 0, err
	}
	o, err := c.propose(ctx, entry)
	return o.Index, err
}

// fullDiskWait is how long a node with a full disk waits for a leader that can write the entry.
const fullDiskWait = 3 * time.Second

// answerTime is how long before its deadline a proposal stops waiting for a leader, at most.
const answerTime = 500 * time.Millisecond

// isAlmostOver reports whether a call that began at a time must end now for its error to reach a client in time.
func isAlmostOver(ctx context.Context, began time.Time) bool {
	deadline, ok := ctx.Deadline()
	return ok && time.Until(deadline) < min(answerTime, deadline.Sub(began)/10)
}

func (c *Cluster) propose(ctx context.Context, entry []byte) (Outcome, error) {
	for began := time.Now(); ; {
		o, err := c.try(ctx, entry, false)
		if err == nil && o.Err != nil {
			return o, o.Err
		}
		if err == nil || ctx.Err() != nil {
			return o, err
		}
		// Waiting longer would end in a time-out that hides the cause.
		if full := c.raft.DiskError(); full != nil && time.Since(began) > fullDiskWait {
			return o, full
		}
		if errors.Is(err, ErrNoLeader) && isAlmostOver(ctx, began) {
			return o, fmt.Errorf("%w; a majority of the voters must be up", err)
		}
		select {
		case <-ctx.Done():
			return o, err
		case <-c.Failed():
			return o, c.Err()
		case <-time.After(retryWait):
		}
	}
}

// try proposes once, here or at the leader.
func (c *Cluster) try(ctx context.Context, entry []byte, forwarded bool) (Outcome, error) {
	o, err := c.enterLog(ctx, entry)
	if !errors.Is(err, raft.ErrNotLeader) || forwarded {
		return o, err
	}
	leader := c.raft.Leader()
	if leader == "" || leader == c.id.ID {
		return o, fmt.Errorf("%w: %w", ErrNoLeader, err)
	}
	address := c.PageAddress(leader)
	if address == "" {
		return o, fmt.Errorf("%w: the leader's address is unknown", ErrNoLeader)
	}
	return c.cfg.Peers.Propose(ctx, address, entry, true)
}

// enterLog puts an entry into the log, as the leader. Reports of chunks go in together.
func (c *Cluster) enterLog(ctx context.Context, entry []byte) (Outcome, error) {
	if c.raft.Leads() && command.IsReport(entry) {
		cmd, err := command.Decode(entry)
		if err != nil {
			return Outcome{}, err
		}
		return c.gather(ctx, cmd.(*command.ReportChunks))
	}
	return c.raft.Apply(ctx, entry)
}

// HandlePropose is like Propose for another node.
func (c *Cluster) HandlePropose(ctx context.Context, entry []byte, forwarded bool) (Outcome, error) {
	if _, err := command.Decode(entry); err != nil { // what this release can't read must not enter the log through it
		return Outcome{}, err
	}
	o, err := c.try(ctx, entry, forwarded)
	return o, cmp.Or(err, o.Err)
}

// applyHere proposes as the leader.
func (c *Cluster) applyHere(ctx context.Context, cmd command.Command) (Outcome, error) {
	entry, err := c.encode(cmd)
	if err != nil {
		return Outcome{}, err
	}
	o, err := c.raft.Apply(ctx, entry)
	return o, cmp.Or(err, o.Err)
}
