package mountserver

import (
	"context"
	"regexp"
	"time"

	"everpage/wal/process"
	"everpage/wal/retry"
)

// This file keeps a subscription from confirming rows to its publisher that the nodes do not have.
//
// A worker commits asynchronously. One that starts after it takes the origin's position from shared memory, and reports that
// as flushed (replorigin_session_get_progress, send_feedback). The publisher then never sends those rows again.

// walWriterTurn is more than three times the default wal_writer_delay, within which an asynchronous commit is flushed.
const walWriterTurn = 700 * time.Millisecond

var (
	subscriptionWorker = regexp.MustCompile(`^postgres: (.*: )?logical replication [a-z ]*worker for subscription`)
	// There is one of these for each table, so they wait only for a flush that has begun.
	tableWorker = regexp.MustCompile(` sync \d`)
)

// Admit implements fusefs.WALDisk.
func (w *walDisk) Admit(ctx context.Context, pid uint32) error {
	title := process.Title(int(pid))
	if !subscriptionWorker.MatchString(title) {
		return nil
	}
	if !tableWorker.MatchString(title) {
		if err := retry.Sleep(ctx, walWriterTurn); err != nil {
			return err
		}
	}
	return w.sender().Await(ctx, w.wal.End())
}
