package datadir

import (
	"fmt"
	"strings"

	"everpage/wal"
	"everpage/wal/pg"
)

// InPlaceReason begins the last line in the history of a restore in place. Releases that did not archive that file
// wrote "restored by everpage" instead.
const InPlaceReason = "restored in place by everpage"

func (b *builder) history(tli pg.TimelineID, content []byte) error {
	return b.static("pg_wal/"+wal.HistoryName(tli), content)
}

// inPlaceHistories adds what a new primary needs besides its own history file, whose content is given: one for every
// lower timeline, which standbys ask for, and the marks that have the new ones archived (XLogArchiveNotify). Files that
// an earlier primary has archived get no mark, since many archive commands fail on a file that exists.
func (b *builder) inPlaceHistories(content []byte) error {
	own, err := wal.ParseHistory(b.o.Timeline, content)
	if err != nil {
		return err
	}
	archived := own.Parents[len(own.Parents)-1].Timeline
	for tli := range b.o.Histories {
		if tli < own.Timeline {
			archived = max(archived, tli)
		}
	}
	var unarchived []string
	for tli := pg.TimelineID(2); tli <= own.Timeline; tli++ {
		if tli > archived {
			if err := b.static("pg_wal/archive_status/"+wal.HistoryName(tli)+".ready", nil); err != nil {
				return err
			}
		}
		if tli == own.Timeline {
			break
		}
		other := b.o.Histories[tli]
		if len(other) == 0 || own.Member(tli) {
			other = own.File(tli)
		}
		if h, err := wal.ParseHistory(tli, other); err == nil && len(h.Parents) > 0 && strings.HasPrefix(h.Parents[len(h.Parents)-1].Reason, "restored by everpage") {
			unarchived = append(unarchived, fmt.Sprint(tli))
		}
		if err := b.history(tli, other); err != nil {
			return err
		}
	}
	if len(unarchived) > 0 {
		b.tree.Notes = append(b.tree.Notes, fmt.Sprintf("the history files of earlier restores (timeline %s) may never have been archived, and a recovery from your archive "+
			"stops at the first one that is missing: copy those that it lacks from pg_wal/*.history", strings.Join(unarchived, ", ")))
	}
	return nil
}
