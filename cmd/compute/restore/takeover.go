package restore

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/takeover"
	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/session"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// This file has what restore does differently with --take-over. The primary's commits wait from the fence on, so the
// restore is first tried without writing it.

// TakenOver is the part of the output that describes a take-over.
type TakenOver struct {
	ID             string   `json:"id"`
	PrimaryAnswers bool     `json:"old_primary_answers"`
	Clean          bool     `json:"clean"` // the directory provably has all commits of the old primary
	Address        string   `json:"address,omitempty"`
	Slots          []string `json:"slots"`
	LostSlots      []string `json:"lost_slots"`
	Warnings       []string `json:"warnings"`
	GiveBackWith   string   `json:"give_back_with"`

	kept []string // as in takeover.Legacy
}

// succession is a take-over of this command.
type succession struct {
	takeover.TakeOver
	mountID      string
	giveBackWith string
	legacy       *takeover.Legacy // nil until the fence is raised
}

// newSuccession does not contact the cluster. The caller closes the result.
func (r *Restore) newSuccession(ctx context.Context, dir string) (*succession, error) {
	if label := r.Label(ctx); label != "main" {
		return nil, fmt.Errorf("%s has no primary that could be taken over: omit --take-over and --in-place", label)
	}
	client, accessFlags, err := r.ConnectAdmin()
	if err != nil {
		return nil, err
	}
	machine, _ := os.Hostname() // for display only
	s := &succession{}
	s.Admin = client
	s.Request = takeover.Request{
		Holder: machine + ":" + dir, Address: r.Advertise, HasTarget: !r.purpose.Latest, Mount: r.Mount, Mode: r.Mode,
	}
	s.ID, s.mountID = takeover.NewID(r.Mode)
	s.giveBackWith = r.Hint("everpage history give-back "+s.ID) + " --server " + hint.Quote(r.Server) + accessFlags
	return s, nil
}

func (s *succession) close() {
	if s.legacy != nil {
		s.legacy.Close()
	}
	s.Admin.Close()
}

// writeAsSuccessor is write behind a fence.
func (r *Restore) writeAsSuccessor(ctx context.Context, point target.Point, dir string, o owner) (result *written, err error) {
	r.succession, err = r.newSuccession(ctx, dir)
	if err != nil {
		return nil, err
	}
	s := r.succession
	defer s.close()
	if err := r.tryRestore(ctx, point, dir, o); err != nil {
		return nil, err
	}

	err = s.Run(ctx, func(ctx context.Context) (err error) {
		r.purpose.TakeOver = s.ID
		if r.purpose.Latest {
			end := target.Spec{LSN: pg.LSN(s.Fence.EndLsn).String(), Branch: fmt.Sprint(s.Fence.Branch)}
			point, err = r.NewResolver().Resolve(ctx, end)
			if err != nil {
				return err
			}
		}
		result, err = r.write(ctx, point, dir, o)
		return err
	})
	if err != nil {
		return nil, s.explain(ctx, err, dir)
	}
	result.takenOver = s.describe(result.tree)
	return result, nil
}

// tryRestore fails if the restore would be refused. It creates no more than empty directories, and reserves no timeline.
func (r *Restore) tryRestore(ctx context.Context, point target.Point, dir string, o owner) error {
	p, err := r.examine(ctx, &point, dir)
	if err != nil {
		return err
	}
	if err := p.Try(ctx); err != nil {
		return err
	}
	tree := p.Tree
	r.trialBytes = tree.Bytes
	if !r.Mount {
		return datadir.Prepare(tree, dir, o.Owner)
	}
	return r.supervised(func(s *clone.Client) error { return s.PrepareRestore(ctx, r.describeMount(dir, o), tree) })
}

// inherit returns what the successor gets from the old primary's directory. dir exists since the trial.
func (r *Restore) inherit(ctx context.Context, src *pageapi.Snapshot, dir string) *datadir.Inheritance {
	space := takeover.Space{Dir: dir, Reserved: r.trialBytes + clone.RoomForWrites}
	if r.Disk > 0 {
		space.Reserved = r.Disk
	}
	r.succession.legacy = r.succession.Inherit(ctx, r.Client, src, space)
	return &r.succession.legacy.Inheritance
}

// explain adds to a failure what has become of the fence and the directory.
func (s *succession) explain(ctx context.Context, err error, dir string) error {
	lifted, wasFenced := errors.AsType[*takeover.LiftedError](err)
	switch {
	case errors.Is(err, takeover.ErrRevoked) && s.Mount:
		return fmt.Errorf("%w\n%s can be given up with --unmount --force", err, dir)
	case errors.Is(err, takeover.ErrRevoked):
		return fmt.Errorf("%w\n%s can be removed", err, dir)
	case !wasFenced:
		return err
	}
	failure := lifted.Cause
	if ctx.Err() != nil { // the command would replace the whole message of a cancellation
		failure = errors.New("interrupted")
	}
	if lifted.LiftErr != nil {
		return fmt.Errorf("%w\nThe primary may still be fenced (%v); run: %s", failure, lifted.LiftErr, s.giveBackWith)
	}
	return fmt.Errorf("%w\n%s", failure, takeover.DescribeGiveBack(lifted.Outcome))
}

// describe returns the outcome, or the prediction, for the successor's tree.
func (s *succession) describe(tree *datadir.Tree) *TakenOver {
	t := &TakenOver{
		ID: s.ID, PrimaryAnswers: s.Fence.PrimaryAnswers, Clean: s.Fence.Clean, Address: s.Fence.Address, GiveBackWith: s.giveBackWith,
		Slots: append([]string{}, s.legacy.Slots...), LostSlots: append([]string{}, s.legacy.LostSlots...), kept: s.legacy.Kept,
	}
	t.Warnings = append(append([]string{}, s.Warnings...), s.legacy.Warnings...)
	const name = "synchronous_standby_names"
	if last, own := s.Fence.Setting, tree.Settings[name]; last != nil && *last != own {
		t.Warnings = append(t.Warnings, fmt.Sprintf("%s is '%s' in this directory, unlike what the nodes last read on the old primary; "+
			"unless you have just changed it, before clients connect, run: ALTER SYSTEM SET %[1]s = %[3]s; SELECT pg_reload_conf();", name, own, session.Literal(*last)))
	}
	return t
}

// stopStep is the first step after a take-over.
func (t *TakenOver) stopStep() Step {
	if t.Clean {
		return Step{Text: "the old primary was shut down cleanly, and nothing is lost of what it wrote to its WAL; it is fenced, so leave it stopped"}
	}
	if t.PrimaryAnswers {
		return Step{Text: "the old primary is fenced, but still running; stop it now, in immediate mode, so that no waiting commit returns"}
	}
	return Step{Text: "the old primary is fenced; make sure that it is stopped, and stays down"}
}

// KeptText says what the successor inherits, or is empty.
func (t *TakenOver) KeptText() string {
	if len(t.kept) == 0 {
		return ""
	}
	return "carried over: " + strings.Join(t.kept, ", ")
}
