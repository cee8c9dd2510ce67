package backupimport

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"everpage/cmd/everpage/internal/pgbackrest"
	"everpage/cmd/internal/values"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// defaultSpan is how far back a history reaches without From. The newest backup would be a bad default, since it may be
// later than the accident. "everpage changes" searches the same span by default.
const defaultSpan = 24 * time.Hour

func formatTime(t time.Time) string { return values.Time(pg.TimestampOf(t)) }

func newest(list []*pgbackrest.Backup, matches func(*pgbackrest.Backup) bool) *pgbackrest.Backup {
	for _, b := range slices.Backward(list) {
		if matches(b) {
			return b
		}
	}
	return nil
}

// choose selects the backup that begins a history, or that extends one with the least replay. history may be nil.
func (o *Options) choose(list []*pgbackrest.Backup, history *pb.BranchInfo, now time.Time) (*pgbackrest.Backup, error) {
	to, oldest := o.Replay.To, list[0]
	list = slices.DeleteFunc(slices.Clone(list), func(b *pgbackrest.Backup) bool {
		return (to.LSN != 0 && b.LSN.Stop > to.LSN) || (!to.Time.IsZero() && b.End().After(to.Time))
	})
	chosen := newest(list, func(b *pgbackrest.Backup) bool {
		return (o.Set == "" || b.Label == o.Set) && (o.From.IsZero() || !b.End().After(o.From))
	})
	explicit := o.Set != "" || !o.From.IsZero()
	switch {
	case chosen == nil && o.Set != "":
		return nil, fmt.Errorf("backup %s does not exist, or the target cannot be reached from it", o.Set)
	case chosen == nil:
		return nil, fmt.Errorf("no backup ended early enough: the oldest, %s, ended at %s", oldest.Label, formatTime(oldest.End()))
	case history == nil && explicit:
		return chosen, nil
	case history == nil:
		list = slices.DeleteFunc(list, func(b *pgbackrest.Backup) bool { return b.System != chosen.System })
		from := cmp.Or(to.Time, now).Add(-defaultSpan)
		return cmp.Or(newest(list, func(b *pgbackrest.Backup) bool { return !b.End().After(from) }), list[0]), nil
	case chosen.System.ID != history.SystemIdentifier:
		return nil, errOtherSystem
	}
	before := func(lsn uint64) *pgbackrest.Backup {
		return newest(list, func(b *pgbackrest.Backup) bool { return b.System == chosen.System && b.LSN.Stop <= pg.LSN(lsn) })
	}
	first, last := before(history.OldestLsn), before(history.NewestLsn)
	switch {
	case explicit && first != nil && chosen.LSN.Stop < first.LSN.Stop && history.HorizonLsn == 0:
		return nil, errEarlier
	case last == nil, o.Set != "" && chosen.LSN.Stop > last.LSN.Stop:
		return nil, errLater
	case o.Set != "":
		return chosen, nil
	}
	return last, nil
}
