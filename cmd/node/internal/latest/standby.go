package latest

import (
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

// This file observes a followed standby's own supply of WAL. An idle primary and an apply delay are no faults. Its lag is
// known only with pg_read_all_stats, and only against its own upstream server, which in a cascade may be behind itself.
// Unless it streams, commands that read the latest state warn, and name the last commit.

const (
	observeInterval = 10 * time.Second
	// replyMargin is the time allowed for the reply that a WAL receiver requests after half of wal_receiver_timeout.
	replyMargin = 15 * time.Second
	// restoreInterval is the longest pause of a standby that counts as catching up from its archive.
	restoreInterval = time.Minute
)

// Supply is where a standby gets its WAL. The values appear in JSON output.
type Supply string

// The supplies of a standby.
const (
	Stream  Supply = "stream"
	Archive Supply = "archive" // an idle primary cannot be told from a failing archive
	None    Supply = "none"
	Unknown Supply = "unknown"
)

// Standby is an observation of a followed server in recovery.
type Standby struct {
	stream.Recovery
	Supply Supply
	Heard  time.Time // when it last received anything, or else when it was first observed

	cause error  // of None
	epoch uint64 // of the attachment
}

// Received returns the end of the standby's WAL.
func (s *Standby) Received() pg.LSN { return max(s.Streamed, s.Replayed) }

// Lag returns the bytes of WAL that the standby is known to lack.
func (s *Standby) Lag() uint64 { return uint64(s.Upstream - min(s.Upstream, s.Received())) }

func classify(r stream.Recovery, silence time.Duration) (Supply, error) {
	switch {
	case r.Connected && r.Timeout == 0 && silence > replyMargin: // it requests no replies
		return Unknown, nil
	case r.Connected && r.Timeout > 0 && r.Silence > min(r.Timeout, r.Timeout/2+replyMargin):
		return None, fmt.Errorf("its upstream server has not responded for %s", r.Silence.Round(time.Second))
	case r.Connected:
		return Stream, nil
	case r.Paused:
		return None, errors.New("its recovery is paused")
	case r.Restores && (!r.Streams || r.Replayed > r.Streamed && silence < restoreInterval):
		return Archive, nil
	}
	return None, errors.New("its WAL receiver is not streaming")
}

// Standby returns the last observation, or nil unless a server in recovery is followed.
func (w *Waiter) Standby() *Standby {
	f, s := w.state().Follow, w.standby.Load()
	switch {
	case f.Conninfo == "" || f.Kind == pg.KindPrimary:
		return nil
	case s == nil || s.epoch != f.Epoch:
		return &Standby{Supply: Unknown, Heard: time.Now(), epoch: f.Epoch}
	case !s.InRecovery && s.Supply != Unknown:
		return nil
	}
	return s
}

// Describe adds how far a history that does not come from a primary is behind.
func (w *Waiter) Describe(f *pb.FollowStatus) {
	if s := w.Standby(); s != nil {
		f.Standby = &pb.StandbyStatus{
			WalSource: string(s.Supply), UpstreamLsn: uint64(s.Upstream), ReceivedLsn: uint64(s.Received()),
			ReplayedLsn: uint64(s.Replayed), SilentSeconds: time.Since(s.Heard).Seconds(),
		}
	}
	if s := w.state(); s.Follow.Kind != pg.KindPrimary {
		if last, _, err := w.store.Neighbours(s.Main, pg.LSN(f.ReadableLsn)); err == nil && last != nil {
			f.LastCommitUs = last.Time.Time().UnixMicro()
		}
	}
}

// observe updates and returns Standby.
func (w *Waiter) observe(ctx context.Context) *Standby {
	f := w.state().Follow
	if f.Conninfo == "" || f.Kind == pg.KindPrimary {
		return nil
	}
	s := &Standby{Supply: Unknown, Heard: time.Now(), epoch: f.Epoch}
	err := w.ask(ctx, func(ctx context.Context, c *stream.Conn) (err error) {
		s.Recovery, err = stream.ReadRecovery(ctx, c)
		return err
	}, stream.SQL)
	last := w.Standby()
	if last != nil && err != nil {
		s.Streamed, s.Replayed = last.Streamed, last.Replayed
	}
	if s.Connected && s.Upstream != 0 {
		s.Heard = s.Heard.Add(-s.Silence)
	} else if last != nil && last.Received() == s.Received() {
		s.Heard = last.Heard
	}
	if f.Kind == pg.KindReplay { // an import pauses and restarts its server
		s.Supply, s.InRecovery = Archive, true
	} else if err == nil {
		s.Supply, s.cause = classify(s.Recovery, time.Since(s.Heard))
	}
	w.standby.Store(s)
	return w.Standby()
}

// Watch reports the duty of a followed standby until ctx ends.
func (w *Waiter) Watch(ctx context.Context, board *duty.Board) error {
	var observed time.Time
	var epoch uint64
	for retry.Sleep(ctx, retry.UntilTick(time.Second)) == nil {
		if epoch == w.state().Follow.Epoch && time.Since(observed) < board.Scale(observeInterval) {
			continue
		}
		observed, epoch = time.Now(), w.state().Follow.Epoch
		if s := w.observe(ctx); s == nil {
			board.Forget(duty.Standby, "")
		} else if s.InRecovery { // otherwise it did not answer, and the last outcome stands
			board.Report(duty.Standby, "", s.cause)
		}
	}
	return context.Cause(ctx)
}

// awaitStandby waits for all WAL that a standby has, or knows its upstream server to have.
func (w *Waiter) awaitStandby(ctx context.Context, state *fsm.State, s *Standby) error {
	var server stream.Server
	err := w.ask(ctx, func(ctx context.Context, c *stream.Conn) (err error) {
		server, err = stream.IdentifySystem(ctx, c) // SQL does not show a standby's timeline
		return err
	}, stream.Replication)
	switch {
	case err != nil, server.SystemID != state.Follow.SystemIdentifier, server.Timeline < state.FollowedTimeline():
		return errors.New("the standby could not be asked for its latest commit")
	case !server.InRecovery:
		return w.awaitPrimary(ctx)
	case s.Supply == Stream && s.Lag() > 0:
		server.Position = max(server.Position, s.Upstream)
	}
	err = until(ctx, func() bool {
		branch, lsn := w.readable(stream.WALEnd{Timeline: server.Timeline})
		return lsn >= w.recordEnd(branch, server.Position)
	})
	switch s.Supply {
	case None:
		return errors.New("the standby is not receiving WAL")
	case Archive:
		return errArchive
	case Unknown:
		return errors.New("it is not known whether the standby is receiving WAL")
	}
	return err
}
