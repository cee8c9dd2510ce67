package datadir

import (
	"bytes"
	"context"
	"fmt"
	"hash/crc32"
	"strconv"
	"strings"

	"everpage/cluster/mountmode"
	"everpage/wal"
	"everpage/wal/pg"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

const firstUnloggedLSN = 1000 // FirstNormalUnloggedLSN

// control adds pg_control, the WAL up to the shutdown checkpoint that it points at, and the new timeline's history. Every
// page's LSN is below the server's new WAL. That begins where the last record before the LSN ends or, if the earlier WAL is not
// known, in the first segment that starts beyond the LSN.
func (b *builder) control(context.Context) error {
	if b.o.Standby != nil {
		return b.standby()
	}
	c := b.c.Control
	size := uint64(c.WALSegmentSize)
	if size == 0 || b.o.At == 0 {
		return fmt.Errorf("cannot create a checkpoint at %s with WAL segments of %d bytes", b.o.At, size)
	}
	parent := c.Copy.Timeline
	if b.o.Continue && (b.o.Timeline != parent || b.o.WAL != nil) {
		return fmt.Errorf("cannot continue timeline %d at %s, which is on timeline %d", b.o.Timeline, b.o.At, parent)
	}
	if !b.o.Continue && b.o.Timeline <= parent {
		return fmt.Errorf("new timeline %d must be greater than timeline %d, which contains %s", b.o.Timeline, parent, b.o.At)
	}
	if uint64(b.o.At)/size+1 > ^uint64(0)/size-1 {
		return fmt.Errorf("no WAL segment can follow %s", b.o.At)
	}
	at, tail := b.o.At, wal.Tail{End: NextSegment(b.o.At, c.WALSegmentSize)}
	if b.o.WAL != nil {
		if err := checkTail(b.o.WAL, b.o.At, size); err != nil {
			return err
		}
		at, tail = b.o.WAL.End, *b.o.WAL
	}
	history, err := extendHistory(b.o.Parents, parent, at, b.o.Reason)
	if err != nil {
		return err
	}
	if b.o.Continue {
		history = b.o.Parents
	}
	b.ownHistory = history

	c.State = pg.DBShutdowned
	c.Time = b.o.Now.Unix()
	c.Copy.Timeline, c.Copy.PrevTimeline = b.o.Timeline, parent
	if b.o.Mode != mountmode.Disposable { // such a server may keep it off, and logs that only with its next checkpoint
		c.Copy.FullPageWrites = true
	}
	c.Copy.Time = c.Time
	c.Copy.OldestActiveXID = 0
	// The base backup's value may be outdated. A server that finds it off logs the change, which an inherited slot cannot decode.
	c.Copy.LogicalDecoding = c.Major >= 19 && b.o.Inheritance != nil && b.o.Inheritance.LogicalSlots
	if c.Major >= 17 {
		c.Copy.WALLevel = c.WALLevel
	}
	c.UnloggedLSN = firstUnloggedLSN
	if b.o.Inheritance != nil {
		c.UnloggedLSN = max(c.UnloggedLSN, b.o.Inheritance.UnloggedLSN)
	}
	c.MinRecoveryPoint, c.MinRecoveryTimeline = 0, 0
	c.BackupStart, c.BackupEnd, c.BackupEndRequired = 0, 0, false
	if c.Copy.NextXID.XID() < pg.FirstNormalXID {
		return fmt.Errorf("invalid next transaction ID %d at %s: a server cannot start with it", c.Copy.NextXID, b.o.At)
	}
	from, data := switchTo(&c, tail, b.o.WAL != nil && len(b.c.TwoPhase) > 0)
	content, err := c.Encode()
	if err != nil {
		return err
	}
	b.tree.CheckPoint, b.tree.WALEnd = c.CheckPoint, from+pg.LSN(len(data))
	if err := b.static(ControlPath, content); err != nil {
		return err
	}
	for number := uint64(from) / size; len(data) > 0; number++ {
		name := wal.Segment{Timeline: b.o.Timeline, Number: number}.Name(wal.SegmentSize(c.WALSegmentSize))
		n := min(uint64(len(data)), size)
		if err := b.file("pg_wal/"+name, fileMode, int64(size), padded(data[:n])); err != nil {
			return err
		}
		if b.o.InPlace && n == size { // the checkpoint has completed it, so the server will not tell its archiver
			if err := b.static("pg_wal/archive_status/"+name+".ready", nil); err != nil {
				return err
			}
		}
		data = data[n:]
	}
	if b.o.InPlace {
		if err := b.inPlaceHistories(history); err != nil {
			return err
		}
	}
	return b.history(b.o.Timeline, history)
}

// NextSegment returns the start of the first segment beyond an LSN.
func NextSegment(at pg.LSN, size uint32) pg.LSN {
	return pg.LSN((uint64(at)/uint64(size) + 1) * uint64(size))
}

// extendHistory adds to the history of timeline parent that it was left at an LSN (writeTimeLineHistory).
func extendHistory(parents []byte, parent pg.TimelineID, at pg.LSN, reason string) ([]byte, error) {
	last := uint64(0)
	for line := range strings.Lines(string(parents)) {
		fields := strings.Fields(line)
		if len(fields) == 0 || fields[0][0] == '#' {
			continue
		}
		tli, err := strconv.ParseUint(fields[0], 10, 32)
		if err != nil || tli <= last || tli >= uint64(parent) {
			return nil, fmt.Errorf("history of timeline %d: invalid line %q", parent, strings.TrimSpace(line))
		}
		last = tli
	}
	if parent > 1 && last == 0 {
		return nil, fmt.Errorf("history of timeline %d is empty: Everpage could not attach to a server that was started without it", parent)
	}
	h := append([]byte(nil), parents...)
	if len(h) > 0 && !bytes.HasSuffix(h, []byte("\n")) {
		h = append(h, '\n')
	}
	reason = strings.Join(strings.Fields(reason), " ")
	return fmt.Appendf(h, "%d\t%s\t%s\n", parent, at, reason), nil
}
