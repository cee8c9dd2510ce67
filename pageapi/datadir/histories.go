package datadir

import (
	"fmt"
	"strings"

	"everpage/wal"
	"everpage/wal/pg"
)

// InPlaceReason ends the history of a restore in place. Releases that did not archive that file wrote "restored by
// everpage" instead.
func InPlaceReason(fork pg.LSN) string { return "restored in place by everpage at " + fork.String() }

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
		if planned := b.o.Planned[tli]; len(planned) > 0 && tli > archived {
			other = planned // the very bytes that the archive may have
			b.maybeArchived = tli
		}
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

// tolerateArchived returns the override that keeps history files from blocking the archiver. Whether the archive has
// those that a restore which was never followed has marked is unknown. It needs them, but many commands fail on a file
// that exists.
func (b *builder) tolerateArchived(source map[string]string) []Override {
	command := source["archive_command"]
	if b.maybeArchived == 0 || source["archive_library"] != "" {
		return nil
	}
	last := wal.HistoryName(b.maybeArchived)
	if command == "" || strings.Contains(command, pg.LeftOut) {
		b.tree.Notes = append(b.tree.Notes, fmt.Sprintf("an earlier restore in place may have archived the history files up to %s: for each that your archive has, "+
			"remove the .ready file from pg_wal/archive_status, or it could block the archiver", last))
		return nil
	}
	if _, rest, ok := strings.Cut(command, `trap "exit 0" EXIT;; esac; `); ok && strings.HasPrefix(command, "case %f in *.history) expr") {
		command = rest // without the guard of an earlier restore, which this one covers
	}
	guard := fmt.Sprintf(`case %%f in *.history) expr %%f "<=" %s >/dev/null && trap "exit 0" EXIT;; esac; `, last)
	return []Override{{"archive_command", guard + command,
		fmt.Sprintf("an earlier restore in place may have archived the history files up to %s, which must not block the archiver; undo this once the archive has them all", last)}}
}
