package backupimport

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"everpage/cmd/compute/replay"
	"everpage/cmd/internal/values"
	"everpage/wal/pg"
)

// Plan is what an import is going to do.
type Plan struct {
	Source     string        `json:"source"`
	Backup     string        `json:"backup"`
	Repo       uint          `json:"repo,omitempty"`
	BackupEnd  string        `json:"backup_end_time,omitempty"`
	BackupSize int64         `json:"backup_bytes"`
	Compressed bool          `json:"compressed,omitempty"` // BackupSize and NeededBytes are lower bounds
	Timeline   pg.TimelineID `json:"timeline"`
	ResumeLSN  pg.LSN        `json:"resume_lsn,omitempty"` // the end of the history that is continued
	Major      pg.Major      `json:"major"`
	Bin        string        `json:"pg_bin"`

	WorkDir        string `json:"work_dir"`
	NeededBytes    int64  `json:"needed_bytes"`
	AvailableBytes int64  `json:"available_bytes"`
	UsesKeptCopy   bool   `json:"uses_kept_copy"`
	LocalesChecked bool   `json:"locales_checked"`

	timeline string // in words, with the reason for the choice
}

// String describes the plan, a subject on each line.
func (p *Plan) String() string {
	var b strings.Builder
	line := func(subject, text string) { fmt.Fprintf(&b, "%-12s%s\n", subject, text) }
	backup := p.Backup
	if p.Repo != 0 {
		backup += fmt.Sprintf(" of repository %d", p.Repo)
	}
	backup += " (" + values.Size(p.BackupSize) + ")"
	if p.BackupEnd != "" {
		backup += ", which ended at " + p.BackupEnd
	}
	if p.UsesKeptCopy {
		backup = "not copied again: the import continues with the kept copy"
	}
	line("backup", backup)
	line("WAL", p.timeline)
	if p.ResumeLSN != 0 {
		line("history", fmt.Sprintf("continued from %s", p.ResumeLSN))
	}
	line("server", fmt.Sprintf("PostgreSQL %d in %s", p.Major, p.Bin))
	needed := values.Size(p.NeededBytes)
	if p.Compressed && !p.UsesKeptCopy {
		needed = "at least " + needed + " (the backup's uncompressed size is unknown)"
	}
	line("space", fmt.Sprintf("%s in %s, where %s are available", needed, p.WorkDir, values.Size(p.AvailableBytes)))
	if !p.LocalesChecked {
		line("locales", "not checked until the backup is unpacked")
	}
	return b.String()
}

// DryRun makes the plan of an import, and changes nothing.
func DryRun(ctx context.Context, o Options) (*Plan, error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	j, err := newJob(ctx, o)
	if err != nil {
		return nil, err
	}
	err = j.makePlan(ctx)
	if j.standby != nil {
		err = errors.Join(err, j.standby.Close())
	}
	if err != nil {
		return nil, j.withRemedy(err)
	}
	j.noteEarlierSet()
	return &j.plan, nil
}

// makePlan runs all checks that need no copy. It may set standby even if it fails.
func (j *job) makePlan(ctx context.Context) (err error) {
	if err := j.survey(ctx); err != nil {
		return err
	}
	if err := j.checkRelay(ctx); err != nil {
		return err
	}
	if j.Stanza.Name != "" {
		if err := j.usePgBackRest(ctx); err != nil {
			return err
		}
	}
	j.Replay.Note = j.Note
	j.Replay.Progress = j.replayProgress
	j.Replay.CheckEnd = j.checkEnd
	j.Replay.Resume = pg.LSN(j.history.GetNewestLsn())
	if j.standby, err = replay.Prepare(ctx, j.Replay); err != nil {
		return err
	}
	planned := j.standby.Plan()
	if err := j.checkHistory(planned.Backup.End.LSN); err != nil {
		return err
	}
	j.describe(planned)
	return j.checkSpace(planned.Backup.Size)
}

func (j *job) describe(planned replay.Plan) {
	p := &j.plan
	p.Source = j.Source
	p.Backup = j.Replay.Backup
	if j.Stanza.Name != "" {
		p.Backup = planned.Backup.Name
	}
	p.BackupSize = planned.Backup.Size
	p.Compressed = planned.Backup.Compressed
	p.Timeline = planned.History.Timeline
	p.ResumeLSN = j.Replay.Resume
	p.Major = planned.System.Major
	p.Bin = planned.Bin
	p.WorkDir = planned.Dir
	p.NeededBytes = planned.Needed
	p.AvailableBytes = planned.Available
	p.UsesKeptCopy = planned.Kept
	p.LocalesChecked = planned.LocalesChecked

	p.timeline = replay.DescribeTimeline(planned.History)
	switch own := planned.Backup.End.Timeline; {
	case j.Replay.Primary != "":
		p.timeline += "; the primary is on it, and supplies what is not archived yet"
	case j.Replay.Timeline == 0 && p.Timeline != own:
		parents := planned.History.Parents
		p.timeline += fmt.Sprintf("; if that was not a failover, specify --timeline %d", parents[len(parents)-1].Timeline)
	}
}

func (j *job) noteEarlierSet() {
	if j.earlierSet != "" {
		j.Note("if the accident was earlier, run: " + j.Command(Variant{Source: j.unusedSource(), Set: j.earlierSet}))
	}
}

// withRemedy adds the command that avoids a refusal.
func (j *job) withRemedy(err error) error {
	if occupied, ok := errors.AsType[occupiedError](err); ok {
		return fmt.Errorf("%w; import into a new source:\n  %s", occupied, j.Command(Variant{Source: j.unusedSource()}))
	}
	if errors.Is(err, replay.ErrNoLabel) {
		return fmt.Errorf("%w\nfiles that were copied one by one cannot be used; if this is an atomic snapshot of all the server's disks, run:\n  %s",
			err, j.Command(Variant{Source: j.Source, Snapshot: true}))
	}
	return err
}
