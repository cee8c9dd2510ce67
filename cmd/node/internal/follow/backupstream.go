package follow

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

// This file receives WAL while a base backup runs, which may take longer than the primary can retain that WAL.
//
// No commit may count on this stream, because its WAL is discarded if the backup fails. A name of its own would not
// ensure that, since synchronous_standby_names may be '*'. The stream therefore reports no flush position. But only a
// flush position moves the slot of a stream, so it uses no slot, and the slots are advanced over an SQL connection.
// Without one, the node's slot is replaced by a new one instead.

// backupStreamName is the application_name of that stream.
const backupStreamName = "everpage base backup WAL"

// advanceEvery is the interval at which the slots follow the stream, if it has reached another segment.
const advanceEvery = 250 * time.Millisecond

// backupStream fills the spool of a lineage whose base backup is running.
type backupStream struct {
	*lineageWAL
	receiver *stream.Receiver
	slots    []string // to advance
	noSQL    bool     // the primary has refused an SQL connection; belongs to releaseWAL
}

// streamDuringBackup receives the WAL from st.Start on until stop is called, which closes the spool. It calls abort if
// the backup cannot become consistent any more.
func (m *imports) streamDuringBackup(ctx context.Context, st target, abort context.CancelCauseFunc) (stop func(), err error) {
	slots, err := m.idleSlots(st)
	if err != nil {
		return nil, err
	}
	spooled, err := m.spools.open(st, &pendingImport{start: st.Start})
	if err != nil {
		return nil, err
	}
	s := &backupStream{lineageWAL: spooled, slots: slots}
	s.receiver, err = stream.NewReceiver(stream.ReceiverOptions{
		Connector: m.opt.Connector,
		Conninfo:  st.Conninfo, Name: backupStreamName, Passive: true, Kind: st.Kind,
		SystemID: st.SystemIdentifier, Major: st.Major, SegmentSize: wal.SegmentSize(st.WALSegmentSize),
		OnState: func(status stream.Status) {
			if err := s.spool.Err(); err != nil {
				abort(err)
			} else if status.State == stream.Waiting {
				s.log.Warn("could not stream WAL during the base backup", "error", status.Err, "failures", status.Failures)
			}
		},
	}, spooled)
	if err != nil {
		spooled.close()
		return nil, err
	}

	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { s.receive(ctx, abort) })
	running.Go(func() { s.releaseWAL(ctx) })
	return func() {
		cancel()
		running.Wait()
		if err := s.spool.Err(); err != nil {
			abort(err)
		}
		spooled.close()
	}, nil
}

// idleSlots lists the slots that need no WAL from before the end of the backup, once it is in the spool. The archive
// reads it from there, and the other nodes copy the lineage only when it is consistent.
func (m *imports) idleSlots(st target) ([]string, error) {
	if st.Phase == reimporting { // the other nodes and the archive still follow the old lineage
		return []string{st.Slot}, nil
	}
	nodes, err := m.slots.all()
	if err != nil {
		return nil, err
	}
	hold, err := m.slots.hold()
	if err != nil {
		return nil, err
	}
	return append(nodes, hold...), nil
}

// receive streams until ctx ends. The regular stream deals with a refusal that outlasts the backup, except that hours
// of copying are not spent on a backup whose WAL is gone.
func (s *backupStream) receive(ctx context.Context, abort context.CancelCauseFunc) {
	for {
		err := s.receiver.Run(ctx)
		if ctx.Err() != nil {
			return
		}
		if errors.Is(err, stream.ErrWALRemoved) && s.opt.RestoreCommand == "" {
			abort(fmt.Errorf("%w: %w", errBackupWALRemoved, err))
			return
		}
		s.log.Warn("could not stream WAL during the base backup", "error", err)
		if retry.Sleep(ctx, s.opt.Duties.Scale(slowWait)) != nil {
			return
		}
	}
}

// releaseWAL lets the primary remove the segments that are durable in the spool, until ctx ends. While that fails, the
// slots retain more WAL, and may be invalidated. The stream continues regardless.
func (s *backupStream) releaseWAL(ctx context.Context) {
	released := s.first
	wait := advanceEvery
	for retry.Sleep(ctx, wait) == nil {
		end := s.spool.SegmentSize().Floor(s.spool.Durable())
		if end <= released {
			continue
		}
		err := s.advanceSlots(ctx, end)
		if err == nil {
			released = end
			wait = advanceEvery
		} else if ctx.Err() == nil {
			wait = min(2*wait, slowWait)
			s.log.Warn("could not advance the replication slots during the base backup", "error", err, "retry_in", wait)
		}
	}
}

// advanceSlots keeps no session open, because that would block a smart shutdown and DROP DATABASE.
func (s *backupStream) advanceSlots(ctx context.Context, to pg.LSN) error {
	ctx, cancel := context.WithTimeout(ctx, holdTimeout)
	defer cancel()
	if s.noSQL {
		return s.replaceSlot(ctx)
	}
	c, err := s.opt.Connector.ConnectOne(ctx, s.st.Conninfo, stream.SQL, "everpage slots", s.st.identity())
	if err != nil {
		s.noSQL = !stream.Passing(err)
		return s.replaceSlot(ctx)
	}
	defer c.Close()
	for _, slot := range s.slots {
		err := stream.AdvanceSlot(ctx, c, slot, to)
		switch {
		case errors.Is(err, stream.ErrSlotMissing), errors.Is(err, stream.ErrSlotLost):
			if slot != s.st.Slot {
				continue // it is created after the backup
			}
			if err := s.replaceSlot(ctx); err != nil {
				return err
			}
		case errors.Is(err, stream.ErrSlotActive): // its node has not stopped streaming yet
		case err != nil:
			return err
		}
	}
	return nil
}

// replaceSlot drops the node's slot and creates it again, so that it retains WAL from the last checkpoint on. It does
// nothing unless the spool has reached the server's current segment, because that checkpoint might be ahead of it.
func (s *backupStream) replaceSlot(ctx context.Context) error {
	c, err := s.opt.Connector.ConnectOne(ctx, s.st.Conninfo, stream.Replication, "everpage slots", s.st.identity())
	if err != nil {
		return err
	}
	defer c.Close()
	server, err := stream.IdentifySystem(ctx, c)
	if err != nil {
		return err
	}
	if server.SystemID != s.st.SystemIdentifier || server.Timeline != s.st.Timeline {
		return fmt.Errorf("%s is no longer the server of the base backup", c.Where())
	}
	if s.spool.Durable() < s.spool.SegmentSize().Floor(server.Position) {
		return nil
	}

	// The end of the backup must not come between the two commands.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), holdTimeout)
	defer cancel()
	if err := stream.DropSlot(ctx, c, s.st.Slot); err != nil {
		return err
	}
	_, err = stream.EnsureSlot(ctx, c, s.st.Slot)
	return err
}
