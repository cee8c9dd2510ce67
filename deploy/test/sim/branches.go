package sim

// This file writes to branches as the SQL endpoint does: it wakes a branch, which begins an epoch, and sends that epoch's
// WAL to the nodes that are its acceptors. Branches are not in the ledger, so a script checks them by check-branch.

import (
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/deploy/test/sim/simpg"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

type branch struct {
	source *source
	name   string
	fork   *simpg.Commit
	last   *simpg.Commit // a majority has acknowledged it
	epoch  uint64        // the last one
}

func (a *arguments) branch() *branch {
	name := a.next()
	if a.w.branches[name] == nil {
		a.w.failf("unknown branch %q", name)
	}
	return a.w.branches[name]
}

func (w *world) branchService(source string, run func(context.Context, pb.BranchServiceClient) error) error {
	return w.command(source, func(ctx context.Context, client *pageapi.Client) error {
		service, _, err := pageapi.Branches(ctx, client)
		if err != nil {
			return err
		}
		return run(ctx, service)
	})
}

func (w *world) createBranch(a *arguments) error {
	s := a.source()
	name := a.next()
	commit, at, err := s.newestReadable()
	if err != nil {
		return err
	}
	request := &pb.CreateBranchRequest{Name: name, At: &pb.BranchPoint{Branch: at.Branch, Lsn: uint64(at.LSN)}}
	return w.branchService(s.name, func(ctx context.Context, service pb.BranchServiceClient) error {
		if _, err := service.CreateBranch(ctx, request); err != nil {
			return err
		}
		w.branches[name] = &branch{source: s, name: name, fork: commit, last: commit}
		return nil
	})
}

func (w *world) resetBranch(a *arguments) error {
	b := a.branch()
	return w.branchService(b.name, func(ctx context.Context, service pb.BranchServiceClient) error {
		if _, err := service.ResetBranch(ctx, &pb.ResetBranchRequest{}); err != nil {
			return err
		}
		b.last = b.fork
		return nil
	})
}

func (w *world) sleepBranch(a *arguments) error {
	b := a.branch()
	return w.branchService(b.name, func(ctx context.Context, service pb.BranchServiceClient) error {
		_, err := service.SleepBranch(ctx, &pb.SleepBranchRequest{Epoch: b.epoch})
		return err
	})
}

// writeBranch commits in a new epoch, and leaves that open. It replaces the previous one, as after a crash of the server.
// It must succeed, since the branch's state would otherwise be unknown.
func (w *world) writeBranch(a *arguments) {
	b, commits := a.branch(), a.number(a.next())
	request := &pb.WakeBranchRequest{Epoch: chance.Uint64() | 1, Replace: b.epoch, Door: clientIP + ":41005"}
	b.epoch = request.Epoch
	var granted *pb.WakeBranchResponse
	w.await("waking branch "+b.name, healLimit, func() error {
		return w.branchService(b.name, func(ctx context.Context, service pb.BranchServiceClient) (err error) {
			granted, err = service.WakeBranch(ctx, request)
			return err
		})
	})
	if base := pg.LSN(granted.BaseLsn); base != b.last.LSN {
		w.failf("branch %s continues at %s, not after %s", b.name, base, describe(b.last))
	}
	epoch, err := b.source.primary().Branch(b.last, pg.TimelineID(granted.Timeline), commits)
	w.must(err)
	w.await("writing to branch "+b.name, time.Minute, func() error { return b.sendToMajority(granted.Acceptors, epoch) })
	b.last = epoch.Last
	if granted.Branch.OpenedLsn != 0 {
		return
	}
	w.must(w.branchService(b.name, func(ctx context.Context, service pb.BranchServiceClient) error {
		_, err := service.OpenBranch(ctx, &pb.OpenBranchRequest{Epoch: b.epoch, Lsn: uint64(b.last.LSN)})
		return err
	}))
}

// sendToMajority sends to no more acceptors than it must, and tells none that the WAL is committed.
func (b *branch) sendToMajority(acceptors []*pb.Acceptor, epoch *simpg.Epoch) error {
	errs := []error{errors.New("no majority has the WAL")}
	copies := 0
	for _, to := range acceptors {
		err := b.source.w.command(b.name, func(ctx context.Context, client *pageapi.Client) error { return b.send(ctx, client, to, epoch) })
		if err != nil {
			errs = append(errs, err)
			continue
		}
		copies++
		if copies > len(acceptors)/2 {
			return nil
		}
	}
	return errors.Join(errs...)
}

// send returns once an acceptor has all of an epoch's WAL on its disk.
func (b *branch) send(ctx context.Context, client *pageapi.Client, to *pb.Acceptor, epoch *simpg.Epoch) error {
	const piece = 16 << 10
	service, err := pageapi.BranchesAt(client, to.Address)
	if err != nil {
		return err
	}
	stream, err := service.AppendWAL(ctx)
	if err != nil {
		return err
	}
	request := &pb.AppendWALRequest{Epoch: b.epoch, Node: to.Node}
	for {
		if err := stream.Send(request); err != nil {
			return err
		}
		ack, err := stream.Recv()
		switch {
		case err != nil:
			return err
		case ack.Fenced:
			return errors.New("the epoch is fenced")
		case pg.LSN(ack.Durable) == epoch.Last.LSN:
			return nil
		}
		rest := epoch.WAL[pg.LSN(ack.Synced)-epoch.Begin:]
		request = &pb.AppendWALRequest{At: ack.Synced, Wal: rest[:min(piece, len(rest))]}
	}
}

// checkBranch requires that the latest state of a branch becomes its last commit.
func (w *world) checkBranch(a *arguments) {
	b := a.branch()
	w.await("reading branch "+b.name, healLimit, func() error {
		return w.command(b.name, func(ctx context.Context, client *pageapi.Client) error {
			found, err := client.Resolve(ctx, pageapi.Target{CatchUp: 10 * time.Second})
			if err != nil {
				return err
			}
			if found.LSN != b.last.LSN {
				return fmt.Errorf("it is at %s, not at %s", found.LSN, describe(b.last))
			}
			return b.source.readAll(ctx, client, pageapi.Position{Branch: found.Branch, LSN: found.LSN}, b.last)
		})
	})
}
