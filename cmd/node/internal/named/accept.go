package named

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/cluster/branchquorum"
	"everpage/cluster/command"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file is the acceptor. One goroutine appends to the spool, while another syncs and acknowledges, so one fsync can
// cover many messages.
//
// The fence is checked after the fsync and before the acknowledgement. Report reads the spool only after this node has
// applied the fence, so its vote includes everything that the node will ever acknowledge.

// Piece is one message from the SQL endpoint.
type Piece struct {
	At        pg.LSN
	WAL       []byte // may be empty
	Committed pg.LSN
}

// Ack tells the SQL endpoint which WAL is on this node's disk.
type Ack struct {
	Synced  pg.LSN // end of the synced bytes, where the next Piece must start
	Durable pg.LSN // end of the last complete record, or 0
	// Retiring asks the endpoint to end the epoch, because an acceptor is leaving.
	Retiring bool
}

// Accept receives an epoch's WAL from the SQL endpoint until either side fails. It returns ErrOver once the epoch is no
// longer writable. receive must fail after Accept has returned.
func (k *Keeper) Accept(ctx context.Context, name string, epoch uint64, receive func() (Piece, error), send func(Ack) error) error {
	if err := k.cluster.ReadBarrier(ctx); err != nil { // the node may have reported the fence before a restart
		return err
	}
	s := k.cluster.State()
	b := s.Named.Name(name)
	e := b.Epoch(epoch)
	if !branchquorum.Writable(e, s.WantReplicas()) {
		return ErrOver
	} else if !slices.Contains(e.Acceptors, k.cluster.ID()) {
		return errors.New("this node is not an acceptor of the epoch")
	}
	recorded := func(err error) error { // for outcomes on this node, as opposed to those of the connection
		k.record(b.Number, accepting, fault{err: err, epoch: epoch})
		return err
	}
	if err := k.checkSpace(); err != nil {
		return recorded(err)
	}
	if err := k.awaitPrerequisite(ctx, b, e); err != nil {
		return err
	}
	l, err := k.log(b.Number, epoch)
	if err != nil {
		return recorded(err)
	}
	spool, first, err := l.open()
	if err != nil {
		return recorded(err)
	}
	due, failed := make(chan struct{}, 1), make(chan error, 1)
	due <- struct{}{}
	go func() {
		for space := k.guard(diskReserve); ; {
			p, err := receive()
			if err == nil && len(p.WAL) > 0 {
				if err = space.admit(len(p.WAL)); err == nil {
					err = spool.Append(p.At, p.WAL)
				}
				if err != nil {
					err = recorded(err)
				}
			}
			if err != nil {
				failed <- err
				return
			}
			l.mu.Lock()
			l.heard = time.Now()
			l.mu.Unlock()
			if p.Committed != 0 {
				l.advance(p.Committed)
			}
			select {
			case due <- struct{}{}:
			default:
			}
		}
	}()
	for ack := (Ack{}); ; {
		s, changed := k.cluster.Watch()
		if !branchquorum.Writable(s.Named.Number(b.Number).Epoch(epoch), s.WantReplicas()) {
			return ErrOver
		}
		if ack.Synced != 0 {
			ack.Retiring = isRetiring(s, e)
			if err := send(ack); err != nil {
				return err
			}
		}
		ack = Ack{}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case err := <-failed:
			return err
		case <-changed:
		case <-due:
			before, marked := spool.Durable(), l.mark.Get()
			ack.Synced = max(spool.Written(), first)
			if ack.Durable, err = l.syncAndMark(spool); err != nil {
				return recorded(err)
			} else if ack.Durable > marked {
				k.record(b.Number, accepting, fault{})
			}
			if before < l.committedLSN() { // a quorum committed this WAL before it was synced here; wake ingest
				l.advance(0)
			}
		}
	}
}

// syncAndMark is sync for an LSN that is about to be acknowledged.
func (l *epochLog) syncAndMark(spool *wal.Spool) (pg.LSN, error) {
	durable, err := l.sync(spool)
	if err != nil {
		return 0, err
	}
	return durable, l.mark.Raise(durable)
}

// awaitPrerequisite waits briefly until this node has the epochs that precede e.
func (k *Keeper) awaitPrerequisite(ctx context.Context, b *command.NamedBranch, e *command.Epoch) error {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	if at := branchquorum.Prerequisite(b, e); at != 0 && k.store.Wait(ctx, b.Number, at) != nil {
		return fmt.Errorf("the branch's server started at %s, but %s", at, k.Behind(b.Number))
	}
	return nil
}
