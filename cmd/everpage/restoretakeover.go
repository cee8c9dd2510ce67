package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/spf13/pflag"

	"everpage/cluster/pki"
	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/takeover"
	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/session"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// This file has what restore does differently with --take-over. The primary's commits wait from the fence on, so the
// restore is first tried without writing it.

const restoreTakeOverHelp = `

With --take-over the nodes first stop acknowledging the old primary, so that the copy has every
commit that they have confirmed, and then follow only the copy. The command refuses if commits could
be lost, unless a recovery target accepts that. Without --mount it also refuses while the primary
answers. It requires the admin role. Stop the old primary in any case: the fence does not hold back
asynchronous commits. Until the copy is followed, "everpage history give-back" lifts the fence.
--advertise tells the nodes where the copy will run. If a primary with --disk was shut down cleanly,
the copy also gets its configuration files, replication slots and statistics.`

type takeOverFlags struct {
	takeOver     bool
	takeOverCert string
	advertise    string
}

func (t *takeOverFlags) flags(f *pflag.FlagSet) {
	f.BoolVar(&t.takeOver, "take-over", false, "with --in-place: fence the old primary first, so that no confirmed commit is left behind")
	f.StringVar(&t.takeOverCert, "take-over-cert", "", "with --take-over: `file` with an admin's certificate and key, used only for the fence (default: --tls-cert)")
	f.StringVar(&t.advertise, "advertise", "", "with --take-over: `host:port` at which the nodes will find the new server, with the same role and password")
	commandLineOnly(f, "take-over", "take-over-cert", "advertise")
}

func (t *takeOverFlags) check(inPlace bool) (err error) {
	switch {
	case t.takeOver && !inPlace:
		return errors.New("--take-over requires --in-place")
	case t.takeOverCert != "" && !t.takeOver:
		return errors.New("--take-over-cert requires --take-over")
	case t.advertise == "":
		return nil
	case !t.takeOver:
		return errors.New("--advertise requires --take-over")
	}
	t.advertise, err = stream.ParseAddress(t.advertise)
	if err != nil {
		return fmt.Errorf("--advertise: %w", err)
	}
	return nil
}

// takenOver is the part of the output that describes a take-over.
type takenOver struct {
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
func (r *restore) newSuccession(ctx context.Context, dir string) (*succession, error) {
	if label := r.g.currentLabel(ctx); label != "main" {
		return nil, fmt.Errorf("%s has no primary that could be taken over: omit --take-over and --in-place", label)
	}
	admin := *r.g
	if r.takeOverCert != "" {
		path, err := filepath.Abs(r.takeOverCert) // the printed command may be run in another directory
		if err != nil {
			return nil, err
		}
		admin.access.TLS = pki.Files{Certificate: path, Authority: r.g.access.TLS.Authority}
		if _, err := admin.access.Dialer(); err != nil {
			return nil, usageError{fmt.Errorf("--take-over-cert: %w", err)}
		}
	}
	admin.others = nil
	client, err := admin.clientFor(r.client.Source())
	if err != nil {
		return nil, err
	}
	machine, _ := os.Hostname() // for display only
	s := &succession{}
	s.Admin = client
	s.Request = takeover.Request{
		Holder: machine + ":" + dir, Address: r.advertise, HasTarget: !r.purpose.Latest, Mount: r.mount, KeepsLimit: r.keepsLimit(),
	}
	s.ID, s.mountID = takeover.NewID()
	s.giveBackWith = r.g.hint("everpage history give-back "+s.ID) + " --server " + hint.Quote(r.g.server) + admin.accessFlags()
	return s, nil
}

func (s *succession) close() {
	if s.legacy != nil {
		s.legacy.Close()
	}
	s.Admin.Close()
}

// writeAsSuccessor is write behind a fence.
func (r *restore) writeAsSuccessor(ctx context.Context, point target.Point, dir string, o owner) (result *written, err error) {
	r.succession, err = r.newSuccession(ctx, dir)
	if err != nil {
		return nil, err
	}
	s := r.succession
	defer s.close()
	if err := r.tryRestore(ctx, point, dir, o); err != nil {
		return nil, err
	}

	if !signal.Ignored(syscall.SIGHUP) { // a terminal that hangs up must not leave the primary fenced
		var stop context.CancelFunc
		ctx, stop = signal.NotifyContext(ctx, syscall.SIGHUP)
		defer stop()
	}
	err = s.Run(ctx, func(ctx context.Context) (err error) {
		r.purpose.TakeOver = s.ID
		if r.purpose.Latest {
			end := target.Spec{LSN: pg.LSN(s.Fence.EndLsn).String(), Branch: fmt.Sprint(s.Fence.Branch)}
			point, err = r.g.targets(r.client, "restore").Resolve(ctx, end)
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
func (r *restore) tryRestore(ctx context.Context, point target.Point, dir string, o owner) error {
	src, options, err := r.examine(ctx, &point, dir)
	if err != nil {
		return err
	}
	tree, err := pageapi.PlanTrial(ctx, src, options)
	if err != nil {
		return err
	}
	r.trialBytes = tree.Bytes
	if !r.mount {
		return datadir.Prepare(tree, dir, o.Owner)
	}
	return supervised(r.home, func(s *clone.Client) error { return s.PrepareRestore(ctx, r.describeMount(dir, o), tree) })
}

// inherit returns what the successor gets from the old primary's directory. dir exists since the trial.
func (r *restore) inherit(ctx context.Context, src *pageapi.Snapshot, dir string) *datadir.Inheritance {
	space := takeover.Space{Dir: dir, Reserved: r.trialBytes + clone.RoomForWrites}
	if r.disk > 0 {
		space.Reserved = r.disk
	}
	r.succession.legacy = r.succession.Inherit(ctx, r.client, src, space)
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
	failure := ended(ctx, lifted.Cause) // otherwise the whole message would be replaced
	if lifted.LiftErr != nil {
		return fmt.Errorf("%w\nThe primary may still be fenced (%v); run: %s", failure, lifted.LiftErr, s.giveBackWith)
	}
	return fmt.Errorf("%w\n%s", failure, describeGiveBack(lifted.Outcome))
}

// describe returns the outcome, or the prediction, for the successor's tree.
func (s *succession) describe(tree *datadir.Tree) *takenOver {
	t := &takenOver{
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
func (t *takenOver) stopStep() restoreStep {
	if t.Clean {
		return restoreStep{Text: "the old primary was shut down cleanly, and nothing is lost of what it wrote to its WAL; it is fenced, so leave it stopped"}
	}
	if t.PrimaryAnswers {
		return restoreStep{Text: "the old primary is fenced, but still running; stop it now, in immediate mode, so that no waiting commit returns"}
	}
	return restoreStep{Text: "the old primary is fenced; make sure that it is stopped, and stays down"}
}

// keptText says what the successor inherits, or is empty.
func (t *takenOver) keptText() string {
	if len(t.kept) == 0 {
		return ""
	}
	return "carried over: " + strings.Join(t.kept, ", ")
}

// print writes the warnings of a take-over, and the way back.
func (t *takenOver) print(w io.Writer) {
	printPrefixed(w, "warning:", t.Warnings)
	fmt.Fprintln(w, "note: to abandon this directory and return to the old primary, run:", t.GiveBackWith)
}
