package ingest

import (
	"encoding/json"
	"fmt"

	"everpage/wal/pg"
)

// Note is the content of chunk.Progress.Note: the immutable properties of a lineage's base backup.
type Note struct {
	Major            pg.Major      `json:"major"`
	SystemIdentifier uint64        `json:"system_identifier"`
	WALSegmentSize   uint32        `json:"wal_segment_size"`
	Timeline         pg.TimelineID `json:"timeline"`   // of the backup
	Checkpoint       pg.LSN        `json:"checkpoint"` // the checkpoint record that the backup started from
	BackupEnd        pg.LSN        `json:"backup_end"` // the first consistent LSN
	ControlFile      []byte        `json:"control_file"`
}

// Encode returns the value for Progress.Note.
func (n Note) Encode() []byte {
	b, err := json.Marshal(n)
	if err != nil {
		panic(err) // numbers and bytes always encode
	}
	return b
}

// NoteOf decodes a Progress.Note. It fails for an unfinished import.
func NoteOf(b []byte) (Note, error) {
	var n Note
	if err := json.Unmarshal(b, &n); err != nil {
		return n, fmt.Errorf("could not read its import metadata: %w", err)
	}
	return n, nil
}
