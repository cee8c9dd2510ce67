package replay

import (
	"context"
	"errors"
	"fmt"
	"os"

	"everpage/wal"
)

// Start copies the backup, and replays it to the first point at which the server accepts connections. Until the first
// call of Advance or Replay, a base backup of the server has the user's configuration files.
func (s *Standby) Start(ctx context.Context) error { return s.withSpace(s.start(ctx)) }

func (s *Standby) start(ctx context.Context) error {
	b, err := s.obtain(ctx)
	if err != nil {
		return fmt.Errorf("%s: %w", s.origin.Backup, err)
	}
	c := b.control
	if system := systemOf(c); system != s.plan.System {
		return fmt.Errorf("the archive is of a different database system: its system identifier is %d, but the backup's is %d",
			s.plan.System.ID, system.ID)
	}
	s.server = server{work: s.work, control: c, bin: s.plan.Bin, libraries: s.options.Libraries}
	if s.server.libraries == "" {
		s.server.libraries = preloaded(b.dir)
	}
	s.needs.limits = [...]int32{max(20, c.MaxConnections), c.MaxWorkerProcesses, max(32, c.MaxWALSenders), c.MaxPreparedXacts, c.MaxLocksPerXact}
	if err := s.noteLocales(b.dir); err != nil {
		return err
	}
	// WAL comes first, so that a gap in it is reported before a directory is copied.
	if err := s.openFeed(ctx, b); err != nil {
		return err
	}
	if err := s.readUntilConsistent(ctx, b); err != nil {
		return err
	}
	if !s.plan.Kept {
		s.origin.Consistent = s.Position().LSN
		if err := s.completeCopy(ctx, b); err != nil {
			return err
		}
	}
	if err := s.server.configure(); err != nil {
		return err
	}
	if err := s.work.makeStandby(); err != nil {
		return err
	}
	s.report(Recovering)
	if err := s.boot(ctx); err != nil {
		return err
	}
	return s.server.move(autoConfAside, autoConf)
}

// obtain returns the backup as a data directory. That is in the work directory, unless completeCopy is to copy it.
func (s *Standby) obtain(ctx context.Context) (*backup, error) {
	w := s.work
	if s.plan.Kept {
		if err := w.reopenKept(); err != nil {
			return nil, err
		}
		s.archive.origins = append(s.archive.origins, w.path(replayedWAL))
		return s.adopt()
	}
	if err := w.resetCopy(); err != nil {
		return nil, err
	}
	if s.directory != nil {
		return s.directory.backup, nil
	}
	if err := s.unpack(ctx); err != nil {
		return nil, err
	}
	return s.adopt()
}

func (s *Standby) unpack(ctx context.Context) error {
	if r := s.options.Repository; r != nil {
		return r.Restore(ctx, s.plan.Backup, s.work.path("data"), s.work.path("tablespaces"))
	}
	return s.work.extract(ctx, listTars(s.options.Backup), s.options.Progress)
}

// adopt takes over a backup that is in the work directory.
func (s *Standby) adopt() (*backup, error) {
	b, err := inspect(s.work.path("data"), false)
	if err != nil {
		return nil, err
	}
	s.archive.addWALDirs(s.work.path(""))
	return b, s.work.adopt(b)
}

// completeCopy copies a directory, now that its end is known, and verifies the copy.
func (s *Standby) completeCopy(ctx context.Context, b *backup) error {
	if check := s.options.CheckEnd; check != nil {
		if err := check(s.Position()); err != nil {
			return err
		}
	}
	if s.directory != nil {
		if err := s.directory.files.run(ctx, s.work, s.Position().LSN, s.options.Progress); err != nil {
			return err
		}
		now, err := inspect(b.dir, s.options.Snapshot)
		if err != nil || !now.sameFiles(b) {
			return errors.Join(fmt.Errorf("%s changed while it was copied", b.dir), err)
		}
	}
	if s.options.Repository != nil { // it verifies what it restores
		return nil
	}
	return s.verifyCopy(ctx, b)
}

func (s *Standby) openFeed(ctx context.Context, b *backup) (err error) {
	system := s.plan.System
	f := &s.feed
	*f = feed{
		options: &s.options, work: s.work, backup: b, archive: s.archive, note: s.note,
		size: system.SegmentSize, segments: map[uint64]*segment{},
		position: Position{LSN: b.label.Start, Timeline: b.label.Timeline}, published: system.SegmentSize.Floor(b.label.Start),
	}
	if err := s.work.mkdirs("data/pg_wal"); err != nil {
		return err
	}
	if f.pgWAL, err = os.OpenRoot(s.work.path("data/pg_wal")); err != nil {
		return err
	}
	options := wal.ReaderOptions{SegmentSize: f.size, Major: system.Major, SystemID: system.ID, History: &f.history, Growing: true}
	if f.reader, err = wal.NewReader(f, options); err != nil {
		return err
	}
	f.unread()
	return f.loadBackupHistory(ctx)
}

// readUntilConsistent accepts the WAL that the server needs before it accepts connections.
func (s *Standby) readUntilConsistent(ctx context.Context, b *backup) error {
	f := &s.feed
	to := s.options.To
	if s.plan.Kept && s.options.Resume != 0 { // it is within the history, which the target does not shorten
		to = Target{}
	}
	if !to.Time.IsZero() && to.Time.Unix() < b.control.Copy.Time {
		return &EarlyTargetError{to}
	}
	read := func(goal string, reached func() bool) error {
		for !reached() {
			switch err := s.step(ctx, to, Recovering); {
			case errors.Is(err, errTarget):
				return &EarlyTargetError{to}
			case errors.Is(err, errEnd):
				return fmt.Errorf("segment %s is required %s: %w", f.segmentOf(f.current).Name(f.size), goal, f.explainEnd(ctx))
			case err != nil:
				return err
			}
		}
		return nil
	}
	// The plan may have known only a lower bound of the backup's end, so the backup's own timeline is read up to that.
	const consistency = "to make the backup consistent"
	if err := read(consistency, func() bool { return s.backupEnded || !b.endsWithRecord() }); err != nil {
		return err
	}
	if !f.descends(s.plan.History) {
		return fmt.Errorf("timeline %d does not descend from the backup, which is on timeline %d: specify --timeline %[2]d",
			s.plan.History.Timeline, f.position.Timeline)
	}
	if err := f.follow(ctx, s.plan.History); err != nil {
		return err
	}
	if err := read(consistency, func() bool { return f.previous >= b.label.Checkpoint && f.position.LSN >= b.minimum.LSN }); err != nil {
		return err
	}
	if s.snapshots.ready {
		return nil
	}
	const why = "because a transaction with more than 64 subtransactions was running during the backup"
	if err := read(why, func() bool { return s.snapshots.ready }); err != nil {
		return err
	}
	s.note("the backup can be read only from %s on, %s", f.position, why)
	return nil
}
