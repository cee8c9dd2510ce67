// Package takeover is the client of a take-over. It fences the primary, has its caller write the successor's directory, and
// lifts the fence after any failure. After a clean move, it also collects what that directory inherits.
package takeover

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/mountmode"
	"everpage/cmd/internal/shutdownfiles"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// callTimeout bounds each call. The node waits for silent nodes twice.
const callTimeout = time.Minute

// Request describes the successor.
type Request struct {
	ID        string         // see NewID
	Holder    string         // its machine and directory, for display
	Address   string         // as from stream.ParseAddress; empty if it has one that is attached, or will be
	HasTarget bool           // the caller accepts the loss of later commits
	Mount     bool           // it can start at once
	Mode      mountmode.Mode // with Mount

	Claim *pb.LockClaim // makes the take-over unattended
	Order string        // with a Claim: the ID of the order that it carries out, if any
}

// NewID returns the ID for a take-over, and the secret one under which its directory must be registered if it is a mount.
func NewID(mode mountmode.Mode) (id, mountID string) {
	mountID = mode.IDPrefix() + rand.Text()
	return shutdownfiles.TakeOverID(mountID), mountID
}

// TakeOver is one take-over. Run or Check fills in its outcome.
type TakeOver struct {
	Request
	Admin *pageapi.Client // has the role admin

	Fence    *pb.TakeOverResponse // nil until the nodes have answered
	Warnings []string
	Stored   bool // the object store is known to have the fence, or there is none
}

// ErrRevoked indicates that a take-over was given back or replaced while its directory was written.
var ErrRevoked = errors.New("the directory must not be started")

// LiftedError is a failure that may have left a fence, with the outcome of giving the history back.
type LiftedError struct {
	Cause   error
	Outcome *pb.TakeOverOutcome // nil if LiftErr is not
	LiftErr error
}

func (e *LiftedError) Error() string { return e.Cause.Error() }
func (e *LiftedError) Unwrap() error { return e.Cause }

// Run fences the primary and calls write, which can read t.Fence. Commits wait from then on, so the caller should have
// checked all that it can. Unless an error is a *LiftedError or wraps ErrRevoked, nothing has happened.
func (t *TakeOver) Run(ctx context.Context, write func(context.Context) error) error {
	refused, err := t.call(ctx, pb.AdminServiceClient.TakeOver)
	if refused {
		return err
	}
	if err == nil {
		err = write(ctx)
	}
	if err != nil {
		outcome, liftErr := GiveBack(context.WithoutCancel(ctx), t.Admin, t.ID, true)
		return &LiftedError{Cause: err, Outcome: outcome, LiftErr: liftErr}
	}
	return t.confirm(ctx)
}

// Check changes nothing. It returns the refusal that Run would get once the primary is shut down, and predicts t.Fence.
func (t *TakeOver) Check(ctx context.Context) error {
	_, err := t.call(ctx, pb.AdminServiceClient.CheckTakeOver)
	return err
}

type method = func(pb.AdminServiceClient, context.Context, *pb.TakeOverRequest, ...grpc.CallOption) (*pb.TakeOverResponse, error)

// call sends the request. refused says that an error has left no fence.
func (t *TakeOver) call(ctx context.Context, send method) (refused bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	admin, address, err := t.Admin.Admin(ctx)
	if err != nil {
		return true, err
	}
	resp, err := send(admin, ctx, &pb.TakeOverRequest{
		Id: t.ID, Holder: pg.Text(t.Holder), Address: t.Address, HasTarget: t.HasTarget, Mount: t.Mount, KeepsLimit: t.Mode.EvictsAsPrimary(),
		Claim: t.Claim, Order: t.Order,
	})
	switch status.Code(err) {
	case codes.OK:
	case codes.PermissionDenied:
		return true, fmt.Errorf("%w; specify an admin's certificate with --take-over-cert", pageapi.CallError(address, err))
	case codes.FailedPrecondition, codes.InvalidArgument:
		return true, pageapi.CallError(address, err)
	default:
		return false, pageapi.CallError(address, err)
	}
	t.Fence = resp
	t.Warnings = append(t.Warnings, resp.Warnings...)
	return false, nil
}

// confirm fails only if the take-over is known to have been given back or replaced.
func (t *TakeOver) confirm(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var outcome *pb.TakeOverOutcome
	admin, address, err := t.Admin.Admin(ctx)
	if err == nil {
		outcome, err = admin.ConfirmTakeOver(ctx, &pb.ConfirmTakeOverRequest{Id: t.ID})
	}
	switch {
	case status.Code(err) == codes.FailedPrecondition:
		return fmt.Errorf("%w: %w", ErrRevoked, pageapi.CallError(address, err))
	case err != nil:
		t.Warnings = append(t.Warnings, fmt.Sprintf("could not confirm that the take-over is still pending, and recorded in the object store: %v",
			pageapi.CallError(address, err)))
	case outcome.Unstored != "":
		t.Warnings = append(t.Warnings, "the object store could not be told of the fence, so a node that is recovered from it "+
			"would acknowledge the old primary: "+outcome.Unstored)
	default:
		t.Stored = true
	}
	return nil
}

// GiveBack cancels a pending take-over. mayBeUnknown also bars one whose request has not arrived.
func GiveBack(ctx context.Context, admin *pageapi.Client, id string, mayBeUnknown bool) (*pb.TakeOverOutcome, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	service, address, err := admin.Admin(ctx)
	if err != nil {
		return nil, err
	}
	outcome, err := service.GiveBack(ctx, &pb.GiveBackRequest{Id: id, MayBeUnknown: mayBeUnknown})
	return outcome, pageapi.CallError(address, err)
}

// DescribeGiveBack tells the user what has become of a take-over that was canceled.
func DescribeGiveBack(outcome *pb.TakeOverOutcome) string {
	if other := outcome.Pending; other != nil {
		return fmt.Sprintf("the take-over is canceled, but the one by %s still fences the primary; to cancel that too, run: everpage history give-back %s",
			other.Holder, other.Id)
	}
	text := "the take-over is canceled and its fence is lifted; its directory will never be followed, so stop any server there, whose commits main lacks"
	if outcome.Unstored != "" {
		text += "\nwarning: the object store could not be told, so a node that is recovered from it would restore the fence: " + outcome.Unstored
	}
	return text
}
