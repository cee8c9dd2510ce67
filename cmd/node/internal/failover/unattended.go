package failover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/chunk/ingest"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/internal/keptfiles"
	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/succession"
	"everpage/wal/pg"
)

// This file coordinates an unattended take-over. Raft has the quorums of the old primary, and only confirmed commits count,
// so no node asks that server anything. Only a primary that was handed over is assessed as for "everpage restore".

const forceAdvice = `to accept that, run "everpage history fail-over --force"`

// errNoShutdown is the refusal while a primary that was handed over has not been stopped.
var errNoShutdown = errors.New("the primary that was handed over has not been shut down cleanly yet")

// checkUnattended returns why an agent cannot create the database or take over, if only some nodes respond.
func (c *Coordinator) checkUnattended(s *cluster.State, responds func(command.Member) bool) error {
	if !c.hasStore(s) {
		return errors.New("the nodes have no object store; start them with --store")
	}
	if err := s.CheckSenderFormat(); err != nil {
		return err
	}
	phase := phaseOf(s)
	switch {
	case phase == Empty, phase == Foreign:
		return nil
	case s.Phase() == fsm.Detached:
		return errors.New(`the primary is detached; to undo that, run "everpage history hand-over"`)
	case s.Follow.Kind != pg.KindPrimary:
		return errors.New(`the attached server is not the primary; run "everpage attach CONNINFO"`)
	case c.CheckKeepsLimit(s, s.Main) != nil:
		return errors.New(`the base backup is not in the object store yet; "everpage backup now" uploads it`)
	case s.Primary.Order.Force:
		return nil
	case s.Primary.Recovery != nil:
		return c.checkRecovered(s)
	case phase == HandedOver && c.streamsDirectly():
		return errNoShutdown // an idle server that was restarted has written nothing since
	case phase == HandedOver:
		return c.checkShutDown(s, c.readable(s))
	}
	if err := c.riskOfFailover(s, responds); err != nil {
		return fmt.Errorf("%w; %s", err, forceAdvice)
	}
	return checkUnlogged(s)
}

// unloggedWait is how long the spares wait for a machine that alone has unlogged rows. It covers a reboot.
const unloggedWait = 5 * time.Minute

// checkUnlogged fails if the primary has too many unlogged rows to pass them on: for an order, and for some time after a clean
// shutdown.
func checkUnlogged(s *cluster.State) error {
	p := s.Primary
	loss := fmt.Sprintf("the unlogged tables on %s exceed the %s that a successor gets", p.Server, pg.PrettySize(keptfiles.MaxUnlogged))
	const accept = `to empty them, run "everpage history fail-over --discard-unlogged"`
	isStranded := p.Shutdown != 0 && fsm.KeptOf(s).Part(keptfiles.Unlogged).Omitted != ""
	switch {
	case p.Order.DiscardUnlogged, s.Follow.Sender == "":
	case isStranded && time.Since(time.UnixMicro(p.ShutdownUS)) < unloggedWait:
		return fmt.Errorf("%s, so the spares wait up to %.0f minutes for that machine; %s", loss, unloggedWait.Minutes(), accept)
	case p.Order.ID != "" && p.Lock.Tenure != "" && mountedPrimaryOf(s).Mount.Usage.UnloggedBytes > keptfiles.MaxUnlogged:
		return fmt.Errorf("%s; %s", loss, accept)
	}
	return nil
}

// riskOfFailover returns what a successor of an agent's primary could lose.
func (c *Coordinator) riskOfFailover(s *cluster.State, responds func(command.Member) bool) error {
	if err := succession.QuorumsRisk(s.Primary, responds); err != nil {
		return err
	}
	old := mountedPrimaryOf(s)
	switch {
	case s.Phase() == fsm.Reimporting:
		return errors.New("the base backup of a new history is not complete, so the old primary alone has its latest pages")
	case old.Mount.Mismatch != "" && s.SameHistory(old.Branch, s.Main):
		return fmt.Errorf("the successor would get pages that may be wrong, because %s reports: %s", old.Holder, old.Mount.Mismatch)
	}
	if progress, _ := c.opt.Store.Progress(s.Main); progress.Unredone != nil {
		return errors.New("the nodes lack pages of the old primary, because they cannot redo some of its WAL; upgrade Everpage")
	}
	return nil
}

// checkShutDown fails unless the WAL of main ends at an LSN with a shutdown checkpoint, which alone is its own redo point.
func (c *Coordinator) checkShutDown(s *cluster.State, end pg.LSN) error {
	state, err := ingest.LoadState(c.opt.Store, s.Main, min(end, c.readable(s)))
	if err != nil {
		return fmt.Errorf("%w: %w", errNoShutdown, err)
	}
	var control pg.ControlFile
	state.Fill(&control)
	if control.Copy.Redo != control.CheckPoint || !fsm.EndsWithCheckpoint(end, control.CheckPoint) {
		return errNoShutdown
	}
	return nil
}

// TakeOverUnattended is TakeOver for an agent, which also acquires the primary lock. order is the ID of the one that it knows.
func (c *Coordinator) TakeOverUnattended(ctx context.Context, req Request, claim Claim, order string) (Fence, error) {
	req.Address = "" // the nodes do not connect to it
	s, err := c.admit(ctx, req)
	if err != nil {
		return Fence{}, err
	}
	if !claim.SendsWAL {
		return Fence{}, follow.StateErrorf("%v", errOldAgent)
	}
	if !req.Mount || !req.KeepsLimit || req.HasTarget != (s.Primary.Order.Target.LSN != 0) {
		return Fence{}, follow.StateErrorf("the request does not suit an unattended take-over, or the present order")
	}
	if err := errors.Join(c.checkUnattended(s, c.isAlive), checkChosen(s, claim.Name)); err != nil {
		return Fence{}, follow.StateErrorf("%v", err)
	}
	begin := &command.BeginTakeOver{FollowEpoch: s.Follow.Epoch, Address: claim.Address, Claim: c.withExpiry(s, claim), Order: order}
	begin.Quorum = new(c.nextQuorum(s))
	begin.TakeOver = command.TakeOver{
		ID: req.ID, Holder: req.Holder, BeganUS: time.Now().UnixMicro(), Unattended: s.SystemOf(0).SystemIdentifier, SendsWAL: true,
	}
	if phaseOf(s) != HandedOver || s.Primary.Order.Force {
		return c.fence(ctx, s, req, begin, func() (Fence, error) { return c.collectQuorums(ctx, req) })
	}

	before := assess(s, c.askWitnesses(ctx, s, s.Nodes, "", nil))
	if err := c.checkHandOver(s, req, before); err != nil {
		return Fence{}, follow.StateErrorf("%v", err)
	}
	return c.fence(ctx, s, req, begin, func() (Fence, error) {
		fence, err := c.collectFences(ctx, req, before)
		if err == nil && fence.End != before.End {
			return Fence{}, follow.StateErrorf("%v", errNoShutdown)
		}
		return fence, err
	})
}

func (c *Coordinator) checkHandOver(s *cluster.State, req Request, a succession.Assessment) error {
	if a.PrimaryAnswers {
		return errNoShutdown
	}
	if a.Risk != nil {
		return fmt.Errorf("%w; %s", a.Risk, forceAdvice)
	}
	if err := c.checkTakeOver(s, req, a, mountedPrimaryOf(s)); err != nil {
		return err
	}
	return c.checkShutDown(s, a.End)
}

// collectQuorums waits until enough nodes are fenced, and returns the end of their WAL.
func (c *Coordinator) collectQuorums(ctx context.Context, req Request) (Fence, error) {
	s := c.cluster.State()
	enough := func(reports []succession.Report) bool {
		if fsm.IsManaged(s) && succession.QuorumsRisk(s.Primary, succession.Voters(reports)) == nil {
			return true
		}
		isAwaited := func(node fsm.Node) bool {
			hasReported := slices.ContainsFunc(reports, func(r succession.Report) bool { return r.ID == node.ID })
			return !hasReported && c.isAlive(command.Member{ID: node.ID})
		}
		return !slices.ContainsFunc(s.Nodes, isAwaited)
	}
	reports := c.askWitnesses(ctx, s, s.Nodes, req.ID, enough)
	now := c.cluster.State()
	if now.TakeOvers.Pending.ID != req.ID || s.TakeOvers.Pending.ID != req.ID {
		return Fence{}, errTakeOverEnded
	}
	if len(reports) == 0 {
		return Fence{}, follow.StateErrorf("no node has confirmed the fence")
	}
	if err := c.checkUnattended(now, succession.Voters(reports)); err != nil {
		return Fence{}, follow.StateErrorf("%v", err)
	}
	fence := Fence{Branch: s.Main, End: s.Branch(0).Fork, NodeSlots: c.follow.Slots.Known()} // the members of a new quorum may not have the fork
	for _, r := range reports {
		fence.End = max(fence.End, r.End)
	}
	if shutdown := s.Primary.Shutdown; shutdown != 0 && !req.HasTarget && fsm.EndsWithCheckpoint(fence.End, shutdown) {
		fence.Clean = true
		fence.Shutdown = shutdown
	}
	return fence, nil
}

// HandOver allows the agents to succeed the followed server, or withdraws that.
// Without force, it refuses a server that has replication slots of its own.
func (c *Coordinator) HandOver(ctx context.Context, cancel, force bool) error {
	s := c.cluster.State()
	if err := s.CheckPrimaryFormat(); err != nil {
		return err
	}
	if !cancel && !force && s.Follow.Conninfo != "" && !fsm.IsManaged(s) {
		slots, err := c.follow.Slots.Others(ctx)
		if err != nil {
			return follow.StateErrorf("could not list the server's replication slots, which the successor would lack: %v; to accept that, add --force", err)
		}
		if len(slots) > 0 {
			return follow.StateErrorf("the successor would lack the replication slots %s; drop them, or add --force", strings.Join(slots, ", "))
		}
	}
	_, err := c.cluster.Propose(ctx, &command.SetHandOver{Cancel: cancel})
	return err
}

// Order records an order, or cancels the present one if it has no ID. It refuses one that would only stop the primary.
func (c *Coordinator) Order(ctx context.Context, order command.Order) error {
	s := c.cluster.State()
	if err := s.CheckPrimaryFormat(); err != nil {
		return err
	}
	if at := order.Target; at.LSN != 0 && (!s.SameHistory(at.Branch, s.Main) || s.Named.Number(at.Branch) != nil) {
		return follow.StateErrorf("lineage %d is a branch or of another history, so the nodes would not follow a successor there", at.Branch)
	}
	if at := order.Target; at.LSN != 0 && s.Horizon(s.Keeper(at.Branch, at.LSN)).Excludes(at.LSN) {
		return follow.StateErrorf(`%s is below the horizon, so the nodes could not follow a successor there; "everpage restore" can copy that state`, at.LSN)
	}
	isReload := func(n command.Notice) bool { return n.Path == keptfiles.NoticePath(keptfiles.NoticeReload) }
	notices := fsm.KeptOf(s).Notices
	if i := slices.IndexFunc(notices, isReload); i >= 0 && order.ID != "" && !order.Force && c.hasHolder(s) {
		return follow.StateErrorf("%s; correct that and reload the server, or add --force", notices[i].Text)
	}
	if order.To != "" {
		var err error
		if order.To, err = findSpare(s, order.To); err != nil {
			return err
		}
	}
	ordered := *s
	ordered.Primary.Order = order
	if err := c.checkUnattended(&ordered, c.isAlive); err != nil && order.ID != "" {
		return follow.StateErrorf("the take-over would be refused: %v", err)
	}
	_, err := c.cluster.Propose(ctx, &command.SetOrder{Order: order, Epoch: s.TakeOvers.Epoch})
	return err
}
