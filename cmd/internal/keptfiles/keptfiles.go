// Package keptfiles has the files of "everpage primary" that the WAL does not rebuild, and that a restart on a disk would keep.
// Its mount stores each change on the nodes, and a successor gets them. docs/internals/primary.md has the protocol.
package keptfiles

import (
	"path"
	"regexp"
	"slices"
	"strings"

	"everpage/wal/pg"
)

// Part is a set of files that is stored as one pack. A change stores the whole pack again, so files that change often are apart
// from those that are large.
type Part = string

// The parts. Their names are stored.
const (
	Configuration Part = "configuration" // with the TLS keys, and the user's files
	Slots         Part = "slots"
	Snapshots     Part = "snapshots" // of logical decoding
	Mappings      Part = "mappings"  // likewise
	Archive       Part = "archive"   // the status files of the archiver
	Statistics    Part = "statistics"
	Unlogged      Part = "unlogged"
)

// roots are the paths that have the files of each part.
var roots = map[Part][]string{
	Configuration: {"."},
	Slots:         {"pg_replslot"},
	Snapshots:     {"pg_logical/snapshots"},
	Mappings:      {"pg_logical/mappings"},
	Archive:       {ArchiveStatusDir},
	Statistics:    {"pg_stat", PrewarmFile},
	Unlogged:      {UnloggedFile},
}

// Parts lists all parts.
var Parts = []Part{Configuration, Slots, Snapshots, Mappings, Archive, Statistics, Unlogged}

// Paths in a data directory.
const (
	ArchiveStatusDir = "pg_wal/archive_status"
	PrewarmFile      = "autoprewarm.blocks"

	// UnloggedFile has the unlogged relations, from a clean shutdown until the next start.
	UnloggedFile = "everpage.unlogged"
	// InForceFile has the files of the settings that the server has last loaded.
	InForceFile = "everpage.in-force"
	// NoticesDir has a file for each fault that somebody must acknowledge.
	NoticesDir = "everpage.notices"
)

// The limits of the part Configuration.
const (
	MaxBytes = 16 << 20
	MaxFiles = 1000
)

// MaxUnlogged is the size of the unlogged relations that a clean shutdown passes on.
const MaxUnlogged = 128 << 20

// unkept are the directories whose other files are rebuilt from the WAL, or disposable.
var unkept = []string{
	".everpage", "base", "global", "log", "lost+found", "pg_commit_ts", "pg_dynshmem", "pg_log", "pg_logical", "pg_multixact", "pg_notify",
	"pg_serial", "pg_snapshots", "pg_stat_tmp", "pg_subtrans", "pg_tblspc", "pg_twophase", "pg_wal", "pg_xact",
}

// disposable matches logs, temporary files, spill files, cores, and the files of a socket.
var disposable = regexp.MustCompile(`\.(log|tmp|spill)(/|$)|^core(\.[0-9]+)?$|^\.s\.PGSQL\.`)

// Layout tells the parts of one data directory.
type Layout struct {
	LogDirectories []string // beside the usual ones
}

// PartOf returns the part of a file or directory, or "" if that is not kept.
func (l Layout) PartOf(p string) Part {
	top, _, _ := strings.Cut(p, "/")
	if slices.Contains(unkept, top) && top != "pg_logical" && top != "pg_wal" { // as for nearly every request
		return ""
	}
	isBelow := func(root string) bool { return p == root || strings.HasPrefix(p, root+"/") }
	if disposable.MatchString(p) {
		return ""
	}
	for part, paths := range roots {
		if slices.ContainsFunc(paths, isBelow) {
			return part
		}
	}
	file, err := pg.Classify(p)
	isOwn := file.Kind != pg.FileUnknown && file.Kind != pg.FileConfig
	if err != nil || isOwn || slices.Contains(unkept, top) || slices.ContainsFunc(l.LogDirectories, isBelow) {
		return ""
	}
	return Configuration
}

// NoticeReload names the notice that the last reload has met an invalid file. It ends by itself.
const NoticeReload = "reload"

// NoticePath returns the path of a notice.
func NoticePath(name string) string { return path.Join(NoticesDir, name) }
