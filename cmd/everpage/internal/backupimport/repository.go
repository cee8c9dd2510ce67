package backupimport

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/cmd/compute/replay"
	"everpage/cmd/everpage/internal/pgbackrest"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// repository offers the backups of a pgBackRest stanza to the replay.
type repository struct {
	*job
	backups []*pgbackrest.Backup // of one database system, oldest first
}

// usePgBackRest lists the stanza, and directs the replay to it. The backup is chosen twice: here only to find its
// database system, and again once the replay knows the timeline.
func (j *job) usePgBackRest(ctx context.Context) error {
	listing, err := j.Stanza.List(ctx, j.Note)
	if err != nil {
		return err
	}
	b, err := j.choose(listing.Backups, j.history, time.Now())
	if err != nil {
		return err
	}
	if b.System.Major < pg.MajorFirst || b.System.Major > pg.MajorLast {
		return fmt.Errorf("backup %s is not of PostgreSQL %s", b.Label, pg.MajorRange())
	}
	r := &repository{job: j}
	offer := &replay.Repository{SystemID: b.System.ID, Major: b.System.Major, LastSegment: b.System.ArchiveMax, Restore: r.restore}
	offer.Choose = func(usable []replay.Outline) (replay.Outline, error) { return r.chooseAmong(usable, listing.Backups) }
	for _, other := range listing.Backups {
		if other.System == b.System && (j.Set == "" || other == b) {
			r.backups = append(r.backups, other)
			offer.Backups = append(offer.Backups, outline(other))
		}
	}
	j.Replay.Repository = offer
	j.Replay.RestoreCommand = j.Stanza.RestoreCommand(listing.Repos)
	return nil
}

func outline(b *pgbackrest.Backup) replay.Outline {
	return replay.Outline{
		Name:  b.Label,
		Start: replay.Position{LSN: b.LSN.Start, Timeline: pgbackrest.TimelineOf(b.Archive.Start)},
		End:   replay.Position{LSN: b.LSN.Stop, Timeline: pgbackrest.TimelineOf(b.Archive.Stop)},
		Time:  b.End(),
		Size:  b.Info.Size,
	}
}

// chooseAmong selects one of the usable backups. Those of other systems remain in the list, so that it can suggest one
// from before an upgrade.
func (r *repository) chooseAmong(usable []replay.Outline, all []*pgbackrest.Backup) (replay.Outline, error) {
	list := slices.DeleteFunc(slices.Clone(all), func(b *pgbackrest.Backup) bool {
		return slices.Contains(r.backups, b) && !slices.Contains(usable, outline(b))
	})
	b, err := r.choose(list, r.history, time.Now())
	if err != nil {
		return replay.Outline{}, err
	}
	if !slices.Contains(r.backups, b) {
		return replay.Outline{}, errors.New("the timeline descends from no backup that ended early enough: specify another --timeline or --from")
	}
	r.plan.Repo = b.Database.Repo
	r.plan.BackupEnd = formatTime(b.End())
	if i := slices.Index(list, b); i > 0 && r.history == nil {
		r.earlierSet = list[i-1].Label
	}
	if b.System.Upgraded {
		r.Note("the stanza was upgraded after this backup, so the history will end at the upgrade")
	}
	return outline(b), nil
}

func (r *repository) restore(ctx context.Context, chosen replay.Outline, data, tablespaces string) error {
	i := slices.IndexFunc(r.backups, func(b *pgbackrest.Backup) bool { return b.Label == chosen.Name && b.Database.Repo == r.plan.Repo })
	done := make(chan error)
	go func() { done <- r.Stanza.Restore(ctx, r.backups[i], data, tablespaces) }()
	for {
		select {
		case err := <-done:
			return err
		case <-time.After(2 * time.Second):
			r.Progress("restoring the backup", disk.Length(data)+disk.Length(tablespaces), chosen.Size, "")
		}
	}
}
