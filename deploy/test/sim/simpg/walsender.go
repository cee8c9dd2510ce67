package simpg

import (
	"encoding/binary"
	"fmt"
	"net"
	"os"
	"regexp"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"everpage/wal"
	"everpage/wal/pg"
)

// This file streams WAL, as PostgreSQL's walsender does.

var startReplicationCommand = regexp.MustCompile(`^START_REPLICATION (?:SLOT (\w+) )?PHYSICAL ([0-9A-F]+/[0-9A-F]+) TIMELINE (\d+)$`)

const (
	senderTimeout = time.Minute // wal_sender_timeout
	maxSendSize   = 16 * pg.BlockSize
)

// sender is the state of one START_REPLICATION.
type sender struct {
	*session
	timeline     pg.TimelineID
	switchPoint  pg.LSN // where that timeline ended; 0 for the current one
	nextTimeline pg.TimelineID
	sent         pg.LSN
	reported     pg.LSN // Options.Flushed is not called for commits up to here

	silence    *time.Timer // fires after each half of senderTimeout without a message
	pinged     bool
	serverDone bool // CopyDone was sent
	clientDone bool // CopyDone was received
}

func (s *Server) wakeSenders() {
	for _, c := range s.sessions {
		c.wake()
	}
	if s.mount != nil {
		signal(s.mount.written)
	}
}

func (c *session) wake() { signal(c.moreWAL) }

// signal makes a channel with a buffer of one ready.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// isStandby reports whether the session can acknowledge commits. It needs the server's lock.
func (c *session) isStandby() bool { return c.caughtUp && c.flushed != 0 }

// stopStreaming releases the slot. It needs the server's lock.
func (c *session) stopStreaming() {
	if c.slot != nil {
		c.slot.user = nil
		c.slot = nil
	}
	c.caughtUp = false
}

func (c *session) startReplication(slot, start, timeline string) error {
	from, err := pg.ParseLSN(start)
	if err != nil {
		return err
	}
	w := &sender{session: c, sent: from, reported: from}
	if _, err := fmt.Sscan(timeline, &w.timeline); err != nil {
		return err
	}
	defer c.update(c.stopStreaming)
	if err := c.locked(func() error { return w.prepare(slot) }); err != nil {
		return err
	}
	if !w.atSwitchPoint() {
		if err := w.stream(); err != nil {
			return err
		}
	}
	var next result
	if w.switchPoint != 0 {
		next = oneRow(fmt.Sprint(w.nextTimeline), w.switchPoint.String())
	}
	c.queueResult(next)
	c.queueResult(result{}) // the command itself completes separately
	return nil
}

// prepare acquires the slot, if any, and checks the starting point. It needs the server's lock.
func (w *sender) prepare(slotName string) error {
	if slotName != "" {
		slot, err := w.server.idleSlot(slotName)
		if err != nil {
			return err
		}
		slot.user = w.session
		w.slot = slot
	}
	history := w.server.wal.history
	if !history.Member(w.timeline) {
		return sqlError(codeInternal, "requested timeline %d is not in this server's history", w.timeline)
	}
	if at, next, ok := history.SwitchFrom(w.timeline); ok {
		w.switchPoint, w.nextTimeline = at, next
		if w.sent > at {
			return w.badStart(fmt.Sprintf("on timeline %d is not in this server's history", w.timeline))
		}
	}
	return nil
}

func (w *sender) badStart(reason string) error {
	err := sqlError(codeInternal, "requested starting point %s %s", w.sent, reason)
	err.Routine = "StartReplication"
	return err
}

func (w *sender) atSwitchPoint() bool { return w.switchPoint != 0 && w.sent == w.switchPoint }

// stream runs the copy until both sides have ended it.
func (w *sender) stream() error {
	w.silence = time.NewTimer(senderTimeout / 2)
	defer w.silence.Stop()
	defer w.conn.SetWriteDeadline(time.Time{})
	if err := w.heard(); err != nil {
		return err
	}
	if err := w.send(&pgproto3.CopyBothResponse{}); err != nil {
		return err
	}
	w.wake()
	for !w.serverDone || !w.clientDone {
		var err error
		select {
		case <-w.moreWAL:
			err = w.sendWAL()
		case message := <-w.messages:
			err = w.handle(message)
		case <-w.silence.C:
			err = w.ping()
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// heard restarts the timeout, which also applies while a write is blocked.
func (w *sender) heard() error {
	w.pinged = false
	w.silence.Reset(senderTimeout / 2)
	return w.conn.SetWriteDeadline(time.Now().Add(senderTimeout))
}

// ping asks a silent client for a reply, and gives up the second time.
func (w *sender) ping() error {
	if w.pinged {
		return os.ErrDeadlineExceeded
	}
	w.pinged = true
	w.silence.Reset(senderTimeout / 2)
	return w.keepalive(1)
}

func (w *sender) keepalive(replyRequested byte) error {
	if w.serverDone {
		return nil
	}
	message := binary.BigEndian.AppendUint64([]byte{'k'}, uint64(w.sent))
	message = binary.BigEndian.AppendUint64(message, uint64(pg.TimestampOf(time.Now())))
	return w.send(&pgproto3.CopyData{Data: append(message, replyRequested)})
}

// sendWAL sends at most one message, so that replies are handled in between.
func (w *sender) sendWAL() error {
	if w.serverDone {
		return nil
	}
	if w.clientDone || w.atSwitchPoint() {
		w.serverDone = true
		return w.send(&pgproto3.CopyDone{})
	}
	if err := w.locked(w.queueWAL); err != nil {
		return err
	}
	return w.backend.Flush()
}

// queueWAL adds the next part of the WAL to the output buffer, if there is one. It needs the server's lock.
func (w *sender) queueWAL() error {
	s := w.server
	end := s.wal.end
	if w.switchPoint != 0 {
		end = w.switchPoint
	}
	switch {
	case w.sent > end:
		return w.badStart("is ahead of the WAL flush position of this server " + end.String())
	case w.sent == end:
		w.caughtUp = true
		s.acknowledge()
		return nil
	case w.sent < s.oldest:
		segment := wal.Segment{Timeline: w.timeline, Number: segmentSize.Number(w.sent)}
		return sqlError(codeUndefinedFile, "requested WAL segment %s has already been removed", segment.Name(segmentSize))
	}
	pageStart := w.sent - w.sent%pg.BlockSize
	to := min(end, pageStart+maxSendSize, segmentEnd(w.sent))
	message := binary.BigEndian.AppendUint64([]byte{'w'}, uint64(w.sent))
	message = binary.BigEndian.AppendUint64(message, uint64(end))
	message = binary.BigEndian.AppendUint64(message, uint64(pg.TimestampOf(time.Now())))
	w.backend.Send(&pgproto3.CopyData{Data: append(message, s.wal.read(w.sent, to)...)})
	w.sent = to
	w.wake()
	return nil
}

// handle processes a message of the client, which is nil if that has gone.
func (w *sender) handle(message pgproto3.FrontendMessage) error {
	const statusSize, flushOffset = 34, 9 // of a standby status update
	switch m := message.(type) {
	case nil:
		return net.ErrClosed
	case *pgproto3.CopyDone:
		w.clientDone = true
		w.wake()
		return w.heard()
	case *pgproto3.CopyData:
		if len(m.Data) == statusSize && m.Data[0] == 'r' {
			return w.status(pg.LSN(binary.BigEndian.Uint64(m.Data[flushOffset:])), m.Data[statusSize-1] != 0)
		}
	}
	return w.refuseMessage(message)
}

// status takes the client's word for what it has flushed, even if that moves its slot back.
func (w *sender) status(flushed pg.LSN, replyRequested bool) error {
	w.update(func() {
		w.flushed = flushed
		if w.slot != nil && flushed != 0 {
			w.slot.restart = flushed
		}
		if w.server.onReport != nil {
			w.server.onReport(flushed)
		}
		w.reportFlushed()
		w.server.acknowledge()
	})
	if err := w.heard(); err != nil {
		return err
	}
	if replyRequested {
		return w.keepalive(0)
	}
	return nil
}

// reportFlushed calls Options.Flushed for the newly flushed commits, oldest first. It needs the server's lock.
func (w *sender) reportFlushed() {
	upTo := min(w.flushed, w.sent)
	if w.server.onFlush == nil || upTo <= w.reported {
		return
	}
	var commits []*Commit
	for c := w.server.last; c != nil && c.LSN > w.reported; c = c.Parent {
		// A new history's stream starts with a segment. The commits before its base backup are not part of it.
		if c.LSN <= upTo && c.LSN > w.server.backupEnd {
			commits = append(commits, c)
		}
	}
	for _, c := range slices.Backward(commits) {
		w.server.onFlush(w.name, c)
	}
	w.reported = upTo
}
