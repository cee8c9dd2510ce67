// Package datadir builds a PostgreSQL data directory from page versions. [Plan] returns a [Tree], which describes every
// file of PGDATA at an LSN without holding its content. [Write] renders the tree as a plain directory. To a server, the
// result looks cleanly shut down at that LSN, so it starts without recovery.
package datadir

import (
	"context"
	"fmt"
	"io/fs"

	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// Source reads a lineage at an LSN. "At L" is the state after every record that ends at or before L. Methods may be
// called concurrently, and all results for one LSN must be consistent. A Source that lacks part of the lineage must
// return an error, never a partial result.
type Source interface {
	// Cluster returns everything other than relation and SLRU pages.
	Cluster(ctx context.Context, at pg.LSN) (*Cluster, error)
	// Relations calls fn for every fork of every relation that exists at the LSN, in any order, until fn fails.
	Relations(ctx context.Context, at pg.LSN, fn func(Relation) error) error
	// SLRUSegments lists the segments of an SLRU that exist at the LSN, in any order.
	SLRUSegments(ctx context.Context, at pg.LSN, s pg.SLRU) ([]SLRUSegment, error)
	// ReadBlocks fills dst, whole pages, with consecutive pages of a relation fork or SLRU (whose RelFork is that of
	// pg.SLRUPage). A page below the fork's size that was never written is zero. pd_checksum may be stale; this package
	// recomputes it.
	ReadBlocks(ctx context.Context, fork pg.RelFork, first pg.BlockNumber, at pg.LSN, dst []byte) error
	// Damaged calls fn for every relation fork of which some page cannot be read at the LSN, with the reason, until fn
	// fails. A fork may be reported more than once, and need not be listed by Relations.
	Damaged(ctx context.Context, at pg.LSN, fn func(Damage) error) error
}

// Relation is one fork and its size.
type Relation struct {
	pg.RelFork
	Blocks pg.BlockNumber
}

// SLRUSegment is one segment of an SLRU.
type SLRUSegment struct {
	Number uint32
	Pages  uint32 // from the segment's start to the last page that exists, at most pg.SLRUPagesPerSegment
}

// Damage is a relation fork, or an SLRU, that has unreadable pages.
type Damage struct {
	pg.RelFork
	Err   error
	Block pg.BlockNumber // one of the pages; 0 if none is known
}

// Cluster is what a data directory holds besides the pages of relations and SLRUs.
type Cluster struct {
	// Control is the base backup's pg_control, updated with all WAL up to the LSN: the counters in Control.Copy are
	// exact, and settings such as wal_level have their latest values. Copy.Timeline is the timeline of the LSN. State,
	// Time, the checkpoint location, UnloggedLSN and the recovery and backup fields are ignored.
	Control pg.ControlFile
	// Databases are the directories of databases that have a PG_VERSION.
	Databases   []Database
	RelMaps     []RelMap
	Tablespaces []Tablespace
	TwoPhase    []TwoPhase
	Origins     []Origin
	Files       []ConfigFile
	FilesKnown  FilesKnown
}

// FilesKnown describes how current the configuration files are.
type FilesKnown uint32

// Values of FilesKnown.
const (
	FilesOfBackup  FilesKnown = iota // as of the base backup
	SettingsKnown                    // settings are as of the LSN; other files may be older
	AllFilesKnown                    // as of the LSN
	LastFilesKnown                   // as last reported by the primary, which could not be asked again
	FilesRefused                     // as of the base backup, although a primary was followed: it could never be asked
)

// Database is a database's directory in its default tablespace.
type Database struct {
	Spc, DB pg.Oid
	Version []byte // the content of PG_VERSION
}

// RelMap is one pg_filenode.map. Spc is pg.GlobalTablespace and DB 0 for the shared one.
type RelMap = pgcatalog.RelMap

// Tablespace is a user-defined tablespace. Location is empty for an in-place tablespace.
type Tablespace struct {
	Oid      pg.Oid
	Location string
}

// TwoPhase is a prepared transaction: its state file's content, with the CRC.
type TwoPhase struct {
	XID   pg.TransactionID
	State []byte
}

// Origin is the progress of one replication origin.
type Origin struct {
	ID        uint16
	RemoteLSN pg.LSN
}

// ConfigFile is a configuration file of the source, by its path below PGDATA.
type ConfigFile struct {
	Path    string
	Mode    fs.FileMode
	Content []byte
}

// DamagedError indicates that relations cannot be restored. Nothing was written.
type DamagedError struct {
	At        pg.LSN
	Relations []DamagedRelation
	Whole     pg.LSN // the latest earlier LSN without known damage; 0 if none is known
}

// DamagedRelation is one relation that cannot be read.
type DamagedRelation struct {
	pg.RelFileLocator
	Fork pg.ForkNumber
	Path string // below PGDATA
	// Name and Kind come from pg_class. They are empty if it could not be read.
	Name string
	Kind string
	Err  error
}

// Error names every relation.
func (e *DamagedError) Error() string {
	s := fmt.Sprintf("%d relations cannot be read at %s:", len(e.Relations), e.At)
	for _, r := range e.Relations {
		s += "\n  " + r.String()
	}
	if e.Whole != 0 {
		s += "\nthe latest earlier LSN without damaged pages is " + e.Whole.String()
	}
	return s
}

// String names the relation, beginning with its path, and gives the cause.
func (r DamagedRelation) String() string {
	if r.Name == "" {
		return fmt.Sprintf("%s: %v", r.Path, r.Err)
	}
	return fmt.Sprintf("%s (%s %s): %v", r.Path, r.Kind, r.Name, r.Err)
}

// IsSLRU reports whether it is the commit log or another SLRU.
func (r DamagedRelation) IsSLRU() bool { return r.Spc == 0 }
