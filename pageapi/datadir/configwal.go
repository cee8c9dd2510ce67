package datadir

import (
	"bytes"
	"fmt"

	"everpage/wal/pg"
)

const (
	walKeepSize   = "wal_keep_size"
	walKeepReason = "there are no replication slots yet, so this keeps WAL until all standbys follow"
	// walKeepMarker is a custom setting that repeats the wal_keep_size that a restore has chosen, so that the next one can
	// tell it from a user's. ALTER SYSTEM would remove a comment.
	walKeepMarker = "everpage.restored_wal_keep_size"
)

// keepWAL chooses wal_keep_size for a new primary that has none, and adapts an earlier choice to this directory.
func (b *builder) keepWAL(r *confReader) []Override {
	switch {
	case b.o.InPlace && number(r.settings, walKeepSize, 0) == 0:
	case (b.o.InPlace || b.o.WALKeepSize > 0) && r.restoreChoseWALKeepSize():
	default:
		return nil
	}
	value := "1GB"
	if size := b.o.WALKeepSize; size > 0 && size < 1<<30 {
		value = fmt.Sprint(size>>20, "MB")
	}
	if r.settings[walKeepSize] == value && r.settings[walKeepMarker] == value {
		return nil
	}
	r.settings[walKeepSize] = value
	auto := r.files[autoConf]
	auto.Content = append(endLine(auto.Content), pg.SettingLine(walKeepMarker, value)...)
	return []Override{{walKeepSize, value, walKeepReason}}
}

// restoreChoseWALKeepSize reports whether the source's wal_keep_size is the one that a restore gave it.
func (r *confReader) restoreChoseWALKeepSize() bool {
	value := r.settings[walKeepSize]
	if marked, ok := r.settings[walKeepMarker]; ok {
		return marked == value
	}
	// Release 0.6 wrote only the comment.
	commented := walKeepReason + ".\n" + pg.SettingLine(walKeepSize, "1GB")
	return value == "1GB" && bytes.Contains(r.files[autoConf].Content, []byte(commented))
}
