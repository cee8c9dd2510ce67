// Package shutdownfiles packs what a restart of PostgreSQL would keep, although the WAL does not have it: the configuration,
// the replication slots, the statistics, and the list of pg_prewarm. The mount of a small primary sends that to the nodes,
// and a clean move gives it to the successor.
//
// A pack is used only if it names the checkpoint with which the WAL ends, since a slot or a snapshot of another moment could decode
// wrong rows. Only an admin can read one, since the statistics can include the texts of statements.
package shutdownfiles

import (
	"crypto/sha256"
	"encoding/base32"
	"io/fs"
	"path"
	"slices"
	"strings"

	"everpage/wal/pg"
)

// Part is a set of files that is carried whole or not at all. The values appear in messages and in packs.
type Part string

// The parts.
const (
	Configuration Part = "configuration"
	Slots         Part = "replication slots"
	Statistics    Part = "statistics"
	Prewarm       Part = "autoprewarm.blocks"
)

// parts has the most important one first.
var parts = []Part{Configuration, Slots, Statistics, Prewarm}

// Manifest describes a pack.
type Manifest struct {
	// Shutdown is the checkpoint for which the files are valid. It is 0 until the postmaster has exited cleanly, and the
	// pack then has only the names of the slots.
	Shutdown pg.LSN
	Slots    []string
	// External names the configuration files that the server reads from elsewhere, by a link or its command line.
	External []string
	// Included names the files that the configuration refers to, and that PartOf does not know.
	Included []string
	Omitted  map[Part]string // with the reason
}

// Files is an unpacked pack.
type Files struct {
	Manifest
	Content map[string][]byte // by path
}

const (
	slotsDir  = "pg_replslot"
	slotState = "state"
)

// SlotPath returns the path of a slot's file.
func SlotPath(name string) string { return path.Join(slotsDir, name, slotState) }

// PartOf returns the part that a path belongs to, or "" if it is not carried.
func PartOf(p string) Part {
	if !fs.ValidPath(p) || strings.HasSuffix(p, ".tmp") {
		return ""
	}
	switch dir := path.Dir(p); {
	case p == string(Prewarm):
		return Prewarm
	case dir == "pg_stat":
		return Statistics
	case dir == "pg_logical/snapshots", dir == "pg_logical/mappings":
		return Slots
	case path.Dir(dir) == slotsDir && path.Base(p) == slotState && isSlotName(path.Base(dir)):
		return Slots
	}
	isOurs := slices.Contains([]string{pg.ReportFile, pg.ExpandedHBA}, p)
	if file, err := pg.Classify(p); err == nil && file.Kind == pg.FileConfig && path.Ext(p) == ".conf" && !isOurs {
		return Configuration
	}
	return ""
}

// PartOf is like the function, but knows the included files.
func (m Manifest) PartOf(p string) Part {
	if mayBeIncluded(p) && slices.Contains(m.Included, p) {
		return Configuration
	}
	return PartOf(p)
}

// mayBeIncluded reports whether a path is in a data directory, and means nothing to PostgreSQL or a mount.
func mayBeIncluded(p string) bool {
	file, err := pg.Classify(p)
	top, _, _ := strings.Cut(p, "/")
	return err == nil && file == pg.File{} && PartOf(p) == "" && !slices.Contains(unvisited, top)
}

func isSlotName(name string) bool {
	return len(name) <= pg.MaxSlotName && pg.SlotPart(name) == name
}

// takeOverIDLength gives 100 bits.
const takeOverIDLength = 20

// TakeOverID returns the ID of the take-over that creates a mount. Only an admin can record a take-over, and only the mount
// knows its own ID. So files that come with that ID are from the directory that an admin has made the primary.
func TakeOverID(mountID string) string {
	sum := sha256.Sum256([]byte("everpage take-over " + mountID))
	return strings.ToLower(base32.StdEncoding.EncodeToString(sum[:])[:takeOverIDLength])
}
