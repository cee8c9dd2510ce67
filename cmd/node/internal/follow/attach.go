package follow

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// Attach records the primary to follow; Run does the rest. A server whose history can't go on here begins a new one beside what there is, and so does any with anew.
// One that had a history here before another server was followed goes on with it.
func (f *Follower) Attach(ctx context.Context, conninfo string, anew bool) error {
	server, where, err := identify(ctx, conninfo, f.opt.Node)
	if err != nil {
		return err
	}
	if err := server.CheckSource(); err != nil {
		return err
	}
	if s := f.cluster.State(); conninfo != s.Follow.Conninfo {
		if err := refuseShared(ctx, s, s.SourceName(), conninfo, where); err != nil {
			return err
		}
	}
	f.deciding.Lock()
	defer f.deciding.Unlock()
	slots, err := f.slots.all()
	if err != nil {
		return err
	}
	importer := f.cluster.Leader()
	if importer == "" {
		importer = f.cluster.ID()
	}
	to := command.Attach{
		Conninfo: conninfo, Primary: where, SystemIdentifier: server.SystemID, Major: server.Major, WALSegmentSize: uint32(server.SegmentSize), Importer: importer, Slots: slots,
	}
	st := f.view()
	step, err := planAttach(f.cluster.State(), st, server, conninfo, where, anew)
	if err != nil {
		return err
	}
	if err := f.checkAttach(ctx, step, conninfo, server); err != nil {
		return err
	}
	switch step {
	case attachAnew:
		return f.begin(ctx, to, server, "a new history was asked for")
	case attachOther:
		if !anew {
			goesOn, err := returns(ctx, f, conninfo, server, slots)
			if err != nil {
				return err
			}
			if goesOn {
				to.Importer = ""
			}
		}
		return f.begin(ctx, to, server, fmt.Sprintf("PostgreSQL %d of system %d was attached", server.Major, server.SystemID))
	case attachAgain:
		return tryAgain(ctx, f)
	}
	if st.Imported {
		// A history that was kept goes on, or a standby that was promoted is followed. Detaching has dropped the slots, and a standby never had them; whether
		// the primary still has the WAL in between, the receivers see.
		there := st
		there.Conninfo = conninfo
		for _, there.Slot = range slots {
			if err := f.slots.ensure(ctx, there); err != nil {
				return err
			}
		}
	}
	_, err = f.cluster.Propose(ctx, &to)
	return err
}

// attachStep is what attaching a server does.
type attachStep int

const (
	attachContinue attachStep = iota // the present history goes on, or the first one begins
	attachAgain                      // it is attached already
	attachAnew                       // a new history was asked for
	attachOther                      // it is another server: it gets a new history, or one that it had before
)

// planAttach decides what attaching a server does, or refuses it. A dry run and the real one share it.
func planAttach(s *cluster.State, st target, server stream.Server, conninfo, where string, anew bool) (step attachStep, err error) {
	same := st.SystemIdentifier == server.SystemID && st.Major == server.Major && st.WALSegmentSize == uint32(server.SegmentSize)
	switch {
	case !same && st.Conninfo != "" && stream.WithoutPassword(st.Conninfo) != stream.WithoutPassword(conninfo):
		return step, StateErrorf(`already attached to %s, and %s is another server; run "everpage detach" first, which keeps the existing history; `+
			`to follow both servers, add --source with a new name`, st.Primary, where)
	case anew && st.SystemIdentifier != 0:
		step = attachAnew
	case !same && st.SystemIdentifier != 0, st.Deleted, st.Branch == 0 && len(s.Branches) > 0:
		step = attachOther
	case st.Conninfo == conninfo:
		return attachAgain, nil
	case st.Imported && server.Timeline < st.Timeline:
		return step, nextStep(fmt.Errorf("%w: the server is on timeline %d, the history is on timeline %d; "+
			"the server is the old primary or a copy from before the last promotion", stream.ErrTimeline, server.Timeline, st.Timeline))
	default:
		return attachContinue, nil
	}
	if !s.AllKnow(fsm.SeveralFormat) {
		return step, StateErrorf("cannot start another history until all nodes run a release that supports multiple histories")
	}
	return step, nil
}

// DryAttach reports what Attach would do to the cluster's history, or why it would refuse. It reports nothing for a
// server that cannot be identified: Preflight does.
func DryAttach(ctx context.Context, f *Follower, conninfo string, anew bool) []Check {
	st := f.view()
	applied := f.applied(st.Branch) // before the server's position is read
	server, where, err := identify(ctx, conninfo, f.opt.Node)
	if err != nil {
		return nil
	}
	c := Check{Name: "history", Level: levelOK}
	s := f.cluster.State()
	step, err := planAttach(s, st, server, conninfo, where, anew)
	if err == nil && conninfo != s.Follow.Conninfo {
		err = refuseShared(ctx, s, s.SourceName(), conninfo, where)
	}
	if err == nil {
		err = f.checkAttach(ctx, step, conninfo, server)
	}
	switch {
	case err != nil:
		c.Level, c.Message = LevelError, err.Error()
	case step == attachAnew:
		c.Message = "a new history will start with a base backup; the current history is kept"
	case step == attachOther:
		c.Message = "this server will get a separate history; the current history is kept"
	case !st.Imported:
		c.Message = "the history will start with a base backup"
	case server.Timeline == st.Timeline && server.Position < applied:
		c.Level, c.Remedy = LevelError, "attach the correct server, or start a new history with --new-history"
		c.Message = fmt.Sprintf("the server is at %s, but the history extends to %s on the same timeline: "+
			"the server is a restored copy or was rolled back", server.Position, applied)
	default:
		c.Message = "the current history will continue if the server still has the intervening WAL"
	}
	return []Check{c}
}

func identify(ctx context.Context, conninfo, node string) (server stream.Server, where string, err error) {
	c, err := stream.Connect(ctx, conninfo, stream.Replication, node)
	if err != nil {
		return server, "", err
	}
	defer c.Close()
	server, err = stream.Identify(ctx, c)
	return server, c.Where(), err
}

// Detached is what became of the slots.
type Detached struct {
	Dropped []string
	SQL     string // what is left to do by hand, where the primary could not be reached
	Message string
}

// Detach stops following and drops the slots of all nodes, on all servers. The history stays. Where commits would then hang it is refused, unless force.
func (f *Follower) Detach(ctx context.Context, force bool) (*Detached, error) {
	f.deciding.Lock()
	defer f.deciding.Unlock()
	if err := f.cluster.ReadBarrier(ctx); err != nil {
		return nil, err
	}
	s := f.cluster.State()
	if s.Follow.Conninfo == "" && len(f.slots.keeper.Leftovers()) == 0 {
		return nil, StateErrorf("no primary is attached")
	}
	if s.Follow.Conninfo != "" {
		if !force {
			if err := f.checkStandbys(ctx, allNodes); err != nil {
				return nil, fmt.Errorf("%w; remove the nodes from that setting first, or use --force", err)
			}
		}
		if err := f.leave(ctx); err != nil {
			return nil, err
		}
	}
	var dropped, remaining, messages []string
	for _, l := range f.slots.keeper.DropAll(ctx) {
		dropped = append(dropped, l.Gone...)
		if l.Err != nil {
			remaining = append(remaining, l.Remaining()...)
			messages = append(messages, l.Err.Error(), f.slots.keeper.Remedy(l))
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

// leave ends following for good, once what this node received is in the store durably: nobody may feed it again from the spool. On an error it is followed again.
func (f *Follower) leave(ctx context.Context) error {
	f.mu.Lock()
	f.paused = true
	f.wake()
	idle := f.idle
	f.mu.Unlock()
	defer func() {
		f.mu.Lock()
		f.paused = false
		f.wake()
		f.mu.Unlock()
	}()
	select { // until the receiver has let go of the slot
	case <-idle:
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := f.store.Flush(); err != nil {
		return err
	}
	if _, err := f.cluster.Propose(ctx, &command.Detach{Slots: f.slots.keeper.Unrecorded(f.cluster.State())}); err != nil {
		return err
	}
	return f.Refresh(f.cluster.State())
}

// Check is one thing that following a primary needs.
type Check struct{ Name, Level, Message, Remedy string }

// Preflight tells what following that primary needs, and what of it is missing.
func (f *Follower) Preflight(ctx context.Context, conninfo string) ([]Check, error) {
	if conninfo != f.view().Conninfo { // one that an earlier release accepted stays usable
		if err := stream.CheckConninfo(conninfo); err != nil {
			return nil, err
		}
	}
	slots, err := f.slots.all()
	if err != nil {
		return nil, err
	}
	if !f.view().Imported && len(slots) > f.opt.Direct { // only some nodes stream from the primary
		slots = nil
	}
	return preflight(ctx, &f.opt, f.opt.SlotOwner, conninfo, slots)
}

// preflight is Preflight for a source with these node slots.
func preflight(ctx context.Context, opt *Options, owner, conninfo string, nodeSlots []string) ([]Check, error) {
	hold, err := slots{owner: owner, archived: opt.Objects != nil}.hold()
	if err != nil {
		return nil, err
	}
	options := stream.PlanOptions{Conninfo: conninfo, Cluster: owner, Node: opt.Node, Archives: len(hold) > 0}
	plan, err := stream.PreflightWithSlots(ctx, options, slices.Concat(nodeSlots, hold))
	if err != nil {
		return nil, err
	}
	var checks []Check
	for _, n := range plan.Needs {
		level := map[stream.NeedState]string{stream.Met: levelOK, stream.Missing: LevelError}[n.State]
		if level == "" {
			level = levelWarning
		}
		checks = append(checks, Check{Name: n.What, Level: level, Message: describeNeed(n), Remedy: strings.Join(n.Fix, "\n")})
	}
	return append(checks, diskCheck(opt, plan.DatabaseBytes)), nil
}

func describeNeed(n stream.Need) string {
	text := n.Have
	if text == "" {
		text = string(n.State)
	}
	if n.Want != "" && n.State != stream.Met {
		text += ", requires " + n.Want
	}
	if n.Why != "" && n.State != stream.Met {
		text += ": " + n.Why
	}
	return text
}

// The levels of a preflight check.
const (
	levelOK      = "ok"
	levelWarning = "warning"
	LevelError   = "error"
)

// diskCheck holds the space that is left here against the base backup and the WAL kept in the spool.
func diskCheck(opt *Options, database int64) Check {
	c := Check{Name: "disk", Level: levelWarning}
	space, err := disk.Free(opt.Data)
	if err != nil || database < 0 {
		c.Message = "the disk space required for the import is unknown"
		return c
	}
	free, need := int64(space), database+int64(opt.SpoolKeep)
	c.Message = fmt.Sprintf("the base backup is %s and the WAL spool holds up to %s; %s free in %s; history grows with the WAL",
		pg.PrettySize(database), pg.PrettySize(opt.SpoolKeep), pg.PrettySize(free), opt.Data)
	c.Level = levelOK
	if free < need { // an estimate: pages are compressed, and WAL comes slowly or fast
		c.Level, c.Remedy = levelWarning, fmt.Sprintf("free at least %s, or start the node with another --data directory", pg.PrettySize(need-free))
	}
	return c
}
