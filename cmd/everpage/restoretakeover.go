package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/pflag"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/pki"
	"everpage/cmd/clone"
	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/session"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// This file has what restore does differently with --take-over. The primary's commits wait from the fence on, so the
// restore is first tried without writing it, and any later failure lifts the fence.

const restoreTakeOverHelp = `

With --take-over the nodes first stop acknowledging the old primary, so that the copy has every
commit that they have confirmed, and then follow only the copy. The command refuses if commits could
be lost, unless a recovery target accepts that. Without --mount it also refuses while the primary
answers. It requires the admin role. Stop the old primary in any case: the fence does not hold back
asynchronous commits. Until the copy is followed, "everpage history give-back" lifts the fence.`

// fenceTimeout bounds each call of a take-over. The node waits for silent nodes twice.
const fenceTimeout = time.Minute

type takeOverFlags struct {
	takeOver     bool
	takeOverCert string
}

func (t *takeOverFlags) flags(f *pflag.FlagSet) {
	f.BoolVar(&t.takeOver, "take-over", false, "with --in-place: fence the old primary first, so that no confirmed commit is left behind")
	f.StringVar(&t.takeOverCert, "take-over-cert", "", "with --take-over: `file` with an admin's certificate and key, used only for the fence (default: --tls-cert)")
	commandLineOnly(f, "take-over", "take-over-cert")
}

func (t *takeOverFlags) check(inPlace bool) error {
	switch {
	case t.takeOver && !inPlace:
		return errors.New("--take-over requires --in-place")
	case t.takeOverCert != "" && !t.takeOver:
		return errors.New("--take-over-cert requires --take-over")
	}
	return nil
}

// takenOver is the part of the output that describes a take-over.
type takenOver struct {
	ID             string   `json:"id"`
	PrimaryAnswers bool     `json:"old_primary_answers"`
	Clean          bool     `json:"clean"` // the directory provably has all commits of the old primary
	Warnings       []string `json:"warnings"`
	GiveBackWith   string   `json:"give_back_with"`
}

// fence is a take-over in progress.
type fence struct {
	takenOver
	client *pageapi.Client // has the right to attach
}

// newFence does not contact the cluster. The caller closes the fence's client.
func (r *restore) newFence() (*fence, error) {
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
	f := &fence{client: client}
	f.ID = strings.ToLower(rand.Text()[:12])
	f.Warnings = []string{}
	f.GiveBackWith = r.g.hint("everpage history give-back "+f.ID) + " --server " + hint.Quote(r.g.server) + admin.accessFlags()
	return f, nil
}

// writeAsSuccessor is write behind a fence.
func (r *restore) writeAsSuccessor(ctx context.Context, point target.Point, dir string, o owner) (*written, error) {
	if label := r.g.currentLabel(ctx); label != "main" {
		return nil, fmt.Errorf("%s has no primary that could be taken over: omit --take-over and --in-place", label)
	}
	f, err := r.newFence()
	if err != nil {
		return nil, err
	}
	defer f.client.Close()
	if err := r.tryRestore(ctx, point, dir, o); err != nil {
		return nil, err
	}

	if !signal.Ignored(syscall.SIGHUP) { // a terminal that hangs up must not leave the primary fenced
		var stop context.CancelFunc
		ctx, stop = signal.NotifyContext(ctx, syscall.SIGHUP)
		defer stop()
	}
	machine, _ := os.Hostname() // for display only
	fenced, err := f.raise(ctx, &pb.TakeOverRequest{
		Id: f.ID, Holder: pg.Text(machine + ":" + dir), HasTarget: !r.purpose.Latest, Mount: r.mount, KeepsLimit: r.keepsLimit(),
	})
	if err != nil {
		return nil, err
	}
	r.purpose.TakeOver = f.ID
	if r.purpose.Latest {
		end := target.Spec{LSN: pg.LSN(fenced.EndLsn).String(), Branch: fmt.Sprint(fenced.Branch)}
		point, err = r.g.targets(r.client, "restore").Resolve(ctx, end)
		if err != nil {
			return nil, f.lift(ctx, err)
		}
	}
	result, err := r.write(ctx, point, dir, o)
	if err != nil {
		return nil, f.lift(ctx, err)
	}
	if err := f.confirm(ctx); err != nil {
		if r.mount {
			return nil, fmt.Errorf("%s must not be started, and can be given up with --unmount --force: %w", dir, err)
		}
		return nil, fmt.Errorf("%s must not be started, and can be removed: %w", dir, err)
	}

	const name = "synchronous_standby_names"
	if last, own := fenced.Setting, result.tree.Settings[name]; last != nil && *last != own {
		f.Warnings = append(f.Warnings, fmt.Sprintf("%s is '%s' in this directory, unlike what the nodes last read on the old primary; "+
			"unless you have just changed it, before clients connect, run: ALTER SYSTEM SET %[1]s = %[3]s; SELECT pg_reload_conf();", name, own, session.Literal(*last)))
	}
	result.takenOver = &f.takenOver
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
	if !r.mount {
		return datadir.Prepare(tree, dir, o.Owner)
	}
	if err := r.inheritLimit(ctx, tree.Settings); err != nil {
		return err
	}
	return supervised(r.home, func(s *clone.Client) error { return s.PrepareRestore(ctx, r.describeMount(dir, o), tree) })
}

// raise fences the primary. After an error there is no fence, unless the error says so.
func (f *fence) raise(ctx context.Context, req *pb.TakeOverRequest) (*pb.TakeOverResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, fenceTimeout)
	defer cancel()
	admin, address, err := f.client.Admin(ctx)
	if err != nil {
		return nil, err
	}
	resp, err := admin.TakeOver(ctx, req)
	switch status.Code(err) {
	case codes.OK:
	case codes.Unimplemented:
		return nil, fmt.Errorf("node %s runs a release before 0.7, which cannot fence a primary; upgrade it, or stop the primary and omit --take-over", address)
	case codes.PermissionDenied:
		return nil, fmt.Errorf("%w; specify an admin's certificate with --take-over-cert", pageapi.CallError(address, err))
	case codes.FailedPrecondition, codes.InvalidArgument:
		return nil, pageapi.CallError(address, err)
	default:
		return nil, f.lift(ctx, pageapi.CallError(address, err))
	}
	f.PrimaryAnswers = resp.PrimaryAnswers
	f.Clean = resp.Clean
	f.Warnings = append(f.Warnings, resp.Warnings...)
	return resp, nil
}

// lift gives the history back after a failure, even an interrupt, and adds the outcome to that failure.
func (f *fence) lift(ctx context.Context, failure error) error {
	failure = ended(ctx, failure) // otherwise the whole message would be replaced
	outcome, err := giveBack(context.WithoutCancel(ctx), f.client, &pb.GiveBackRequest{Id: f.ID, MayBeUnknown: true})
	if err != nil {
		return fmt.Errorf("%w\nThe primary may still be fenced (%v); run: %s", failure, err, f.GiveBackWith)
	}
	return fmt.Errorf("%w\n%s", failure, describeGiveBack(outcome))
}

// confirm fails only if the take-over is known to have been given back or replaced.
func (f *fence) confirm(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, fenceTimeout)
	defer cancel()
	var outcome *pb.TakeOverOutcome
	admin, address, err := f.client.Admin(ctx)
	if err == nil {
		outcome, err = admin.ConfirmTakeOver(ctx, &pb.ConfirmTakeOverRequest{Id: f.ID})
	}
	switch {
	case status.Code(err) == codes.FailedPrecondition:
		return pageapi.CallError(address, err)
	case err != nil:
		f.Warnings = append(f.Warnings, fmt.Sprintf("could not confirm that the take-over is still pending, and recorded in the object store: %v",
			pageapi.CallError(address, err)))
	case outcome.Unstored != "":
		f.Warnings = append(f.Warnings, "the object store could not be told of the fence, so a node that is recovered from it "+
			"would acknowledge the old primary: "+outcome.Unstored)
	}
	return nil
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

// print writes the warnings of a take-over, and the way back.
func (t *takenOver) print(w io.Writer) {
	printPrefixed(w, "warning:", t.Warnings)
	fmt.Fprintln(w, "note: to abandon this directory and return to the old primary, run:", t.GiveBackWith)
}
