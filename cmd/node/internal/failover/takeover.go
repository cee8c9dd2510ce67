package failover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/objectstore"
	"everpage/cmd/node/internal/succession"
	"everpage/wal/pg"
)

// This file has the fence of all take-overs, and coordinates those of "everpage restore".

const (
	// takeOverQuorumWait ends before the client's timeout, after which that could not tell whether there is a fence.
	takeOverQuorumWait = 20 * time.Second
	// takeOverStoreWait bounds the wait for the object store. A lost primary must come back even while that is away.
	takeOverStoreWait = 5 * time.Second
)

// Request describes a successor. See takeover.Request for its fields.
type Request struct {
	ID, Holder, Address          string
	HasTarget, Mount, KeepsLimit bool
}

// Fence is the outcome of a take-over that is not refused.
type Fence struct {
	Branch         uint32
	End            pg.LSN // of main's WAL
	PrimaryAnswers bool
	Clean          bool    // the WAL ends with the shutdown checkpoint of a mounted primary
	Shutdown       pg.LSN  // that checkpoint
	Setting        *string // synchronous_standby_names as last seen
	NodeSlots      []string
	Warnings       []string
}

// UnliftedError is a refusal after which the fence may remain. Any other error of a take-over has left none.
type UnliftedError struct{ Cause, LiftErr error }

func (e *UnliftedError) Error() string {
	return fmt.Sprintf("%v; could not lift the fence: %v", e.Cause, e.LiftErr)
}

// admit checks a request, and returns a current state.
func (c *Coordinator) admit(ctx context.Context, req Request) (*cluster.State, error) {
	syncing, cancel := context.WithTimeout(ctx, takeOverQuorumWait)
	defer cancel()
	if err := c.cluster.ReadBarrier(syncing); err != nil {
		return nil, follow.StateErrorf("a take-over requires a majority of the voters: %v", err)
	}
	s := c.cluster.State()
	if err := s.CheckTakeOver(); err != nil {
		return nil, err
	}
	if req.Address != "" {
		if err := s.CheckSuccessorAddress(); err != nil {
			return nil, err
		}
	}
	if req.KeepsLimit {
		if err := c.CheckKeepsLimit(s, s.Main); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// CheckTakeOver changes nothing. It is meant for a planned move, so it assumes that the primary is shut down first.
func (c *Coordinator) CheckTakeOver(ctx context.Context, req Request) (Fence, error) {
	s, err := c.admit(ctx, req)
	if err != nil {
		return Fence{}, err
	}
	now := assess(s, c.askWitnesses(ctx, s, s.Nodes, "", nil))
	old := mountedPrimaryOf(c.cluster.State())
	if err := c.checkTakeOver(s, req, now.OnceStopped(), old); err != nil {
		return Fence{}, err
	}
	clean := old.IsMount() && !req.HasTarget && (now.PrimaryAnswers || old.Mount.Shutdown != 0)
	fence := c.describe(s, req, now, clean)
	fence.Warnings = append(fence.Warnings, replacementWarnings(s, req)...)
	return fence, nil
}

// TakeOver assesses the evidence of the nodes twice: before the fence, so that a refusal disturbs nothing, and after it, which
// is the proof.
func (c *Coordinator) TakeOver(ctx context.Context, req Request) (Fence, error) {
	s, err := c.admit(ctx, req)
	if err != nil {
		return Fence{}, err
	}
	before := assess(s, c.askWitnesses(ctx, s, s.Nodes, "", nil))
	if err := c.checkTakeOver(s, req, before, mountedPrimaryOf(c.cluster.State())); err != nil {
		return Fence{}, err
	}
	begin := &command.BeginTakeOver{FollowEpoch: s.Follow.Epoch, Address: req.Address}
	begin.TakeOver = command.TakeOver{ID: req.ID, Holder: req.Holder, BeganUS: time.Now().UnixMicro()}
	return c.fence(ctx, s, req, begin, func() (Fence, error) { return c.collectFences(ctx, req, before) })
}

// fence begins a take-over that was checked in a state, and lifts its fence again if collect fails.
func (c *Coordinator) fence(ctx context.Context, s *cluster.State, req Request, begin *command.BeginTakeOver, collect func() (Fence, error)) (Fence, error) {
	if _, err := c.cluster.Propose(ctx, begin); err != nil {
		return Fence{}, err
	}
	fence, err := collect()
	if err != nil {
		if _, liftErr := c.cluster.Propose(context.WithoutCancel(ctx), &command.RevokeTakeOver{ID: req.ID}); liftErr != nil {
			return Fence{}, &UnliftedError{Cause: err, LiftErr: liftErr}
		}
		for _, warning := range replacementWarnings(s, req) { // lifting the fence does not revive the earlier one
			err = fmt.Errorf("%w; nevertheless, %s", err, warning)
		}
		return Fence{}, err
	}
	fence.Warnings = append(fence.Warnings, replacementWarnings(s, req)...)
	c.releaseNeverStarted(ctx)
	return fence, nil
}

// releaseNeverStarted ends the leases that fsm.NeverStarted describes. After a failure, the next take-over does.
func (c *Coordinator) releaseNeverStarted(ctx context.Context) {
	err := c.endLeases(ctx, func(s *cluster.State, l fsm.Lease) bool { return fsm.NeverStarted(s, l.Mount.Mount) })
	if err != nil {
		c.opt.Log.Warn("could not end the leases of directories that were never started", "error", err)
	}
}

// replacementWarnings names the pending take-over of a state, which a request revokes.
func replacementWarnings(s *cluster.State, req Request) []string {
	replaced := s.TakeOvers.Pending
	if replaced.ID == "" || replaced.Holder == req.Holder {
		return nil
	}
	return []string{fmt.Sprintf("this replaces the take-over by %s, which will never be followed; "+
		"stop any server there, whose commits this directory lacks", replaced.Holder)}
}

// collectFences waits for the fence on each node that responded before it, and returns the end of their WAL.
func (c *Coordinator) collectFences(ctx context.Context, req Request, before succession.Assessment) (Fence, error) {
	s := c.cluster.State()
	after := before
	if s.Follow.HasPrimary() { // otherwise no node streams
		responsive := slices.DeleteFunc(slices.Clone(s.Nodes), func(node fsm.Node) bool { return slices.Contains(before.Silent, node.Name) })
		after = before.Confirm(hostNames(s), c.askWitnesses(ctx, s, responsive, req.ID, nil))
	}
	old := mountedPrimaryOf(c.cluster.State())
	confirmed := false
	switch {
	case req.HasTarget || after.PrimaryAnswers || !old.IsMount():
	case fsm.IsManaged(s) && s.Primary.Shutdown != 0: // an agent cannot resume its server behind the fence
		old.Mount.Shutdown, confirmed = s.Primary.Shutdown, true
	default:
		var shutdown pg.LSN
		shutdown, confirmed = c.confirmShutdown(ctx, old, req.ID)
		if confirmed {
			old.Mount.Shutdown = shutdown
		}
	}
	if c.cluster.State().TakeOvers.Pending.ID != req.ID {
		return Fence{}, errTakeOverEnded
	}
	if err := c.checkTakeOver(s, req, after, old); err != nil {
		return Fence{}, err
	}
	fence := c.describe(s, req, after, confirmed && fsm.EndsWithCheckpoint(after.End, old.Mount.Shutdown))
	if fence.Clean {
		fence.Shutdown = old.Mount.Shutdown
	}
	return fence, nil
}

// describe returns the outcome of a take-over that is not refused.
func (c *Coordinator) describe(s *cluster.State, req Request, a succession.Assessment, clean bool) Fence {
	fence := Fence{Branch: s.Main, End: a.End, PrimaryAnswers: a.PrimaryAnswers, Clean: clean, NodeSlots: c.follow.Slots.Known()}
	if !clean {
		fence.Warnings = a.Caveats()
	}
	if a.Risk != nil {
		fence.Warnings = append(fence.Warnings, a.Risk.Error())
	}
	const remedy = "so the last ones would be lost with this machine; name the nodes in"
	switch {
	case !req.KeepsLimit || s.TakeOvers.Pending.SendsWAL:
	case s.Follow.Sender != "":
		fence.Warnings = append(fence.Warnings, "the successor's commits do not wait for the nodes, "+remedy+" synchronous_standby_names")
	case !a.WaitsForNodes():
		fence.Warnings = append(fence.Warnings, fmt.Sprintf("commits do not wait for the nodes (%s), %s that setting", a.Assumption(), remedy))
	}
	fence.Warnings = append(fence.Warnings, MismatchWarnings(s)...)
	if a.Setting != nil {
		fence.Setting = &a.Setting.Value
	}
	return fence
}

// MismatchWarnings names the mounts that have found wrong pages in the history of main.
func MismatchWarnings(s *cluster.State) (warnings []string) {
	for _, l := range s.Leases {
		if l.Mount.Mismatch != "" && s.SameHistory(l.Branch, s.Main) {
			warnings = append(warnings, fmt.Sprintf("this directory gets the nodes' pages, some of which may be wrong; keep the mount %s, "+
				"which reports a mismatch: %s", l.Holder, l.Mount.Mismatch))
		}
	}
	return warnings
}

var errTakeOverEnded = follow.StateErrorf("the take-over was given back, or replaced by a later one")

// mountedPrimaryOf returns the lease of the primary that the nodes follow. It is zero unless that is a mount.
func mountedPrimaryOf(s *cluster.State) fsm.Lease {
	for _, l := range s.Leases {
		if fsm.OnFollowedTimeline(s, l.Mount.Mount, l.Branch) {
			return l
		}
	}
	return fsm.Lease{}
}

// undeliveredError says how the nodes get the rest of the WAL of a mounted primary that is shut down. The fence of the
// refused request, if it has one yet, is lifted without the user.
func undeliveredError(s *cluster.State, req Request, old fsm.Lease, end pg.LSN) error {
	steps := `start its server, wait until "everpage status" shows that the nodes stream, stop it again, and repeat this command`
	if earlier := s.TakeOvers.Pending.ID; earlier != "" && earlier != req.ID {
		steps = `run "everpage history give-back ` + earlier + `", then ` + steps
	}
	return fmt.Errorf("%s was shut down at %s, but the nodes have its WAL only up to %s; to deliver the rest, %s "+
		"(if its disk was set back to a snapshot, they cannot take that WAL, and have confirmed none of its commits)", old.Holder, old.Mount.Shutdown, end, steps)
}

// checkTakeOver refuses a take-over that could lose commits without a target, or hold up a primary during a full copy.
// old is the result of mountedPrimaryOf.
func (c *Coordinator) checkTakeOver(s *cluster.State, req Request, a succession.Assessment, old fsm.Lease) error {
	if a.PrimaryAnswers && !req.Mount {
		return follow.StateErrorf("the primary still answers, and its commits would wait until all pages are copied; stop it first, or add --mount")
	}
	risk := a.Risk
	switch {
	case s.Phase() == fsm.Detached:
		risk = errors.New("no primary is attached, so the history may have ended long ago")
	case s.Phase() == fsm.Reimporting:
		risk = errors.New("the base backup of a new history is not complete")
	case s.Follow.Kind != pg.KindPrimary:
		risk = errors.New("the server was not attached as a primary, so commits need not wait for the nodes")
	case c.opt.Objects.EndsEarly(s.Main):
		risk = errors.New(objectstore.EndsEarlyText)
	case risk == nil && old.Mount.Shutdown != 0 && old.Mount.Shutdown >= a.End:
		risk = undeliveredError(s, req, old, a.End)
	}
	if risk == nil || req.HasTarget {
		return nil
	}
	return follow.StateErrorf("a take-over could lose commits: %v; to accept the loss of all later commits, add --lsn %s",
		risk, max(a.End, c.readable(s)))
}

// Outcome is how the take-overs stand after a request.
type Outcome struct {
	Pending  command.TakeOver
	Unstored string // why the object store may lack that; empty if it has it, or there is none
}

// ConfirmTakeOver fails if a take-over was given back or replaced.
func (c *Coordinator) ConfirmTakeOver(ctx context.Context, id string) (Outcome, error) {
	if err := c.cluster.ReadBarrier(ctx); err != nil {
		return Outcome{}, err
	}
	outcome := c.awaitStored(ctx)
	now := c.cluster.State().TakeOvers
	if now.Pending.ID != id && !slices.Contains(now.Followed, id) {
		return Outcome{}, errTakeOverEnded
	}
	return outcome, nil
}

// GiveBack lifts the fence of a take-over, and bars its successor.
func (c *Coordinator) GiveBack(ctx context.Context, id string) (Outcome, error) {
	if _, err := c.cluster.Propose(ctx, &command.RevokeTakeOver{ID: id}); err != nil {
		return Outcome{}, err
	}
	c.releaseNeverStarted(ctx)
	return c.awaitStored(ctx), nil
}

func (c *Coordinator) awaitStored(ctx context.Context) Outcome {
	s := c.cluster.State()
	outcome := Outcome{Pending: s.TakeOvers.Pending}
	switch {
	case c.opt.Objects != nil:
		ctx, cancel := context.WithTimeout(ctx, takeOverStoreWait)
		defer cancel()
		if err := c.opt.Objects.AwaitTakeOvers(ctx, s.TakeOvers.Epoch); err != nil {
			outcome.Unstored = err.Error()
		}
	case s.StoreMark != "":
		outcome.Unstored = "node " + c.opt.Node + " was started without the cluster's object store"
	}
	return outcome
}
