package follow

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"

	"everpage/chunk"
	"everpage/chunk/importer"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// pendingImport is a base backup whose pages are in the store, and which waits for the checkpoint record that it began with.
type pendingImport struct {
	im         *importer.Importer
	start, end pg.LSN
	checkpoint pg.LSN
	closed     atomic.Bool
}

func (p *pendingImport) close() {
	if p != nil && p.closed.CompareAndSwap(false, true) {
		p.im.Close()
		p.im = nil // p lives as long as the branch is followed
	}
}

// backupName is the application_name of a base backup's connections. It is not the node's: where synchronous_standby_names lists the node, a backup
// must not count as a standby.
const backupName = "everpage base backup"

// errTooLate says that a base backup is of no use: it can't become consistent.
var errTooLate = errors.New("the primary removed WAL required by the base backup before it was received")

// needsImport tells whether the branch has no complete import.
func needsImport(store *chunk.Store, branch uint32) bool {
	p, ok := store.Progress(branch)
	return !ok || importer.Unfinished(p.Note)
}

// runImport takes one base backup into the store. What an interrupted one left is dropped first.
func (f *Follower) runImport(ctx context.Context, st *target) (pending *pendingImport, err error) {
	f.set(stateImporting, "")
	f.use(0)
	for _, b := range f.store.Branches() { // of an import that was interrupted
		if b == st.Branch && needsImport(f.store, b) {
			if err := f.store.DropBranch(b); err != nil {
				return nil, err
			}
		}
	}
	if !st.Several {
		if err := os.RemoveAll(f.opt.Spool); err != nil {
			return nil, err
		}
	}
	if err := f.slots.ensure(ctx, *st); err != nil {
		return nil, err
	}
	conn, err := stream.ConnectOne(ctx, st.Conninfo, stream.Replication, backupName, st.identity())
	if err != nil {
		return nil, err
	}
	var im *importer.Importer
	defer func() {
		if err != nil && im != nil {
			im.Close()
		}
	}()
	result, err := stream.Backup(ctx, conn, stream.BackupOptions{
		Label:         "everpage " + f.opt.SlotOwner + " " + st.Node,
		SkipChecksums: true, // the importer checks, and goes on with the pages that are right
		Warn:          f.Warn,
		Progress: func(done, total int64) {
			f.mu.Lock()
			f.imported, f.importTotal = done, total
			f.mu.Unlock()
		},
		Begin: func(b stream.BackupStart) error {
			if err := f.adopt(ctx, st, b); err != nil {
				return err
			}
			var err error
			im, err = importer.New(f.store, importer.Options{
				Branch: st.Branch, Major: b.Server.Major, Start: b.Start, DataChecksums: b.Server.DataChecksums,
			})
			if err != nil {
				return err
			}
			f.log.Info("starting base backup", "start", b.Start, "timeline", b.Timeline, "bytes", b.Total)
			return im.Tablespaces(b.Tablespaces)
		},
	}, func(file stream.BackupFile) error { return im.File(file) })
	if err != nil && !stream.Passing(err) {
		return nil, failedBackup{err}
	}
	if err != nil {
		return nil, err
	}
	for _, d := range im.Damaged {
		f.Warn(d + ": the page has a wrong checksum on the primary; it cannot be read until WAL replaces it")
	}
	f.log.Info("base backup imported", "start", result.Start, "end", result.End, "files", result.Files, "bytes", result.Bytes)
	return &pendingImport{im: im, start: result.Start, end: result.End, checkpoint: result.Label.Checkpoint}, nil
}

// adopt records what the backup's server is, before anything of it is stored.
func (f *Follower) adopt(ctx context.Context, st *target, b stream.BackupStart) error {
	history := wal.History{Timeline: b.Timeline}
	if b.Timeline > 1 {
		c, err := stream.ConnectOne(ctx, st.Conninfo, stream.Replication, backupName, stream.ServerIdentity{SystemID: b.Server.SystemID, Timeline: b.Timeline})
		if err != nil {
			return err
		}
		defer c.Close()
		if history, err = stream.TimelineHistory(ctx, c, b.Timeline); err != nil {
			return err
		}
	}
	if st.SystemIdentifier != b.Server.SystemID {
		return fmt.Errorf("%w: its system identifier is %d, but %d was attached", stream.ErrSystem, b.Server.SystemID, st.SystemIdentifier)
	}
	if st.Major != b.Server.Major || st.WALSegmentSize != uint32(b.Server.SegmentSize) {
		return fmt.Errorf("%w: it is PostgreSQL %d with %d-byte WAL segments, but PostgreSQL %d with %d-byte segments was attached", stream.ErrMajor, b.Server.Major, b.Server.SegmentSize, st.Major, st.WALSegmentSize)
	}
	// Every import has a branch of its own, so that nobody takes the remains of one for another.
	// Behind a hole the old one is main until this one can be read.
	cmd := &command.SetBranch{Timeline: b.Timeline, Start: b.Start, Importer: f.cluster.ID(), Main: !st.Imported}
	if b.Timeline > 1 {
		cmd.History = history.Format()
	}
	number, err := cluster.ProposeFor[uint32](ctx, f.cluster, cmd)
	if err != nil {
		return err
	}
	st.Timeline, st.Branch, st.History, st.Start = b.Timeline, number, history, b.Start
	st.Newest, st.Imported, st.Parent, st.Fork = b.Timeline, false, 0, 0
	if st.Several {
		st.Place = number
	}
	f.use(number)
	return f.dropStale(ctx) // of an attempt that failed
}

// announceImport tells the cluster that the base backup is complete and consistent: from now on other nodes may have copies of it.
func (f *feed) announceImport(ctx context.Context) error {
	if err := f.store.Flush(); err != nil {
		return err
	}
	f.restarts.Store(0)
	cmd := &command.SetBranch{Number: f.st.Branch, Timeline: f.st.Timeline, Start: f.st.Start, Importer: f.cluster.ID(), Imported: true, Main: true}
	if f.st.Timeline > 1 {
		cmd.History = f.st.History.Format()
	}
	if _, err := f.cluster.Propose(ctx, cmd); err != nil {
		return err
	}
	if err := f.Refresh(f.cluster.State()); err != nil {
		return err
	}
	f.Config.want()
	return nil
}

// awaitImport waits while another node takes the base backup.
func (f *Follower) awaitImport(ctx context.Context, st target) error {
	who := "another node"
	if n := f.cluster.State().Node(st.Importer); n != nil {
		who = "node " + n.Name
	}
	f.set(stateWaiting, who+" is taking the base backup")
	<-ctx.Done() // the state changes when it has
	return context.Cause(ctx)
}

// dropStale removes branches that the cluster no longer has: a number is never given again.
func (f *Follower) dropStale(ctx context.Context) error {
	stale := func(s *cluster.State) []uint32 {
		return slices.DeleteFunc(f.store.Branches(), func(b uint32) bool {
			return slices.ContainsFunc(s.Branches, func(x fsm.Branch) bool { return x.Number == b })
		})
	}
	f.dropping.Lock()
	defer f.dropping.Unlock()
	if len(stale(f.cluster.State())) == 0 {
		return dropSpools(f.opt.Spool, f.cluster.State())
	}
	if err := f.cluster.ReadBarrier(ctx); err != nil { // what this node knew last may be old
		return err
	}
	s := f.cluster.State()
	for _, b := range slices.Backward(stale(s)) { // a branch after those that forked off it
		f.log.Info("removed history that was deleted from the cluster", "branch", b)
		if err := f.store.DropBranch(b); err != nil {
			return err
		}
	}
	if len(s.Branches) == 0 {
		f.mu.Lock()
		f.imported, f.importTotal, f.warnings = 0, 0, nil
		f.mu.Unlock()
	}
	return dropSpools(f.opt.Spool, s)
}

// finishImport waits for the checkpoint record that the backup began with: the control state starts from it.
func (f *feed) finishImport(ctx context.Context, p *pendingImport) error {
	defer p.close()
	r, err := f.reader()
	if err != nil {
		return err
	}
	r.Seek(p.checkpoint)
	for {
		rec, err := r.Next()
		if errors.Is(err, wal.ErrMore) {
			if err := f.spool.WaitDurable(ctx, max(r.Received(), p.checkpoint)); err != nil {
				return err
			}
			continue
		}
		if err != nil {
			return err
		}
		body, err := importer.CheckPointOf(rec)
		if err != nil {
			return err
		}
		if err := p.im.Finish(p.checkpoint, body, p.end); err != nil {
			return err
		}
		return f.store.Flush() // a crash from here on needs no other base backup
	}
}
