package simpg

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/wal"
	"everpage/wal/pg"
)

// This file has the events that write WAL.

// Errors of Commit.
var (
	ErrStopped   = errors.New("the primary is stopped or paused")
	ErrExhausted = errors.New("the primary has played all recorded transactions")
)

// The kinds of records that a server writes by itself (pg_control.h, standbydefs.h).
const (
	xlogCheckpointShutdown = 0x00
	xlogCheckpointOnline   = 0x10
	xlogSwitch             = 0x40
	xlogBackupEnd          = 0x50
	xlogEndOfRecovery      = 0x90
	standbyRunningXacts    = 0x10
)

// Commit plays the next step. It does not wait for standbys; see Commit.Acknowledged.
func (s *Server) Commit() (*Commit, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.writesWAL() {
		return nil, ErrStopped
	}
	return s.playStep()
}

func (s *Server) playStep() (*Commit, error) {
	if s.last.Number == s.recording.Transactions() {
		return nil, ErrExhausted
	}
	c := s.beginCommit()
	for _, raw := range s.recording.Steps[c.Number].Records {
		if err := s.play(c, bytes.Clone(raw)); err != nil {
			return nil, fmt.Errorf("step %d: %w", c.Number, err)
		}
		s.ends = append(s.ends, s.wal.end)
	}
	c.LSN = s.wal.end
	c.ends = s.ends
	c.wal = s.wal.read(max(c.before.end, segmentSize.Floor(c.LSN-1)), c.LSN)
	s.last = c
	s.waiting = append(s.waiting, c)
	s.acknowledge()
	s.wakeSenders()
	return c, nil
}

// beginCommit returns the commit of the next step, without its LSNs.
func (s *Server) beginCommit() *Commit {
	number := len(s.origins)
	s.origins = append(s.origins, fmt.Sprintf("%016X%08X", s.wal.systemID, s.wal.history.Timeline))
	return &Commit{
		Number:    number,
		Timeline:  s.wal.history.Timeline,
		XID:       s.recording.Steps[number].XID,
		Time:      pg.TimestampOf(time.Now()).Time(),
		Parent:    s.last,
		recording: s.recording,
		before:    s.wal.position,
		origins:   s.origins,
	}
}

// play adapts a recorded record to a commit, and appends it.
func (s *Server) play(c *Commit, raw []byte) error {
	var rec wal.Record
	if err := wal.Decode(&rec, major, raw); err != nil {
		return err
	}
	if rec.Rmgr == wal.RmXLOG && rec.Op() == xlogCheckpointOnline {
		s.writeCheckpoint()
		return nil
	}
	if isCommit(&rec) {
		binary.LittleEndian.PutUint64(rec.Main, uint64(pg.TimestampOf(c.Time))) // Main is a part of raw
	}
	if err := c.fillMarkers(raw); err != nil {
		return err
	}
	s.wal.addRaw(raw)
	return nil
}

// writeCheckpoint writes an online checkpoint, during which no transaction runs.
func (s *Server) writeCheckpoint() {
	nextXID := s.last.XID + 1
	checkpoint := &s.control.Copy
	checkpoint.Redo = s.wal.next()
	checkpoint.Timeline = s.wal.history.Timeline
	checkpoint.PrevTimeline = s.wal.history.Timeline
	checkpoint.NextXID = pg.FullTransactionID(nextXID)
	checkpoint.OldestActiveXID = nextXID
	checkpoint.Time = time.Now().Unix()

	running := make([]byte, 12) // xl_running_xacts: no transactions, no subtransactions, no overflow
	running = binary.LittleEndian.AppendUint32(running, nextXID)
	running = binary.LittleEndian.AppendUint32(running, nextXID) // the oldest running
	running = binary.LittleEndian.AppendUint32(running, s.last.XID)
	s.wal.add(wal.RmStandby, standbyRunningXacts, running)

	s.control.CheckPoint = s.wal.next()
	s.control.Time = checkpoint.Time
	s.wal.add(wal.RmXLOG, xlogCheckpointOnline, checkpoint.Encode(major))
}

// Checkpoint writes a checkpoint, and removes the segments before it that no slot or mount holds. Nothing else removes WAL.
// It does nothing while the server is stopped.
func (s *Server) Checkpoint() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.writesWAL() {
		return
	}
	s.writeCheckpoint()
	needed := s.control.Copy.Redo
	for _, slot := range s.slots {
		if slot.restart != 0 {
			needed = min(needed, slot.restart)
		}
	}
	if s.mount != nil {
		needed = min(needed, max(s.mount.archived, 1)-1)
	}
	s.oldest = max(s.oldest, segmentSize.Floor(needed))
	s.wakeSenders()
}

// SwitchWAL ends the current segment, like pg_switch_wal. It does nothing while the server is stopped.
func (s *Server) SwitchWAL() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.writesWAL() || segmentSize.Offset(s.wal.end) == 0 {
		return
	}
	s.wal.add(wal.RmXLOG, xlogSwitch, nil)
	s.wal.end = segmentEnd(s.wal.end - 1)
	s.wakeSenders()
}

// Failover replaces the server with a promoted standby at the same address. That has no slots, and lacks the last commits:
// at most lost of them, and none of an earlier timeline. A stopped server stays stopped.
func (s *Server) Failover(lost int) error { return s.FailoverTo(s.Timeline()+1, lost) }

// FailoverTo is Failover for a standby that knows which timelines other servers have taken.
func (s *Server) FailoverTo(timeline pg.TimelineID, lost int) error {
	if lost < 0 {
		return fmt.Errorf("cannot lose %d commits", lost)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.endSessions()
	clear(s.slots)
	s.noteStart()
	s.backupEnd, s.backedUp = 0, nil

	old := s.wal.history.Timeline
	s.left[old] = s.snapshot()
	for ; lost > 0 && s.last.Timeline == old && s.last.Parent != nil; lost-- {
		s.wal.position = s.last.before
		s.last = s.last.Parent
	}
	s.beginTimeline(timeline, "no recovery target specified")
	return nil
}

// beginTimeline ends a recovery at the current position.
func (s *Server) beginTimeline(timeline pg.TimelineID, reason string) {
	history := &s.wal.history
	old := history.Timeline
	s.origins = slices.Clone(s.last.origins) // the lost commits keep the old arrays
	s.ends = slices.Clone(s.last.ends)
	s.oldest = min(s.oldest, segmentSize.Floor(s.wal.end))
	history.Parents = append(history.Parents, wal.HistoryEntry{Timeline: old, Switch: s.wal.end, Reason: reason})
	history.Timeline = timeline

	main := binary.LittleEndian.AppendUint64(nil, uint64(pg.TimestampOf(time.Now())))
	main = binary.LittleEndian.AppendUint32(main, history.Timeline)
	main = binary.LittleEndian.AppendUint32(main, old)
	s.wal.add(wal.RmXLOG, xlogEndOfRecovery, main)
	s.writeCheckpoint()
}
