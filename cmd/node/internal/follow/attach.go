package follow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/internal/advice"
	"everpage/cmd/node/internal/host"
	"everpage/cmd/node/internal/succession"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

// This file attaches and detaches primaries. It changes the cluster state, and Run on each node reacts to that. Unless
// forced, neither operation ends a stream that synchronous commits need.
//
// Attacher.mu is held while waiting for Run to become idle, so Run must never take it.

// ErrState reports that a command is not allowed in the node's current state.
var ErrState = errors.New("not allowed in the current state")

// StateErrorf formats an error that matches ErrState without including its text.
func StateErrorf(format string, args ...any) error { return stateError(fmt.Sprintf(format, args...)) }

type stateError string

func (e stateError) Error() string { return string(e) }
func (stateError) Unwrap() error   { return ErrState }

// Attacher attaches and detaches primaries.
type Attacher struct {
	env
	admission *admission
	control   *control
	status    *reporter
	slots     *Slots
	host      *host.Host
	current   func() Status // Follower.Status

	mu retry.Mutex // serializes Attach and Detach
}

// Attach records the primary to follow, and Follower.Run acts on that. A server that cannot continue the current
// history starts a new one, as does any server with newHistory. A server that was followed earlier resumes its own
// history.
func (a *Attacher) Attach(ctx context.Context, conninfo string, kind pg.ServerKind, newHistory bool) (Attached, error) {
	p, err := a.admission.examine(ctx, conninfo)
	if err != nil {
		return Attached{}, err
	}
	if !p.IsMain() || p.verdict != succession.Follow { // the verdict must not rest on a stale state
		if err := a.syncState(ctx); err != nil {
			return Attached{}, err
		}
		p.judgment, err = a.admission.judge(ctx, a.cluster.State(), p.candidate)
		if err != nil {
			return Attached{}, err
		}
	}
	return p.outcome(), a.record(ctx, p, conninfo, kind, newHistory)
}

// AttachSeed attaches the new database of "everpage primary", while its creator has the primary lock with a tenure. It refuses a
// server of another system than these, which may be listening at the creator's address.
func (a *Attacher) AttachSeed(ctx context.Context, conninfo, tenure string, systems []uint64) error {
	p, err := a.admission.examine(ctx, conninfo)
	if err != nil {
		return err
	}
	if !slices.Contains(systems, p.server().SystemID) {
		return StateErrorf("another server than the new database is listening at %s", p.candidate.Address)
	}
	p.tenure = tenure
	return a.record(ctx, p, conninfo, pg.KindPrimary, false)
}

// record is Attach for a server that has been examined.
func (a *Attacher) record(ctx context.Context, p applicant, conninfo string, kind pg.ServerKind, newHistory bool) error {
	server, where := p.server(), p.where
	if err := server.CheckKind(kind); err != nil {
		return err
	}
	if s := a.cluster.State(); conninfo != s.Follow.Conninfo {
		if err := a.refuseShared(ctx, s, s.SourceName(), conninfo, where); err != nil {
			return err
		}
	}
	if err := a.mu.LockContext(ctx); err != nil {
		return fmt.Errorf("another attach or detach is in progress: %w", err)
	}
	defer a.mu.Unlock()
	slots, err := a.slots.all()
	if err != nil {
		return err
	}
	to := attachCommand(conninfo, where, kind, server, cmp.Or(a.cluster.Leader(), a.cluster.ID()), slots)
	to.Replaces, to.Tenure = p.state.Follow.Sender, p.tenure
	st := a.control.view()
	step, err := planAttach(a.cluster.State(), st, p, conninfo, kind, newHistory)
	if err != nil {
		return err
	}
	if err := a.checkAttach(ctx, step, conninfo, kind, p); err != nil {
		return err
	}
	switch step { // doctor recognizes these reasons by their text
	case attachNewHistory:
		return a.begin(ctx, to, p, "a new history was asked for")
	case attachOther:
		if !newHistory {
			resumes, err := a.resumeHistory(ctx, conninfo, kind, server, slots)
			if err != nil {
				return err
			}
			if resumes {
				to.Importer = ""
			}
		}
		return a.begin(ctx, to, p, fmt.Sprintf("PostgreSQL %d of system %d was attached", server.Major, server.SystemID))
	case attachAgain:
		if kind != pg.KindReplay || !st.Imported { // a new replay at the same address needs slots
			return a.retryImport(ctx)
		}
	}
	return a.resume(ctx, to, p)
}

// resume continues the current history with a server, or starts the first.
func (a *Attacher) resume(ctx context.Context, to command.Attach, p applicant) error {
	if p.isCopy() { // first, because this fails if a take-over has been given back, and the old address must then stay
		if err := a.changeRound(ctx, func() error { return a.forkToCopy(ctx, p.judgment, command.MovedServer{}, a.status) }); err != nil {
			return err
		}
	}
	st := a.control.view()
	if st.Imported {
		// The history continues after a detach, which dropped the slots, or on a promoted standby, which never had
		// them. The receivers find out whether the server still has the intervening WAL.
		st.Conninfo, st.Sender, st.Kind = to.Conninfo, "", to.Kind
		if err := a.slots.ensureAll(ctx, st, to.Slots); err != nil {
			return err
		}
	}
	return a.changeRound(ctx, func() error {
		_, err := a.cluster.Propose(ctx, &to)
		return err
	})
}

// attachStep is the effect of attaching a server.
type attachStep int

const (
	attachContinue   attachStep = iota // continue the current history, or start the first
	attachAgain                        // the server is already attached
	attachNewHistory                   // the user requested a new history
	attachOther                        // a different server starts a new history or resumes its own
)

// planAttach decides what attaching a server does, or refuses it. A dry run and the real one share it.
func planAttach(s *cluster.State, st target, p applicant, conninfo string, kind pg.ServerKind, newHistory bool) (step attachStep, err error) {
	if p.verdict == succession.Fenced || p.verdict == succession.Revoked {
		return step, StateErrorf("%v", p.judgment)
	}
	server, where := p.server(), p.where
	same := st.SystemIdentifier == server.SystemID && st.Major == server.Major && st.WALSegmentSize == uint32(server.SegmentSize)
	if err := checkKind(s, server, kind, same && !newHistory && !st.Deleted); err != nil {
		return step, err
	}
	switch {
	case st.Sender != "" && !same:
		return step, StateErrorf(`"everpage primary" runs this source, and %s is another server; to follow both, add --source with a new name`, where)
	case st.Sender != "" && server.Timeline == st.Timeline && newHistory:
		return step, StateErrorf(`the server of "everpage primary" cannot give the nodes a base backup; %s`, advice.NewHistoryOfManaged)
	case st.Sender != "" && server.Timeline == st.Timeline:
		return step, StateErrorf(`the server at %s is that of "everpage primary", or its standby, and the nodes get its WAL from its mount`, where)
	case !same && st.Conninfo != "" && stream.WithoutPassword(st.Conninfo) != stream.WithoutPassword(conninfo):
		return step, StateErrorf(`already attached to %s, and %s is another server; run "everpage detach" first, which keeps the existing history; `+
			`to follow both servers, add --source with a new name`, st.Primary, where)
	case newHistory && st.SystemIdentifier != 0:
		step = attachNewHistory
	case !same && st.SystemIdentifier != 0, st.Deleted, st.Branch == 0 && len(s.Branches) > 0:
		step = attachOther
	case p.isCopy():
		return attachContinue, p.checkContinues(st.Conninfo == conninfo)
	case st.Conninfo == conninfo && st.Kind == kind:
		return attachAgain, nil
	case st.Imported && server.Timeline < st.Timeline && !server.InRecovery:
		return step, withAttachHint(s, fmt.Errorf("%w: the server is on timeline %d, the history is on timeline %d; "+
			"the server is the old primary or a copy from before the last promotion", stream.ErrTimeline, server.Timeline, st.Timeline))
	case p.isRelative() && p.verdict == succession.NeedsNewHistory:
		return step, p.checkContinues(false)
	default:
		return attachContinue, nil
	}
	return step, nil
}

// checkKind refuses to attach a server as a kind. See fsm.State.CheckKind for continues.
func checkKind(s *cluster.State, server stream.Server, kind pg.ServerKind, continues bool) error {
	if err := s.CheckKind(kind, continues); err != nil {
		return StateErrorf("%v", err)
	}
	if kind != pg.KindPrimary && !server.InRecovery {
		return StateErrorf("the server is a primary, not a standby; specify a standby, or omit --from-standby")
	}
	return nil
}

// DryAttach reports what Attach would do to the cluster's history, or why it would refuse. It reports nothing for a
// server that cannot be identified: Preflight does. See Attached for parting.
func (a *Attacher) DryAttach(ctx context.Context, conninfo string, kind pg.ServerKind, newHistory bool) (_ []Check, parting command.Position) {
	st := a.control.view()
	applied := a.applied(st.Branch) // before the server's position is read
	p, err := a.admission.examine(ctx, conninfo)
	if err != nil {
		return nil, command.Position{}
	}
	server, where := p.server(), p.where
	c := Check{Name: "history", Level: levelOK}
	s := a.cluster.State()
	step, err := planAttach(s, st, p, conninfo, kind, newHistory)
	if err == nil && conninfo != s.Follow.Conninfo {
		err = a.refuseShared(ctx, s, s.SourceName(), conninfo, where)
	}
	if err == nil {
		err = a.checkAttach(ctx, step, conninfo, kind, p)
	}
	switch {
	case err != nil:
		c.Level, c.Message = LevelError, err.Error()
	case step == attachNewHistory:
		c.Message = "a new history will start with a base backup; the current history is kept"
	case step == attachOther:
		c.Message = "this server will get a separate history; the current history is kept"
	case !st.Imported:
		c.Message = "the history will start with a base backup"
	case server.InRecovery && (server.Timeline < st.Timeline || (server.Timeline == st.Timeline && server.Position < applied)):
		c.Message = "the current history will continue when the standby has caught up with it"
	case server.Timeline == st.Timeline && server.Position < applied:
		c.Level, c.Remedy = LevelError, "attach the correct server; or, "+outdatedRemedy(s)
		c.Message = fmt.Sprintf("the server is at %s, but the history extends to %s on the same timeline: "+
			"the server is a restored copy or was rolled back", server.Position, applied)
	default:
		c.Message = "the current history will continue if the server still has the intervening WAL, or a node's --restore-command finds it"
	}
	return []Check{c}, p.outcome().Parting
}

func attachCommand(conninfo, where string, kind pg.ServerKind, server stream.Server, importer string, slots []string) command.Attach {
	return command.Attach{
		Conninfo: conninfo, Primary: where, Kind: kind, Importer: importer, Slots: slots,
		SystemIdentifier: server.SystemID, Major: server.Major, WALSegmentSize: uint32(server.SegmentSize),
	}
}

func (e env) identify(ctx context.Context, conninfo string) (server stream.Server, where string, err error) {
	c, err := e.opt.Connector.Connect(ctx, conninfo, stream.Replication, e.opt.Node)
	if err != nil {
		return server, "", err
	}
	defer c.Close()
	server, err = stream.Identify(ctx, c)
	return server, c.Where(), err
}

// Detached reports what Detach did with the replication slots.
type Detached struct {
	Dropped []string
	SQL     string // drops the remaining slots, if a server was unreachable
	Message string
}

// DetachOptions says when Detach refuses.
type DetachOptions struct {
	Force         bool   // detach even if commits would then hang
	AbandonMounts bool   // detach even if mounts could no longer keep their limits
	OnlyReplay    bool   // fail unless a replay is attached
	Tenure        string // see command.Detach
}

// Detach stops following and drops the slots of all nodes on all servers. The history is kept.
func (a *Attacher) Detach(ctx context.Context, opt DetachOptions) (*Detached, error) {
	if err := a.mu.LockContext(ctx); err != nil {
		return nil, fmt.Errorf("another attach or detach is in progress: %w", err)
	}
	defer a.mu.Unlock()
	if err := a.cluster.ReadBarrier(ctx); err != nil {
		return nil, err
	}
	s := a.cluster.State()
	if opt.OnlyReplay && (s.Follow.Conninfo == "" || s.Follow.Kind != pg.KindReplay) {
		return nil, StateErrorf("no import is attached")
	}
	if !s.Follow.HasPrimary() && len(a.slots.keeper.Leftovers()) == 0 {
		return nil, StateErrorf("no primary is attached")
	}
	if s.Follow.HasPrimary() {
		if err := fsm.RefuseDetach(s); err != nil && !opt.AbandonMounts && s.Follow.Kind != pg.KindReplay {
			return nil, err
		}
		if !opt.Force && s.Follow.Sender == "" {
			if err := a.host.CheckStandbys(ctx, allNodes); err != nil {
				return nil, fmt.Errorf("%w; remove the nodes from that setting first, or use --force", err)
			}
		}
		if err := a.stopFollowing(ctx, opt.Tenure); err != nil {
			return nil, err
		}
	}
	var dropped, remaining, messages []string
	for _, l := range a.slots.keeper.DropAll(ctx) {
		dropped = append(dropped, l.Gone...)
		if l.Err != nil {
			remaining = append(remaining, l.Remaining()...)
			messages = append(messages, l.Err.Error(), a.slots.keeper.Remedy(l))
		}
	}
	slices.Sort(dropped)
	slices.Sort(remaining)
	out := &Detached{Dropped: slices.Compact(dropped), Message: strings.Join(messages, "\n")}
	if len(remaining) > 0 {
		out.SQL = stream.DropSlotSQL(slices.Compact(remaining)...)
	}
	return out, nil
}

// stopFollowing pauses Run, flushes the page store and commits the detach. After an error, following resumes.
// A replay is detached even if the disk is full, since its server is about to be removed. What could not be flushed is
// in the spool, and tailKeeper ingests it after a restart.
func (a *Attacher) stopFollowing(ctx context.Context, tenure string) error {
	idle := a.control.setPaused(true)
	defer a.control.setPaused(false)
	select { // wait for the receiver to release the slot
	case <-idle:
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := a.store.Flush(); err != nil && (a.control.view().Kind != pg.KindReplay || !errors.Is(err, chunk.ErrFull)) {
		return err
	}
	if _, err := a.cluster.Propose(ctx, &command.Detach{Slots: a.slots.keeper.Unrecorded(a.cluster.State()), Tenure: tenure}); err != nil {
		return err
	}
	return a.control.refresh(a.cluster.State())
}

// checkAttach fails if attaching would end the streams that the present primary's commits need: for good if the nodes
// move to another server, or for the duration of a base backup. It also keeps one import from displacing another.
func (a *Attacher) checkAttach(ctx context.Context, step attachStep, conninfo string, kind pg.ServerKind, p applicant) error {
	if err := a.checkDeferred(ctx, conninfo, kind, p.server()); err != nil {
		return err
	}
	s := a.cluster.State()
	switch {
	case step == attachAgain, s.Follow.Conninfo == "", p.state.TakeOvers.Pending.ID != "":
		return nil
	case kind == pg.KindReplay:
		if _, where, err := a.identify(ctx, s.Follow.Conninfo); err == nil {
			return StateErrorf("another import into source %q is running on %s", s.SourceName(), where)
		}
		return nil
	case step == attachContinue && p.isCopy() && hasLineage(s, *p.Copy): // the nodes have just followed it
		return nil
	case step == attachContinue && !p.isCopy() && a.host.StreamsFrom(ctx, s, conninfo, p.server().Timeline == s.FollowedTimeline()):
		// It is the same server.
		return nil
	case !a.host.StreamsFrom(ctx, s, s.Follow.Conninfo, a.current().State == StateStreaming): // there is no stream to end
		return nil
	}
	if err := a.host.CheckStandbys(ctx, allNodes); err != nil {
		return fmt.Errorf(`%w; remove the nodes from that setting first, or run "everpage detach --force"`, err)
	}
	return nil
}

func allNodes(fsm.Node) bool { return true }

// begin commits the start of a new history, or the return to an earlier one if to.Importer is empty.
func (a *Attacher) begin(ctx context.Context, to command.Attach, p applicant, reason string) error {
	s := a.cluster.State()
	return a.changeRound(ctx, func() error {
		begin := &command.BeginHistory{Attach: to, Timeline: p.server().Timeline, Reason: reason, Epoch: s.Follow.Epoch, Succession: p.succession()}
		_, err := a.cluster.Propose(ctx, begin)
		return err
	})
}

// changeRound commits a change. If that ends the current round, it also clears the round's failure from the status, so
// that the client does not mistake it for a new one.
func (a *Attacher) changeRound(ctx context.Context, commit func() error) error {
	changed, idle := a.control.currentRound()
	if err := commit(); err != nil {
		return err
	}
	if err := a.control.refresh(a.cluster.State()); err != nil {
		return err
	}
	select {
	case <-changed:
	default:
		return nil
	}
	select { // wait until the old round can no longer update the status
	case <-idle:
	case <-ctx.Done():
		return ctx.Err()
	}
	a.status.update(func(s *Status) {
		if s.State == StateStopped {
			s.State, s.Message = stateConnecting, ""
		}
	})
	return nil
}

// resumeHistory reports whether a server can resume the history that it had before another server was attached, and if
// so creates its slots. If the intervening WAL turns out to be gone, a new history starts automatically.
func (a *Attacher) resumeHistory(ctx context.Context, conninfo string, kind pg.ServerKind, server stream.Server, slots []string) (bool, error) {
	s := a.cluster.State()
	b := s.Earlier(server.SystemID, server.Major, server.Timeline)
	if b == nil {
		return false, nil
	}
	if have := a.applied(b.Number); server.Position < have && !server.InRecovery {
		a.status.warn(fmt.Sprintf("starting a new history: the server is at %s, but its previous lineage %d extends to %s", server.Position, b.Number, have))
		return false, nil
	}
	st, err := (target{Conninfo: conninfo, Kind: kind, Newest: b.Timeline}).of(s, b)
	if err != nil {
		return false, err
	}
	return true, a.slots.ensureAll(ctx, st, slots)
}

// importerOf returns the node that must take the base backup, and whether it is waiting after a failure.
func (a *Attacher) importerOf(ctx context.Context) (id string, waits bool) {
	id = a.cluster.State().Follow.Importer
	if id == a.cluster.ID() {
		s := a.current()
		return id, s.State == StateStopped || s.State == stateWaiting
	}
	p := a.peers.Progress(ctx, a.cluster)[id]
	return id, p != nil && (p.FollowState == StateStopped || p.FollowState == stateWaiting)
}

// retryImport restarts a failed base backup immediately. It waits up to beginWait for the failure to leave the status,
// so that the client does not mistake it for a new one.
func (a *Attacher) retryImport(ctx context.Context) error {
	id, waits := a.importerOf(ctx)
	if id == "" || !waits {
		return nil
	}
	to := cmp.Or(a.cluster.Leader(), id)
	if _, err := a.cluster.Propose(ctx, &command.TakeImport{Importer: to, From: id}); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, beginWait)
	defer cancel()
	for poll := time.Tick(20 * time.Millisecond); waits && ctx.Err() == nil; <-poll {
		_, waits = a.importerOf(ctx)
	}
	return nil
}
