package stream

import (
	"context"
	"time"

	"everpage/wal/pg"
)

// This file decides when received WAL goes to the sink. The messages of one read from the network are appended together.
// A batch is such a read that a Pacer has prolonged, so that many commits share one write and one fsync.

// Pacer lets a Receiver take WAL in batches. Nothing of a batch is written or acknowledged before it ends.
type Pacer interface {
	// Allow is called whenever the receiver has flushed new WAL and caught up. It reports whether the next WAL is to be
	// taken at once. Otherwise a batch begins. It must not block.
	Allow() bool
	// Wait returns when the batch is to end, or when ctx does because the batch is full or the connection has ended.
	Wait(ctx context.Context)
}

// deliver is called when all messages that were read have been handled. There are two cases:
//
//   - More WAL is on its way. The flusher syncs, so that receiving goes on meanwhile.
//   - The receiver has caught up. It syncs by itself, which spares a waiting commit the switch to another goroutine.
//     Then a batch may begin.
func (s *session) deliver() {
	if len(s.pending) == 0 {
		return
	}
	if err := s.appendPending(); err != nil {
		s.w.abort(err)
		return
	}
	if s.socket.full || uint64(s.next) < s.serverEnd.Load() {
		select {
		case s.dirty <- struct{}{}:
		default:
		}
		return
	}
	if err := s.acknowledge(); err != nil {
		s.w.abort(err)
		return
	}
	if pacer := s.r.o.Pacer; pacer != nil && !pacer.Allow() {
		s.socket.gather(pacer.Wait)
	}
}

// appendPending passes the pending WAL to the sink. If that fails, the session must end.
func (s *session) appendPending() error {
	p := s.pending
	if len(p) == 0 {
		return nil
	}
	s.pending = p[:0]
	s.appending.Store(time.Now().UnixNano())
	defer s.appending.Store(0)
	if err := s.r.sink.Append(s.next-pg.LSN(len(p)), p); err != nil {
		return &SinkError{"append", err}
	}
	s.received.Store(time.Now().UnixNano()) // the sink's time is not the server's silence
	s.written.Store(uint64(s.next))
	return nil
}
