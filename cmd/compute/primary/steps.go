package primary

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"everpage/cluster/mountmode"
	"everpage/cmd/compute/takeover"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// This file has the steps that acquire the lock. Each releases it before it returns.

// create gives the source the history of an empty database, and takes that over. It keeps the lock in between, so that the
// first holder is the machine that has the password.
func (r *runner) create(ctx context.Context) error {
	r.Log.Info("creating the database")
	password := rand.Text()
	seed, err := r.Machine.Seed(ctx, password)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrCreation, err)
	}
	l := r.newLock(ctx, &pb.HoldLockRequest{Claim: r.newClaim(), Seed: seed.SystemID()})
	end, err := r.runSeed(ctx, l, seed, password)
	if err := errors.Join(err, seed.Close()); err != nil {
		r.release(ctx, l, 0)
		return err
	}
	l.stop()
	return r.takeOver(ctx, l.claim, nil, end)
}

// runSeed returns the position that the first directory must have.
func (r *runner) runSeed(ctx context.Context, l *lock, seed Seed, password string) (pg.LSN, error) {
	if err := l.await(ctx, 1); err != nil {
		return 0, err
	}
	ctx, stop := whileNotLost(ctx, l)
	defer stop()
	if err := seed.Start(ctx); err != nil {
		return 0, err
	}
	r.Monitor.progress.awaitNodes()
	if err := r.attach(ctx, l, password); err != nil {
		return 0, fmt.Errorf("the nodes could not attach the new database at %s (--advertise): %w", r.Address, err)
	}
	if err := seed.Upload(ctx, r.nodes.client()); err != nil {
		return 0, err
	}
	return seed.DropRole(ctx, r.nodes.client())
}

// whileNotLost returns a context that ends once the nodes deny a lock.
func whileNotLost(ctx context.Context, l *lock) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		defer cancel()
		for !l.state().validUntil.IsZero() {
			select {
			case <-ctx.Done():
				return
			case <-l.changed:
			}
		}
	})
	return ctx, func() {
		cancel()
		watching.Wait()
	}
}

func (r *runner) attach(ctx context.Context, l *lock, password string) error {
	ctx, cancel := context.WithTimeout(ctx, attachTimeout)
	defer cancel()
	admin, address, err := r.nodes.client().Admin(ctx)
	if err != nil {
		return err
	}
	attached, err := admin.AttachHolder(ctx, &pb.AttachHolderRequest{Tenure: l.claim.Tenure, Password: password})
	if err != nil {
		return pageapi.CallError(address, err)
	}
	r.Log.Info(`the retention of the new database is set; "everpage retention set" changes it`, "retention", attached.Retention)
	return nil
}

const attachTimeout = time.Minute

// resume starts the server of the primary's directory again.
func (r *runner) resume(ctx context.Context, id string) error {
	l := r.newLock(ctx, &pb.HoldLockRequest{Claim: r.newClaim(), Directory: &pb.PrimaryDirectory{Id: id, ShutdownLsn: uint64(r.shutdownOf(id))}})
	if err := l.await(ctx, 1); err != nil {
		r.release(ctx, l, r.shutdownOf(id))
		return err
	}
	r.Log.Info("resuming the primary", "directory", id)
	return r.serve(ctx, l, id)
}

// shutdownOf returns 0 unless a directory's server is known to have been shut down cleanly.
func (r *runner) shutdownOf(id string) pg.LSN {
	directories, _ := r.Machine.Directories() // a take-over does without it
	if i := slices.IndexFunc(directories, func(d Directory) bool { return d.ID == id }); i >= 0 {
		return directories[i].Shutdown
	}
	return 0
}

// takeOver fences the primary, and runs its successor. order may be nil. The primary's WAL must reach an LSN.
func (r *runner) takeOver(ctx context.Context, claim *pb.LockClaim, order *pb.FailoverOrder, atLeast pg.LSN) error {
	id, mountID := takeover.NewID(mountmode.Disposable)
	l := r.newLock(ctx, &pb.HoldLockRequest{Claim: claim, Directory: &pb.PrimaryDirectory{Id: id}}) // it is denied until the fence is up
	t := &takeover.TakeOver{Admin: r.nodes.client()}
	t.Request = takeover.Request{
		ID: id, Holder: r.Name, Address: r.Address, HasTarget: order.GetLsn() != 0, Mount: true, Mode: mountmode.Disposable, Claim: l.claim, Order: order.GetId(),
	}
	r.Log.Info("taking over", "directory", id)
	r.Monitor.progress.awaitNodes()
	err := t.Run(ctx, func(ctx context.Context) error {
		signal(l.due)
		at := pageapi.Position{Branch: t.Fence.Branch, LSN: pg.LSN(t.Fence.EndLsn)}
		if at.LSN < atLeast {
			return fmt.Errorf("the nodes that respond have the WAL only up to %s, and not up to %s", at.LSN, atLeast)
		}
		if t.HasTarget {
			at = pageapi.Position{Branch: order.Branch, LSN: pg.LSN(order.Lsn)}
		}
		at, err := r.Machine.Reach(ctx, t.Admin, at)
		if err != nil {
			return err
		}
		endStep := r.Monitor.progress.beginStep()
		defer r.Monitor.progress.awaitNodes()
		defer endStep()
		return r.Machine.Write(ctx, t, mountID, at)
	})
	if _, wasLifted := errors.AsType[*takeover.LiftedError](err); err != nil && !wasLifted && t.Fence == nil {
		r.release(ctx, l, 0)
		return fmt.Errorf("%w: %w", errNoLock, err)
	}
	if err == nil && l.await(ctx, math.MaxInt) != nil {
		err = errors.New("the nodes do not confirm its lock")
	}
	if err != nil {
		r.release(ctx, l, 0)
		return fmt.Errorf("the take-over has failed: %w", err)
	}
	for _, warning := range t.Warnings {
		r.Log.Warn(warning)
	}
	return r.serve(ctx, l, id)
}

func (r *runner) release(ctx context.Context, l *lock, shutdown pg.LSN) {
	if err := l.release(ctx, shutdown); err != nil {
		r.Log.Warn("could not release the primary lock, which will expire", "error", err)
	}
}
