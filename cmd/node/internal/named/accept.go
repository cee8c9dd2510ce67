package named

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/wal/disk"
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

// diskReserve is the free space below which a node takes no WAL of branches, so that they cannot stop the ingest of a source.
const diskReserve = 1 << 30

func (k *Keeper) checkSpace() error {
	free, err := disk.Free(k.opt.Dir)
	if err == nil && free < diskReserve {
		err = fmt.Errorf("the node takes no WAL of branches while less than %s of its disk is free", pg.FormatSize(diskReserve))
	}
	return err
}

// Accept takes an epoch's WAL from its door until either side fails. ErrOver says that the epoch is fenced. receive must
// fail once Accept has returned.
//
// An acknowledgement is sent only if the epoch was not fenced after the fsync. Report looks at the WAL only after this
// node has heard of the fence, so it sees all that was acknowledged.
func (k *Keeper) Accept(ctx context.Context, name string, epoch uint64, receive func() (Piece, error), send func(Ack) error) error {
	if err := k.cluster.ReadBarrier(ctx); err != nil { // the node may have reported the fence before a restart
		return err
	}
	b := k.cluster.State().Named.Name(name)
	if e := b.Epoch(epoch); e == nil || e.Fenced {
		return ErrOver
	} else if !slices.Contains(e.Acceptors, k.cluster.ID()) {
		return errors.New("this node is not an acceptor of the epoch")
	}
	l, err := k.log(b.Number, epoch)
	if err != nil {
		return err
	}
	spool, first, err := l.open()
	if err = cmp.Or(err, k.checkSpace()); err != nil {
		return err
	}
	due, failed := make(chan struct{}, 1), make(chan error, 1)
	due <- struct{}{}
	go func() {
		for checked := first; ; {
			p, err := receive()
			if err == nil && p.At >= checked+spoolPiece {
				checked, err = p.At, k.checkSpace()
			}
			if err == nil && len(p.WAL) > 0 {
				err = spool.Append(p.At, p.WAL)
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
		if e := s.Named.Number(b.Number).Epoch(epoch); e == nil || e.Fenced {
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
			before := spool.Durable()
			ack.Synced = max(spool.Written(), first)
			if ack.Durable, err = l.sync(spool); err != nil {
				return err
			}
			if before < l.committedLSN() { // the others were faster
				l.advance(0)
			}
		}
	}
}
