package named

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/cluster/command"
	"everpage/cmd/internal/branchquorum"
	"everpage/wal"
	"everpage/wal/pg"
)

// Piece is one message of a door.
type Piece struct {
	At        pg.LSN
	WAL       []byte // may be empty
	Committed pg.LSN
}

// Ack tells a door what is on this node's disk.
type Ack struct {
	Synced  pg.LSN // end of the bytes, where the next ones must start
	Durable pg.LSN // end of the last complete record; 0: there is none
}

// Accept takes an epoch's WAL from its door until either side fails. ErrOver says that the epoch is no longer writable.
// receive must fail once Accept has returned.
//
// An acknowledgement is sent only if the epoch was not fenced after the fsync. Report looks at the WAL only after this
// node has heard of the fence, so it sees all that was acknowledged.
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
	noted := func(err error) error { // for outcomes on this node, as opposed to those of the connection
		k.note(b.Number, accepting, fault{err: err, epoch: epoch})
		return err
	}
	if err := k.checkSpace(); err != nil {
		return noted(err)
	}
	if err := k.awaitPrerequisite(ctx, b, e); err != nil {
		return err
	}
	l, err := k.log(b.Number, epoch)
	if err != nil {
		return noted(err)
	}
	spool, first, err := l.open()
	if err != nil {
		return noted(err)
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
					err = noted(err)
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
			before, marked := spool.Durable(), l.mark.get()
			ack.Synced = max(spool.Written(), first)
			if ack.Durable, err = l.syncAndMark(spool); err != nil {
				return noted(err)
			} else if ack.Durable > marked {
				k.note(b.Number, accepting, fault{})
			}
			if before < l.committedLSN() { // the others were faster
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
	return durable, l.mark.raise(durable)
}

// awaitPrerequisite waits briefly until this node has the epochs that precede e.
func (k *Keeper) awaitPrerequisite(ctx context.Context, b *command.NamedBranch, e *command.Epoch) error {
	ctx, cancel := context.WithTimeout(ctx, answerWait)
	defer cancel()
	if at := branchquorum.Prerequisite(b, e); at != 0 && k.store.Wait(ctx, b.Number, at) != nil {
		return fmt.Errorf("the branch's server started at %s, but %s", at, k.Behind(b.Number))
	}
	return nil
}
