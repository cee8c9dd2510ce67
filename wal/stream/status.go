package stream

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"

	"everpage/wal/pg"
	"everpage/wal/retry"
)

// flusher makes what was appended durable and acknowledges it, until the session stops or the sink fails.
func (s *session) flusher() {
	for {
		select {
		case <-s.stop:
			return
		case <-s.dirty:
		}
		if err := s.acknowledge(); err != nil {
			s.w.abort(err)
			return
		}
	}
}

// acknowledge flushes what was appended, and tells the server.
func (s *session) acknowledge() error {
	// synchronous_commit = remote_write waits for the write alone. A failed send fails the receive too.
	_ = s.sendStatus(false, false)
	if err := s.flush(); err != nil {
		return err
	}
	_ = s.sendStatus(false, false)
	return nil
}

// flush makes what was appended durable.
func (s *session) flush() error {
	s.flushMu.Lock()
	defer s.flushMu.Unlock()
	s.flushing.Store(time.Now().UnixNano())
	lsn, err := s.r.sink.Flush()
	s.received.Store(time.Now().UnixNano()) // the sink's time is not the server's silence
	s.flushing.Store(0)
	if err != nil {
		return &SinkError{"flush", err}
	}
	s.flushed.Store(uint64(max(lsn, pg.LSN(s.flushed.Load()))))
	return nil
}

// keepTime sends the updates that are due by time, pings a silent server, and breaks the connection to a dead one or because of a stalled sink: a server
// that waits for us must not wait for long (its fast shutdown does).
func (s *session) keepTime() {
	o := s.r.o
	tick := retry.NewTicker(max(min(o.StatusInterval, o.ReceiveTimeout, o.StallTimeout)/8, time.Millisecond))
	defer tick.Stop()
	pinged := int64(0) // the last message's time when we pinged
	for {
		select {
		case <-s.stop:
			return
		case <-s.r.kick:
			_ = s.sendStatus(false, false) // a failed send fails the receive too
			continue
		case <-tick.C:
		}
		now := time.Now()
		since := func(nanos int64) time.Duration { return now.Sub(time.Unix(0, nanos)) }
		for _, start := range []int64{s.appending.Load(), s.flushing.Load()} {
			if start != 0 && since(start) > o.StallTimeout {
				s.w.abort(&SinkError{"append or flush", fmt.Errorf("%w: %v", ErrStalled, since(start).Round(time.Millisecond))})
				return
			}
		}
		inSink := s.appending.Load() != 0 || s.flushing.Load() != 0
		received := s.received.Load()
		if !inSink && since(received) > o.ReceiveTimeout {
			s.w.abort(fmt.Errorf("%s: %w: no message for %v", s.w.where, ErrSilent, since(received).Round(time.Millisecond)))
			return
		}
		ping := pinged != received && since(received) > o.ReceiveTimeout/2
		if ping {
			pinged = received
		}
		s.send.Lock()
		due := now.Sub(s.sentAt) >= o.StatusInterval
		s.send.Unlock()
		// The server's pings may lie unread while the sink is busy, and wal_sender_timeout may be less than StatusInterval.
		if ping || due || inSink {
			_ = s.sendStatus(true, ping)
		}
	}
}

// sendStatus sends a standby status update if a position advanced since the last, or always where force is set. Write is what the sink took,
// flush what it made durable, apply what of that can be read: never zero, which servers take for unknown, and nothing before the last page was
// compared.
func (s *session) sendStatus(force, replyRequested bool) error {
	if !s.verified.Load() {
		return nil
	}
	s.send.Lock()
	defer s.send.Unlock()
	// Flush is read first: it never passes write.
	flush := pg.LSN(s.flushed.Load())
	write := pg.LSN(s.written.Load())
	if s.from.switched {
		// What we have beyond the switch point is of the old timeline. The server uses these LSNs again, and must not take its new commits for ours.
		flush, write = min(flush, s.from.at), min(write, s.from.at)
	}
	apply := min(max(s.r.sink.Applied(), s.pos.First), flush)
	now := [3]pg.LSN{write, flush, apply}
	if s.r.o.Passive {
		now = [3]pg.LSN{write, 0, 0} // a server that shuts down waits for the write position instead
	}
	if !force && now == s.sent {
		return nil
	}
	if err := s.w.send(statusUpdate(now, time.Now(), replyRequested)); err != nil {
		return err
	}
	s.sent, s.sentAt = now, time.Now()
	return nil
}

// statusUpdate encodes a Standby status update in a CopyData message. The positions go as they are.
func statusUpdate(positions [3]pg.LSN, now time.Time, replyRequested bool) []byte {
	b := make([]byte, 0, 5+statusSize)
	b = append(b, 'd')
	b = binary.BigEndian.AppendUint32(b, 4+statusSize)
	b = append(b, pglogrepl.StandbyStatusUpdateByteID)
	for _, p := range positions {
		b = binary.BigEndian.AppendUint64(b, uint64(p))
	}
	b = binary.BigEndian.AppendUint64(b, uint64(pg.TimestampOf(now)))
	if replyRequested {
		return append(b, 1)
	}
	return append(b, 0)
}
