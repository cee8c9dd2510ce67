// Package replay runs a temporary standby on a private copy of a base backup, and feeds it verified WAL from an archive.
// docs/internals/store.md#imports describes the design.
package replay

import (
	"context"
	"fmt"
	"time"

	"everpage/wal/pg"
)

// Options specifies a replay. Its functions may be nil, and are called on the goroutine that calls the Standby.
type Options struct {
	// Dir is the work directory. It must be absent, empty, or left over from an earlier replay. The server's account must
	// be able to traverse its parents.
	Dir string

	// Backup is a data directory, a backup in Barman's catalog, or the tar files of pg_basebackup or barman-cloud.
	Backup string
	// Snapshot asserts that a Backup without a backup_label is an atomic snapshot of a running server's files.
	Snapshot bool
	// Repository is the alternative to Backup.
	Repository *Repository
	// CheckEnd can refuse the backup by the point at which it is consistent. It is called before a directory is copied.
	CheckEnd func(Position) error
	// Resume is the end of the history that the replay is to continue, or 0. It decides whether a kept copy is usable.
	Resume pg.LSN

	RestoreCommand string        // if empty, the archive is not read
	Primary        string        // a connection string; that server decides the timeline, and supplies the last WAL
	Timeline       pg.TimelineID // 0: it is chosen by the archive's commits
	To             Target
	Follow         bool // wait for more WAL at the end of the archive

	Bin       string // the directory of PostgreSQL's executables; found if empty
	User      string // the server's account; by default the caller's, or postgres for root
	Libraries string // to preload for custom WAL resource managers; by default those that the backup preloads

	Progress func(Progress) // called often
	Note     func(string)   // receives what the user should know
}

// Repository has the backups of one database system, which another program restores.
type Repository struct {
	SystemID    uint64
	Major       pg.Major
	LastSegment string    // the greatest name in the archive
	Backups     []Outline // at least one, oldest first

	// Choose selects one of the backups from which the chosen timeline descends.
	Choose func([]Outline) (Outline, error)
	// Restore writes a backup into two empty directories, and verifies it.
	Restore func(ctx context.Context, b Outline, data, tablespaces string) error
}

// Target is where replay ends. The zero value is the end of the archive.
type Target struct {
	LSN  pg.LSN    // after the last record that ends at or before it
	Time time.Time // before the first commit or abort that is later
}

func (t Target) isSet() bool { return t.LSN != 0 || !t.Time.IsZero() }

func (t Target) String() string {
	if t.LSN != 0 {
		return t.LSN.String()
	}
	return t.Time.Format(timeLayout)
}

const timeLayout = "2006-01-02 15:04:05.999999Z07:00"

// Position is the end of a WAL record.
type Position struct {
	LSN        pg.LSN
	Timeline   pg.TimelineID
	LastCommit time.Time // zero if there has been none since the backup began
}

func (p Position) String() string {
	if p.LastCommit.IsZero() {
		return p.LSN.String()
	}
	return fmt.Sprintf("%s (last commit at %s)", p.LSN, p.LastCommit.Format(timeLayout))
}

// Phase is what a replay is doing.
type Phase int

// The phases of a replay.
const (
	Copying    Phase = iota
	Recovering       // up to the point at which the server accepts connections
	Replaying
	Waiting // for the archive to grow; the server has replayed up to the position
)

// Progress describes a running replay.
type Progress struct {
	Phase         Phase
	Copied, Total int64 // bytes of the backup, while Copying
	Position            // of the WAL that has been verified
}
