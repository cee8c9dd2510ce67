// Package mountspace says what takes the space of a mount that is too large, in the same words for the mount and for doctor.
package mountspace

import (
	"cmp"
	"fmt"
	"slices"

	"everpage/wal/pg"
)

// Space is the disk space of a mount in bytes, without its cache, which gives way.
type Space struct{ Pages, WAL, Unlogged, Temporary, Other int64 }

// Kind is one part of a Space.
type Kind struct {
	Bytes     int64
	Name      string
	Evictable bool
	Remedy    string // an imperative
}

// Largest returns the kind that takes the most space.
func (s Space) Largest() Kind {
	kinds := []Kind{
		{s.Pages, "pages of tables and indexes", true, "wait for eviction, or correct what keeps the nodes from having the same pages"},
		{s.WAL, "WAL", false, "find what retains the WAL: a slot in pg_replication_slots, a failing archive_command, or a large max_wal_size or wal_keep_size"},
		{s.Unlogged, "unlogged tables", false, "truncate or drop them, or use ALTER TABLE ... SET LOGGED"},
		{s.Temporary, "temporary files and tables", false, "end the sessions that use them, or lower temp_file_limit"},
		{s.Other, "other files", false, "move any logs and dumps out of the data directory, but none of the server's own files"},
	}
	return slices.MaxFunc(kinds, func(a, b Kind) int { return cmp.Compare(a.Bytes, b.Bytes) })
}

// String returns a clause that calls the kind the largest.
func (k Kind) String() string {
	text := fmt.Sprintf("the largest part is %s of %s", pg.PrettySize(k.Bytes), k.Name)
	if !k.Evictable {
		text += ", which cannot be evicted"
	}
	return text
}
