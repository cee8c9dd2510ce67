package datadir

import (
	"fmt"
	"strings"

	"everpage/wal"
	"everpage/wal/pg"
)

// Standby configures a tree for a new standby. The server replays its primary's WAL from a checkpoint, as after a base
// backup taken from another standby, and stays on the primary's timeline.
type Standby struct {
	CheckPoint pg.LSN // where the checkpoint's record starts; its redo pointer is Options.At
	// History is that of a timeline that contains the checkpoint. It may be omitted unless the checkpoint is the first
	// record of its timeline, as after a restore in place: the state at Options.At is then still that of the parent.
	History wal.History
	// Overflowed reports that a transaction with many subtransactions was open at the checkpoint. The server accepts
	// connections only after that has ended.
	Overflowed bool
	// Settings configure the server's WAL source, such as primary_conninfo and restore_command.
	Settings [][2]string
	// Backup omits standby.signal, as a base backup does.
	Backup bool
}

// standby adds pg_control, backup_label and standby.signal. With the label of a primary's backup the server would wait
// for the record that ends the backup, which there is none (read_backup_label, InitWalRecovery).
func (b *builder) standby() error {
	c := b.c.Control
	redo, tli := b.o.At, c.Copy.Timeline
	if redo == 0 || b.o.Standby.CheckPoint < redo || c.WALSegmentSize == 0 {
		return fmt.Errorf("a checkpoint at %s cannot have its redo pointer at %s", b.o.Standby.CheckPoint, redo)
	}
	before, history := tli, b.o.Parents
	if h := b.o.Standby.History; h.Timeline != 0 {
		// The server checks the timeline of the byte before its minimum recovery point, even if that is in a page header.
		before, tli = h.TimelineAt(redo-1), h.TimelineAt(redo)
		history = h.File(tli)
	}
	c.Copy.Timeline = tli
	c.State = pg.DBInArchiveRecovery
	c.Time = b.o.Now.Unix()
	c.CheckPoint, c.Copy.Redo = b.o.Standby.CheckPoint, redo
	c.UnloggedLSN = firstUnloggedLSN
	c.MinRecoveryPoint, c.MinRecoveryTimeline = redo, before
	c.BackupStart, c.BackupEnd, c.BackupEndRequired = 0, 0, false
	content, err := c.Encode()
	if err != nil {
		return err
	}
	b.tree.CheckPoint, b.tree.Timeline = c.CheckPoint, tli
	size := wal.SegmentSize(c.WALSegmentSize)
	segment := wal.Segment{Timeline: tli, Number: size.Number(redo)}
	var label strings.Builder
	fmt.Fprintf(&label, "START WAL LOCATION: %s (file %s)\n", redo, segment.Name(size))
	fmt.Fprintf(&label, "CHECKPOINT LOCATION: %s\nBACKUP METHOD: streamed\nBACKUP FROM: standby\n", c.CheckPoint)
	fmt.Fprintf(&label, "START TIME: %s\nLABEL: everpage\nSTART TIMELINE: %d\n", b.o.Now.UTC().Format("2006-01-02 15:04:05 MST"), tli)
	files := map[string][]byte{ControlPath: content, "backup_label": []byte(label.String())}
	if !b.o.Standby.Backup {
		files["standby.signal"] = nil
	}
	for path, content := range files {
		if err := b.static(path, content); err != nil {
			return err
		}
	}
	if tli == 1 {
		return nil
	}
	return b.history(tli, history)
}
