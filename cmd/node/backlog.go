package node

import (
	"context"
	"fmt"
	"math"
	"time"

	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/objectstore"
	"everpage/wal"
	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file watches the work that a source has yet to do. A node never throttles streaming, because that would delay
// synchronous commits and fill the primary's disk instead. It reports a stage that falls behind, and requests an upload
// when it cannot wait for the next regular one.

const (
	backlogEvery = 5 * time.Second
	// A stage may lag by a quarter of the free disk space in WAL, within these bounds.
	minBacklog, maxBacklog = 256 << 20, 2 << 30
)

// backlog is a measurement of the pending work of a source on this node.
type backlog struct {
	ingest, archive, upload uint64        // bytes of WAL that each stage has yet to process
	uploadWait              time.Duration // for which the backup has lagged without advancing
	trimming                time.Duration // that a pass takes
	archiveGap              bool          // a recovery would stop at a gap in the archive
	retired                 bool          // the node is giving up the source, which requires a backup of its WAL
	free                    uint64        // bytes on the disk
}

// measureBacklog ignores uploads until the first backup is complete. objects is nil without an object store.
func (s *source) measureBacklog(objects *objectstore.Objects) backlog {
	b := backlog{free: math.MaxUint64, retired: fsm.Retired(s.cluster.State(), s.cluster.ID())}
	b.ingest = s.follower.IngestLag()
	if free, err := disk.Free(s.dir); err == nil {
		b.free = free
	}
	if objects == nil || objects.ReadOnly() {
		return b
	}
	archive, _ := s.follower.Archiver.Status()
	if archive.End != 0 {
		b.archive = archive.Lag()
	}
	if lag, at := objects.Lag(); at != 0 {
		b.upload, b.uploadWait = lag, s.registry.UploadWait()
		b.archiveGap = len(archive.Gaps) > 0 && archive.Begin > at
	}
	b.trimming = s.trimmer.PassDuration()
	return b
}

// report records for each stage whether it is falling behind.
func (b backlog) report(board *duty.Board, c *Config) {
	stage := func(name string, behind bool, cause error, remedy string) {
		if !behind {
			cause = nil
		}
		board.Report(duty.Backlog, name, duty.WithRemedy(cause, remedy+", or reduce the write load"))
	}
	waiting := func(bytes uint64) error { return fmt.Errorf("it lags by %s of WAL", pg.PrettySize(int64(bytes))) }
	const hardware, bandwidth = "add CPU or use a faster disk", "add CPU or bandwidth to the object store"
	limit := min(max(b.free/4, minBacklog), maxBacklog)
	late := b.uploadWait - 2*time.Minute // the metadata may follow the pages a minute later
	overdue := late > 2*c.BackupEvery || late > 0 && b.upload > 2*c.backupBytes()
	stage("ingest", b.ingest > limit, waiting(b.ingest), hardware)
	stage("WAL archiving", b.archive > limit, waiting(b.archive), bandwidth)
	stage("page upload", b.upload > limit && overdue, waiting(b.upload), "check --backup-rate on all nodes, "+bandwidth)
	stage("trimming", b.trimming > max(c.LocalHistory, time.Minute),
		fmt.Errorf("one pass takes %s, longer than --local-history", b.trimming.Round(time.Second)), hardware)
}

// needsUpload reports whether the node cannot wait for the regular uploads of the source's hosts.
func (b backlog) needsUpload(s *cluster.State, c *Config) bool {
	switch {
	case b.upload <= wal.LongPageHeaderSize && !b.retired, b.upload == 0: // the readable LSN skips a page header
		return false
	case b.retired, b.archiveGap:
		return true
	case b.uploadWait < time.Minute:
		return false
	case s.Retention != 0 && b.uploadWait > s.Retention, s.RetentionBytes != 0 && b.upload > s.RetentionBytes:
		return true // the horizon cannot pass the backup
	}
	// This node retains WAL and versions until the others have uploaded too, and they may have more room.
	return len(s.Nodes) > 1 && (b.upload > min(c.backupBytes()*3/2, b.free/2) || b.uploadWait-time.Minute > c.BackupEvery*3/2)
}

// reportBacklog keeps the duty board current until ctx ends.
func (s *source) reportBacklog(ctx context.Context, objects *objectstore.Objects) error {
	for retry.Sleep(ctx, retry.UntilTick(backlogEvery)) == nil {
		s.measureBacklog(objects).report(s.duties, &s.node.cfg)
	}
	return ctx.Err()
}

// requestUploads has all hosts upload when this node needs that, at most once a minute. The leader is last, because its
// metadata cannot pass any shard. Each host reports its own failures.
func (s *source) requestUploads(ctx context.Context, objects *objectstore.Objects) error {
	upload := func(id string) {
		if id == s.cluster.ID() {
			_ = objects.Uploader.Now(ctx)
		} else if alive, _ := s.cluster.Alive(id); alive {
			_ = s.peers.Upload(ctx, s.cluster.PageAddress(id))
		}
	}
	for last := (time.Time{}); retry.Sleep(ctx, retry.UntilTick(backlogEvery)) == nil; {
		state, leader := s.cluster.State(), s.cluster.Leader()
		if leader == "" || time.Since(last) < s.duties.Scale(time.Minute) || !s.measureBacklog(objects).needsUpload(state, &s.node.cfg) {
			continue
		}
		s.log.Debug("requesting an early upload of pages")
		for _, n := range state.Nodes {
			if n.ID != leader {
				upload(n.ID)
			}
		}
		upload(leader)
		last = time.Now()
	}
	return ctx.Err()
}
