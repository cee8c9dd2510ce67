package replay

import (
	"fmt"

	"everpage/wal/pg"
)

// HoleError indicates that a WAL file is missing or incomplete, although a later one exists.
type HoleError struct{ Missing, Later string }

func (e *HoleError) Error() string {
	return fmt.Sprintf("the archive has a hole: WAL file %s is missing or incomplete, but %s exists", e.Missing, e.Later)
}

// DamagedError indicates that a segment is truncated or contains invalid WAL.
type DamagedError struct{ Segment, Reason string }

func (e *DamagedError) Error() string {
	return fmt.Sprintf("WAL segment %s is damaged: %s", e.Segment, e.Reason)
}

// OtherSystemError indicates that a segment does not belong to the backup's database system.
type OtherSystemError struct {
	Segment     string
	WAL, Backup uint64 // system identifiers
}

func (e *OtherSystemError) Error() string {
	return fmt.Sprintf("WAL segment %s is from a different database system: its system identifier is %d, but the backup's is %d",
		e.Segment, e.WAL, e.Backup)
}

// CommandError indicates that the restore command does not work. Err has its exit code and standard error.
type CommandError struct{ Err error }

func (e *CommandError) Error() string { return "could not read the archive: " + e.Err.Error() }
func (e *CommandError) Unwrap() error { return e.Err }

// PrimaryError indicates that the primary could not be read.
type PrimaryError struct{ Err error }

func (e *PrimaryError) Error() string { return "could not read from the primary: " + e.Err.Error() }
func (e *PrimaryError) Unwrap() error { return e.Err }

// SpaceError indicates that the file system of the work directory is too full.
type SpaceError struct {
	Dir        string
	Need, Free int64
}

func (e *SpaceError) Error() string {
	return fmt.Sprintf("not enough disk space in %s: the temporary standby needs %s more, but only %s are available",
		e.Dir, pg.PrettySize(e.Need), pg.PrettySize(e.Free))
}

// EarlyTargetError indicates that the target precedes the first point at which the backup can be read.
type EarlyTargetError struct{ Target Target }

func (e *EarlyTargetError) Error() string {
	return fmt.Sprintf("target %s is before the backup becomes consistent: use an earlier backup", e.Target)
}

// UnreachedError indicates that the archive ends before the target.
type UnreachedError struct {
	Target Target
	End    Position
}

func (e *UnreachedError) Error() string {
	return fmt.Sprintf("the archive ends at %s, before target %s", e.End, e.Target)
}
