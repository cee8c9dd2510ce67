package command

import (
	"slices"

	"everpage/wal/pg"
)

// This file has the record of the kept files of "everpage primary": those that the WAL does not rebuild. The log orders their
// changes, and fences them with the WAL. Their content is on the hosts, in chunks that are named by their hashes.

// Kept is what the cluster knows of the kept files.
type Kept struct {
	KeptFiles
	// Current says that the server has relied on no later change. A recovery or a forced take-over may have lost some.
	Current bool `json:",omitempty"`
	// Missing are the files that a recovery could not bring back.
	Missing []string `json:",omitempty"`
}

// KeptFiles describes all kept files of a directory at one moment.
type KeptFiles struct {
	Directory string `json:",omitempty"`
	Sequence  uint64 `json:",omitempty"` // orders the records of one directory
	Flushed   pg.LSN `json:",omitempty"` // no file refers to later WAL
	// Base is the Sequence of the record whose chunks it reuses, or 0 if all have just been sent.
	Base uint64 `json:",omitempty"`

	Parts      []KeptPart `json:",omitempty"` // that have any file
	Slots      []KeptSlot `json:",omitempty"` // that are persistent
	Unarchived pg.LSN     `json:",omitempty"` // the start of the oldest segment that awaits the server's archive_command
	Notices    []Notice   `json:",omitempty"`
}

// KeptPart is a set of files that is stored as one pack.
type KeptPart struct {
	Name    string
	Chunks  []string `json:",omitempty"`
	Omitted string   `json:",omitempty"` // why there is no pack
}

// KeptSlot is a replication slot.
type KeptSlot struct {
	Name    string
	Logical bool   `json:",omitempty"`
	Restart pg.LSN `json:",omitempty"` // 0: it needs no WAL
}

// Notice is a fault that doctor reports until its file is deleted.
type Notice struct{ Path, Text string }

// Part returns a part, which is empty if it has no file.
func (k KeptFiles) Part(name string) KeptPart {
	if i := slices.IndexFunc(k.Parts, func(p KeptPart) bool { return p.Name == name }); i >= 0 {
		return k.Parts[i]
	}
	return KeptPart{}
}

// Chunks lists those of all parts.
func (k KeptFiles) Chunks() (all []string) {
	for _, p := range k.Parts {
		all = append(all, p.Chunks...)
	}
	return all
}

// OldestWAL returns the position from which slots or the archiver need the WAL, or 0.
func (k KeptFiles) OldestWAL() pg.LSN {
	oldest := k.Unarchived
	for _, slot := range k.Slots {
		if slot.Restart != 0 && (oldest == 0 || slot.Restart < oldest) {
			oldest = slot.Restart
		}
	}
	return oldest
}

// PutKeptFiles replaces the record, once a majority of the quorum has its chunks.
type PutKeptFiles struct{ KeptFiles }

func (*PutKeptFiles) kind() Kind { return kindPutKeptFiles }
