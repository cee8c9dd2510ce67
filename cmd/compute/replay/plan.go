package replay

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"everpage/cmd/compute/clone"
	"everpage/cmd/internal/restorecmd"
	"everpage/wal"
	"everpage/wal/disk"
)

// Plan is what a replay is going to do.
type Plan struct {
	System  System
	Backup  Outline
	History wal.History // of the timeline to follow
	Bin     string      // the directory of PostgreSQL's executables

	Dir               string // the work directory
	Needed, Available int64  // bytes there, for the copy and the WAL that awaits its replay
	Kept              bool   // the replay continues with a kept copy, instead of copying Backup
	LocalesChecked    bool   // otherwise Start checks them, once the backup is unpacked
}

// directory is a backup whose files can be read where they are.
type directory struct {
	backup *backup
	files  *copyPlan
}

// Prepare locks the work directory and makes the plan. It tries all that can be tried without copying the backup, and
// does not change a kept copy. The caller must Close the Standby.
func Prepare(ctx context.Context, o Options) (*Standby, error) {
	account, err := clone.AccountOf(o.User)
	if err != nil {
		return nil, err
	}
	if o.RestoreCommand != "" {
		if err := restorecmd.Check(o.RestoreCommand); err != nil {
			return nil, err
		}
	}
	if o.Repository == nil {
		if within(o.Dir, o.Backup) || within(o.Backup, o.Dir) {
			return nil, fmt.Errorf("work directory %s and backup %s must not contain each other", o.Dir, o.Backup)
		}
		if o.Backup, err = locate(o.Backup); err != nil {
			return nil, err
		}
	}
	if o.Progress == nil {
		o.Progress = func(Progress) {}
	}
	s := &Standby{options: o, noted: map[string]bool{}, original: patch{}, inPlace: patch{}}
	if s.work, err = lockWorkDir(ctx, o.Dir, account); err != nil {
		return nil, err
	}
	s.archive = newArchive(&s.options, s.work)
	if err := s.makePlan(ctx); err != nil {
		return nil, errors.Join(s.withSpace(err), s.Close())
	}
	return s, nil
}

// Plan returns the result of Prepare.
func (s *Standby) Plan() Plan { return s.plan }

func (s *Standby) makePlan(ctx context.Context) (err error) {
	o, p := &s.options, &s.plan
	if err := s.work.prepare(ctx); err != nil {
		return err
	}
	if o.Primary != "" {
		if s.archive.primary, err = openPrimary(ctx, o.Primary); err != nil {
			return &PrimaryError{err}
		}
	}
	backups, err := s.outlineBackups(ctx)
	if err != nil {
		return err
	}
	p.System = s.archive.system
	bin, err := clone.FindServer(ctx, p.System.Major, o.Bin)
	if err != nil {
		return err
	}
	p.Bin = resolve(bin)
	if p.History, err = s.chooseTimeline(ctx, backups); err != nil {
		return err
	}
	if p.Backup, err = s.chooseBackup(backups); err != nil {
		return err
	}
	if err := s.planKept(); err != nil {
		return err
	}
	if err := s.checkWAL(ctx); err != nil {
		return err
	}
	if err := s.planSpace(); err != nil {
		return err
	}
	if s.directory == nil {
		return nil
	}
	p.LocalesChecked = true
	return s.noteLocales(s.directory.backup.dir)
}

func (s *Standby) chooseBackup(backups []Outline) (Outline, error) {
	if r := s.options.Repository; r != nil {
		var usable []Outline
		for _, b := range backups {
			if b.precedes(s.plan.History) {
				usable = append(usable, b)
			} else {
				s.note("ignoring backup %s, from which timeline %d does not descend; it requires --timeline %d",
					b.Name, s.plan.History.Timeline, b.End.Timeline)
			}
		}
		return r.Choose(usable)
	}
	b, to := backups[0], s.options.To
	if (to.LSN != 0 && to.LSN < b.End.LSN) || (!to.Time.IsZero() && to.Time.Before(b.Time)) {
		return Outline{}, &EarlyTargetError{to}
	}
	return b, nil
}

// planKept decides whether the replay continues with a kept copy.
func (s *Standby) planKept() error {
	p := &s.plan
	s.origin = keptCopy{SystemID: p.System.ID, Backup: p.Backup.Name, BackupStart: p.Backup.Start.LSN}
	kept, err := s.work.readKept()
	if kept == nil || err != nil {
		return err
	}
	if why := kept.obstacle(p, &s.options); why != "" {
		s.note("the kept copy will be replaced, because %s", why)
		return nil
	}
	listing, err := s.work.listing()
	if err != nil {
		return fmt.Errorf("could not read the kept copy: %w", err)
	}
	if listing != kept.Listing {
		s.note("the kept copy will be replaced, because its files have changed")
		return nil
	}
	s.origin = *kept
	p.Kept = true
	return nil
}

// checkWAL verifies that the restore command finds the WAL around the backup, and that the first segment is somewhere.
func (s *Standby) checkWAL(ctx context.Context) error {
	a, b, size := s.archive, s.plan.Backup, s.plan.System.SegmentSize
	segment := func(number uint64) wal.Segment {
		return wal.Segment{Timeline: s.plan.History.TimelineAt(size.Start(number+1) - 1), Number: number}
	}
	first, last := size.Number(b.Start.LSN), size.Number(b.End.LSN-1)
	if a.command.Text != "" && a.known == "" {
		// The archive may begin after a backup that has its own WAL, or end before a server that was shut down.
		nearby := []wal.Segment{segment(first), segment(first + 1), segment(last), segment(last + 1), segment(first - 1)}
		if err := a.check(ctx, slices.Compact(nearby)...); err != nil {
			return err
		}
	}
	if s.directory == nil || s.plan.Kept || a.primary != nil { // they may have the segment
		return nil
	}
	for _, g := range slices.Compact([]wal.Segment{segment(first), {Timeline: b.Start.Timeline, Number: first}}) {
		f, err := a.find(ctx, g)
		if err == nil {
			return f.Close()
		}
		if errors.As(err, new(*DamagedError)) { // another origin may have it intact
			return nil
		}
		if !errors.Is(err, restorecmd.ErrMissing) {
			return err
		}
	}
	return fmt.Errorf("segment %s is required to make the backup consistent, but neither the backup nor the archive has it",
		segment(first).Name(size))
}

func (s *Standby) planSpace() error {
	p := &s.plan
	free, err := disk.Free(s.work.dir)
	if err != nil {
		return err
	}
	p.Dir = s.work.dir
	p.Needed = window + minFree
	p.Available = int64(free)
	if !p.Kept {
		p.Needed += p.Backup.Size
		p.Available += disk.Length(s.work.path("")) // what an earlier replay has left
	}
	if p.Available < p.Needed {
		return &SpaceError{p.Dir, p.Needed, p.Available}
	}
	return nil
}
