package stream

import (
	"context"

	"everpage/wal"
	"everpage/wal/pg"
)

// Sink stores the WAL that a Receiver receives. Resume is never called while another call is in progress. Append and
// ReadWAL are called by one goroutine, Flush by that or by another at the same time, Applied by any.
type Sink interface {
	// Resume is called before each connection, and returns the stored range, which must be durable. On the first call,
	// and after Append or Flush fails, it must therefore fsync or discard any uncertain part. An error, such as a disk
	// that is still full, postpones the connection.
	Resume(ctx context.Context) (Position, error)
	// ReadWAL fills p with the WAL held at an LSN between First and Next.
	ReadWAL(p []byte, at pg.LSN) error
	// Append takes WAL. The first call begins at Next, each one where the last ended. p is valid until it returns. It
	// may block for as long as the sink cannot take more, within the Receiver's stall timeout.
	Append(at pg.LSN, p []byte) error
	// Flush makes what was appended before the call durable and returns the LSN up to which it may be acknowledged. A
	// sink that acknowledges only whole records excludes an incomplete last record.
	Flush() (pg.LSN, error)
	// Applied returns the LSN up to which pages can be read.
	Applied() pg.LSN
}

// Position is the durable WAL in a sink: the range from First to Next on one timeline.
type Position struct {
	Timeline pg.TimelineID
	First    pg.LSN      // at the start of a segment, so that segment files are whole
	Next     pg.LSN      // the next byte to receive; equal to First if nothing is held yet
	History  wal.History // of Timeline: its ancestors and where they were left
}
