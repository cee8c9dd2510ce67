package replay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/redo"
	"everpage/wal/pg"
)

const (
	// window is how far fetching may run ahead of the server and its client.
	window = 256 << 20

	followInterval = time.Second
	holeInterval   = time.Minute // between searches for a hole while following
	// While following, an error counts only if it persists: archivers work in parallel, and networks fail.
	archiveGrace, commandGrace = 10 * time.Second, 10 * time.Minute
	// snapshotTimeout limits a restart after which the server may never enable hot standby.
	snapshotTimeout = 5 * time.Minute
)

// Standby is a temporary standby. Its methods must not be called concurrently.
type Standby struct {
	options Options
	work    *workDir
	archive *archive
	noted   map[string]bool

	plan      Plan
	directory *directory // nil if the backup has to be unpacked
	origin    keptCopy   // where the copy comes from

	feed   feed
	server server

	// What the accepted records have shown.
	needs             requirements
	snapshots         snapshots
	backupEnded       bool
	original, inPlace patch // two versions of all CREATE TABLESPACE records

	completion redo.Completion // reused
}

// Conninfo returns the connection string for a role that may replicate. The server may accept no SQL connections.
func (s *Standby) Conninfo() string { return s.server.conninfo(s.work.socketDir()) }

// note reports each message once.
func (s *Standby) note(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !s.noted[text] && s.options.Note != nil {
		s.noted[text] = true
		s.options.Note(text)
	}
}

// Position returns how far the server has replayed, unless it has failed or the last call was canceled.
func (s *Standby) Position() Position { return s.feed.position }

// EndIsCertain reports whether the search for a hole knows the last segment, instead of probing for some.
func (s *Standby) EndIsCertain() bool {
	return s.archive.primary != nil || s.archive.listed(s.feed.history.Timeline)
}

// Close stops the server and removes the work directory, unless that has a kept copy.
func (s *Standby) Close() error {
	if s.work == nil {
		return nil
	}
	defer func() { s.work = nil }()
	s.server.stop()
	s.feed.closeSegments()
	if s.feed.pgWAL != nil {
		_ = s.feed.pgWAL.Close()
	}
	return s.work.release()
}

// Advance replays the records that end at or before an LSN, regardless of the target.
func (s *Standby) Advance(ctx context.Context, lsn pg.LSN) error {
	return s.withSpace(s.replay(ctx, Target{LSN: max(lsn, 1)}, false, nil))
}

// Replay replays up to the target or the end of the archive. If received is not nil, it returns how much WAL the client
// has, and replay stays close to that.
func (s *Standby) Replay(ctx context.Context, received func() pg.LSN) error {
	if p := s.archive.primary; p != nil { // it has gone on while the backup was copied
		p.end = 0
		if err := s.feed.refetch(); err != nil {
			return s.withSpace(err)
		}
	}
	return s.withSpace(s.replay(ctx, s.options.To, s.options.Follow, received))
}

// withSpace adds a *SpaceError if the disk is full, which other programs report only as text.
func (s *Standby) withSpace(err error) error {
	if _, ok := errors.AsType[*SpaceError](err); ok || err == nil {
		return err
	}
	return errors.Join(s.work.checkSpace(0), err)
}

func (s *Standby) report(p Phase) { s.options.Progress(Progress{Phase: p, Position: s.Position()}) }

func (s *Standby) replay(ctx context.Context, to Target, follow bool, received func() pg.LSN) error {
	var searched, failing time.Time // when holes were last ruled out, and since when there is an error
	for {
		from := s.Position().LSN
		err := s.run(ctx, to, received)
		if s.Position().LSN != from {
			failing = time.Time{}
		}
		if errors.Is(err, errEnd) && (time.Since(searched) > holeInterval || !failing.IsZero()) {
			if err = s.feed.explainEnd(ctx); errors.Is(err, errEnd) {
				searched = time.Now()
			}
		}
		grace, inArchive := gracePeriod(err)
		if !Serves(err) && !errors.Is(err, errEnd) && !errors.Is(err, errTarget) {
			return err
		}
		if err := s.settle(ctx); err != nil {
			return err
		}
		switch {
		case errors.Is(err, errTarget):
			return nil
		case errors.Is(err, errEnd) && follow:
			failing = time.Time{}
			s.report(Waiting)
		case errors.Is(err, errEnd) && to.isSet():
			return &UnreachedError{to, s.Position()}
		case errors.Is(err, errEnd):
			return nil
		case inArchive && failing.IsZero(): // always try twice: the segment may have arrived meanwhile
			failing = time.Now()
			if follow {
				s.note("%v; retrying for %s", err, grace)
			}
		case !follow || time.Since(failing) >= grace:
			return err
		}
		if err = s.feed.refetch(); err == nil && follow {
			err = s.server.pause(ctx, followInterval)
		}
		if err != nil {
			return err
		}
	}
}

// Serves reports whether the server still serves all WAL up to Position after Replay has failed with err.
func Serves(err error) bool {
	_, inArchive := gracePeriod(err)
	return inArchive || errors.Is(err, errMinimal) || errors.Is(err, errForked)
}

// gracePeriod reports whether err is a fault of the archive, and how long it may persist while following.
func gracePeriod(err error) (time.Duration, bool) {
	if errors.As(err, new(*CommandError)) || errors.As(err, new(*PrimaryError)) {
		return commandGrace, true
	}
	if errors.As(err, new(*HoleError)) || errors.As(err, new(*DamagedError)) || errors.As(err, new(*OtherSystemError)) {
		return archiveGrace, true
	}
	return 0, false
}

// run feeds the server until an error, which may be errEnd or errTarget.
func (s *Standby) run(ctx context.Context, to Target, received func() pg.LSN) error {
	f := &s.feed
	err := f.followNewTimelines(ctx)
	for err == nil {
		complete, published := f.position.LSN, f.published
		switch err = s.step(ctx, to, Replaying); {
		case err != nil:
		case s.server.process == nil:
			if s.snapshots.complete {
				err = s.boot(ctx)
			}
		case f.published != published: // at least up to complete
			err = s.server.await(ctx, func(done pg.LSN) (bool, error) {
				if received != nil {
					done = min(done, received())
				}
				return done+window >= complete, s.server.wake()
			})
		}
	}
	return err
}

// step accepts one record, and publishes the segments that it completes. It first stops a server that must not see it.
func (s *Standby) step(ctx context.Context, to Target, phase Phase) error {
	f := &s.feed
	if to.LSN != 0 && f.position.LSN >= to.LSN {
		return errTarget
	}
	rec, err := f.next(ctx)
	if err != nil {
		return err
	}
	if err := s.examine(rec, to); err != nil {
		f.unread()
		return err
	}
	if s.needs.timeline = f.history.Timeline; s.needs != s.server.meets {
		s.server.stop()
	}
	if f.accept(rec); rec.End^f.published < pg.LSN(f.size) { // in the same segment
		return nil
	}
	s.report(phase)
	return f.publish(f.size.Floor(rec.End))
}

// boot starts the server, and admits clients when it has replayed all accepted WAL. Until then, CREATE TABLESPACE
// records are patched: the server must never see their locations, and clients must never see the patches.
func (s *Standby) boot(ctx context.Context) error {
	end := s.Position().LSN
	if err := cmp.Or(s.feed.publish(end), s.feed.apply(s.inPlace)); err != nil {
		return err
	}
	if s.server.hasRun && !s.snapshots.complete {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, snapshotTimeout, errors.New("the temporary standby accepts no connections, "+
			"because a transaction with more than 64 subtransactions is running at the end of the WAL: choose another target"))
		defer cancel()
	}
	s.needs.timeline = s.feed.history.Timeline
	err := s.server.start(s.needs)
	if err == nil {
		err = s.server.connect(ctx)
	}
	if err == nil {
		err = s.server.await(ctx, func(replayed pg.LSN) (bool, error) { return replayed >= end, nil })
	}
	if err == nil {
		err = s.feed.apply(s.original)
	}
	if err != nil {
		s.server.stop()
		return err
	}
	return s.server.expose()
}

// settle returns when the server has replayed all accepted WAL.
func (s *Standby) settle(ctx context.Context) error {
	if s.server.process == nil {
		return s.boot(ctx)
	}
	end := s.Position().LSN
	if err := s.feed.publish(end); err != nil {
		return err
	}
	return s.server.await(ctx, func(replayed pg.LSN) (bool, error) { return replayed >= end, s.server.wake() })
}
