package follow

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// A history that can't go on stays as it is: a new one begins beside it with a base backup. Where the server is the same, as after it removed WAL that nobody else has,
// that happens by itself; where it is another, somebody attaches it.

// begin has the cluster agree on a new history of a server.
func (f *Follower) begin(ctx context.Context, to command.Attach, server stream.Server, reason string) error {
	s := f.cluster.State()
	if !s.AllKnow(fsm.SeveralFormat) {
		return StateErrorf("%s: cannot start another history until all nodes run a release that supports multiple histories", reason)
	}
	f.mu.Lock()
	idle := f.idle
	f.mu.Unlock()
	if _, err := f.cluster.Propose(ctx, &command.BeginHistory{Attach: to, Timeline: server.Timeline, Reason: reason, Epoch: s.Follow.Epoch}); err != nil {
		return err
	}
	if err := f.Refresh(f.cluster.State()); err != nil {
		return err
	}
	select { // until nothing speaks of the old one any more
	case <-idle:
	case <-ctx.Done():
		return ctx.Err()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.current == StateStopped {
		f.current, f.message = stateConnecting, ""
	}
	return nil
}

// returns tells whether a server goes on with the history that it had here before another one was followed. The primary then keeps WAL for it from now on.
// Whether it still has the WAL in between, the receivers see: without that, a new history begins by itself.
func returns(ctx context.Context, f *Follower, conninfo string, server stream.Server, slots []string) (bool, error) {
	s := f.cluster.State()
	b := s.Earlier(server.SystemID, server.Major, server.Timeline)
	if b == nil || !s.AllKnow(fsm.ReturnFormat) {
		return false, nil
	}
	if have := f.applied(b.Number); server.Position < have {
		f.Warn(fmt.Sprintf("starting a new history: the server is at %s, but its previous lineage %d extends to %s", server.Position, b.Number, have))
		return false, nil
	}
	st, err := (target{Conninfo: conninfo, Newest: b.Timeline}).of(s, b)
	if err != nil {
		return false, err
	}
	for _, st.Slot = range slots {
		if err := f.slots.ensure(ctx, st); err != nil {
			return false, err
		}
	}
	return true, nil
}

// automatic is what a follower knows of the histories that it began by itself.
type automatic struct {
	last time.Time
	row  int // one after the other, none an hour behind the one before
}

// wait is how long until the next one may begin: a server that removes WAL faster than it is received must not be copied over and over.
func (a *automatic) wait(now time.Time) time.Duration {
	if a.row == 0 || now.Sub(a.last) > time.Hour {
		return 0
	}
	return max(0, a.last.Add(restartWait(manyRestarts+a.row-1)).Sub(now))
}

func (a *automatic) began(now time.Time) {
	if now.Sub(a.last) > time.Hour {
		a.row = 0
	}
	a.last, a.row = now, a.row+1
}

// beginAnew begins a new history of the server that is followed, without being asked. reason is the error that ends the old one; it is returned with why nothing
// begins, where that is so.
func (f *feed) beginAnew(ctx context.Context, hole string, reason error) error {
	st := f.st
	if wait := f.automatic.wait(time.Now()); wait > 0 {
		return fmt.Errorf("%w; a new history was started recently, so the next one starts in %s: "+
			"increase max_slot_wal_keep_size on the primary, or reduce its write load", reason, wait.Round(time.Second))
	}
	server, where, err := identify(ctx, st.Conninfo, f.opt.Node)
	if err != nil {
		return errors.Join(reason, err)
	}
	if server.SystemID != st.SystemIdentifier || server.Major != st.Major || server.Timeline < st.Newest {
		return nextStep(reason)
	}
	if err := f.room(ctx, st.Conninfo); err != nil {
		return fmt.Errorf("%w; could not start a new history: %w", reason, err)
	}
	slots, err := f.slots.all()
	if err != nil {
		return err
	}
	f.Warn(hole + "; starting a new history with a base backup and keeping the old one")
	// Its own time: this ends the context of whoever follows the old one.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), detachTimeout)
	defer cancel()
	_, err = f.cluster.Propose(ctx, &command.BeginHistory{
		Attach: command.Attach{
			Conninfo: st.Conninfo, Primary: where, SystemIdentifier: server.SystemID, Major: server.Major, WALSegmentSize: uint32(server.SegmentSize), Importer: f.cluster.ID(), Slots: slots,
		},
		Timeline: server.Timeline, Reason: hole, Epoch: f.cluster.State().Follow.Epoch,
	})
	var refused *cluster.RejectedError
	if err == nil {
		f.automatic.began(time.Now())
	} else if !errors.As(err, &refused) {
		return errors.Join(reason, err)
	}
	return nil
}

// room refuses a base backup that does not fit beside what there is.
func (f *feed) room(ctx context.Context, conninfo string) error {
	plan, err := stream.Preflight(ctx, stream.PlanOptions{Conninfo: conninfo, Cluster: f.opt.SlotOwner, Node: f.opt.Node})
	if err != nil {
		return err
	}
	need := plan.DatabaseBytes
	if need < 0 { // the role may not ask
		need = int64(f.store.Stats().DiskBytes)
	}
	free, err := disk.Free(f.opt.Data)
	if err != nil {
		return err
	}
	if need += int64(f.opt.spoolKeep()); int64(free) < need {
		return fmt.Errorf("only %s free in %s, but up to %s may be needed; "+
			`free disk space, or delete an older history (see "everpage history list")`, pg.PrettySize(free), f.opt.Data, pg.PrettySize(need))
	}
	if f.opt.Room == nil {
		return nil
	}
	if free, err = f.opt.Room(ctx); err == nil && int64(free) < need {
		err = fmt.Errorf("--disk-budget leaves %s, but up to %s may be needed; "+
			`start the node with a larger --disk-budget, or run "everpage attach CONNINFO --new-history" to start the history anyway`,
			pg.PrettySize(free), pg.PrettySize(need))
	}
	return err
}

// nextStep adds to the refusal of a server what can be done.
func nextStep(err error) error {
	for _, other := range []error{stream.ErrSystem, stream.ErrMajor, stream.ErrSegment} {
		if errors.Is(err, other) {
			return fmt.Errorf("%w\nIf this is the correct server, run \"everpage attach CONNINFO\" to start a new history; the old one is kept", err)
		}
	}
	for _, older := range []error{stream.ErrTimeline, stream.ErrBehind, stream.ErrDiverged} {
		if errors.Is(err, older) {
			return fmt.Errorf("%w\nIf this is the correct server, run \"everpage attach CONNINFO --new-history\" to start a new history; "+
				"the old one is kept", err)
		}
	}
	return err
}

// placePrefix begins the names of the directories in the spool that have the WAL of one history each. That of the first one is in the spool itself.
const placePrefix = "history-"

// spool is where in the spool the WAL of a state's history is.
func (s target) spool(dir string) string { return SpoolDir(dir, s.Place) }

// SpoolDir is where in a spool the WAL of a history is.
func SpoolDir(spool string, place uint32) string {
	if place == 0 {
		return spool
	}
	return filepath.Join(spool, placePrefix+strconv.FormatUint(uint64(place), 10))
}

// dropSpools removes the WAL of histories that the cluster no longer has.
func dropSpools(spool string, s *cluster.State) error {
	if len(s.Branches) == 0 {
		return os.RemoveAll(spool)
	}
	if !s.Follow.Several {
		return nil
	}
	entries, err := os.ReadDir(spool)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	var errs []error
	for _, e := range entries {
		place := uint64(0)
		if number, ok := strings.CutPrefix(e.Name(), placePrefix); ok {
			if place, err = strconv.ParseUint(number, 10, 32); err != nil {
				continue
			}
		}
		if !slices.ContainsFunc(s.Branches, func(b fsm.Branch) bool { return b.System != nil && b.System.Place == uint32(place) }) {
			errs = append(errs, os.RemoveAll(filepath.Join(spool, e.Name())))
		}
	}
	return errors.Join(append(errs, err)...)
}
