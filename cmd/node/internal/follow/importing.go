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

// This file imports base backups. Each attempt gets a new lineage number, so the remains of one are never mistaken for
// another. An import is flushed before it is announced, and a stale lineage is dropped only after a read barrier.
//
// Run calls imports.run and dropStale sequentially and while no lineage is followed, so they need no lock.

// imports creates lineages in the page store, from a base backup or from a peer, and drops stale ones.
type imports struct {
	env
	control   *control
	status    *reporter
	slots     *Slots
	spools    *spools
	announced func()       // called when a base backup has become main
	restarts  atomic.Int32 // consecutive base backups that had to be discarded
}

// pendingImport is a base backup whose pages are stored, but whose starting checkpoint record has not been read yet.
type pendingImport struct {
	im         *importer.Importer
	start, end pg.LSN
	checkpoint pg.LSN
	closed     atomic.Bool
}

func (p *pendingImport) close() {
	if p != nil && p.closed.CompareAndSwap(false, true) {
		p.im.Close()
		p.im = nil // free its memory: p lives as long as the lineage is followed
	}
}

// backupName is the application_name of a base backup. It differs from the node's name, so that the backup never counts
// as a synchronous standby.
const backupName = "everpage base backup"

// errBackupWALRemoved means that a base backup can never become consistent.
var errBackupWALRemoved = errors.New("the primary removed WAL required by the base backup before it was received")

// needsImport reports whether a lineage lacks a complete import.
func needsImport(store *chunk.Store, branch uint32) bool {
	p, ok := store.Progress(branch)
	return !ok || importer.Unfinished(p.Note)
}

// run imports a base backup, and points st at its new lineage. It first drops the remains of an interrupted import.
func (m *imports) run(ctx context.Context, st *target) (pending *pendingImport, err error) {
	m.status.set(stateImporting, "")
	m.control.use(0)
	if slices.Contains(m.store.Branches(), st.Branch) && needsImport(m.store, st.Branch) {
		if err := m.store.DropBranch(st.Branch); err != nil {
			return nil, err
		}
	}
	if !st.Several {
		if err := os.RemoveAll(m.opt.Spool); err != nil {
			return nil, err
		}
	}
	if err := m.slots.ensure(ctx, *st); err != nil {
		return nil, err
	}
	conn, err := m.opt.Connector.ConnectOne(ctx, st.Conninfo, stream.Replication, backupName, st.identity())
	if err != nil {
		return nil, err
	}
	var im *importer.Importer
	var began stream.BackupStart
	defer func() {
		if err != nil && im != nil {
			im.Close()
		}
	}()
	copying, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	var stopStream func()
	result, err := m.takeBackup(copying, conn, st, stream.BackupOptions{
		Label:         "everpage " + m.opt.SlotOwner + " " + st.Node,
		SkipChecksums: true, // the importer verifies them, and continues after a corrupt page
		Kind:          st.Kind,
		Warn:          m.status.warn,
		Progress: func(done, total int64) {
			m.status.update(func(s *Status) { s.ImportDone, s.ImportTotal = done, total })
		},
		Begin: func(b stream.BackupStart) error {
			began = b
			if err := m.adopt(ctx, st, b); err != nil {
				return err
			}
			var err error
			im, err = importer.New(m.store, importer.Options{
				Branch: st.Branch, Major: b.Server.Major, Start: b.Start, DataChecksums: b.Server.DataChecksums,
			})
			if err != nil {
				return err
			}
			if st.Kind != pg.KindReplay { // a replay is paused during its backup
				stopStream, err = m.streamDuringBackup(ctx, *st, abort)
				if err != nil {
					return err
				}
			}
			m.log.Info("starting base backup", "start", b.Start, "timeline", b.Timeline, "bytes", b.Total)
			return im.Tablespaces(b.Tablespaces)
		},
	}, func(file stream.BackupFile) error { return im.File(file) })
	if stopStream != nil {
		stopStream()
	}
	if cause := context.Cause(copying); cause != nil {
		return nil, failedBackup{cause}
	}
	if began.Server.InRecovery {
		end, endErr := m.opt.Connector.StandbyBackupEnd(ctx, st.Conninfo, backupName, began)
		result.End, err = max(result.End, end), errors.Join(endErr, err) // a promotion makes any failure transient
	}
	if st.Kind == pg.KindReplay && errors.Is(err, stream.ErrBackupTimeline) { // it is paused, so waiting is futile
		err = errors.New("the backup spans a failover; import another one")
	}
	if err != nil && !stream.Passing(err) {
		return nil, failedBackup{err}
	}
	if err != nil {
		return nil, err
	}
	if err := im.Tablespaces(result.InPlace); err != nil {
		return nil, err
	}
	// The primary may have invalidated the slots meanwhile. If this fails, the regular stream tries again.
	if err := m.slots.ensure(ctx, *st); err != nil {
		m.log.Warn("could not check the replication slots after the base backup", "error", err)
	}
	for _, d := range im.Damaged {
		m.status.warn(d + ": the page has a wrong checksum on the primary; it cannot be read until WAL replaces it")
	}
	m.log.Info("base backup imported", "start", result.Start, "end", result.End, "files", result.Files, "bytes", result.Bytes)
	return &pendingImport{im: im, start: result.Start, end: result.End, checkpoint: result.Label.Checkpoint}, nil
}

// takeBackup is stream.Backup with in-place tablespaces, where the server can send them.
func (m *imports) takeBackup(ctx context.Context, conn *stream.Conn, st *target, o stream.BackupOptions,
	fn func(stream.BackupFile) error,
) (stream.BackupResult, error) {
	o.InPlace = true
	result, err := stream.Backup(ctx, conn, o, fn)
	if !errors.Is(err, stream.ErrLongLocation) {
		return result, err
	}
	o.Warn("the location of a tablespace is longer than 99 bytes, so PostgreSQL 14 omits any in-place tablespace from the base backup")
	o.InPlace = false
	conn, err = m.opt.Connector.ConnectOne(ctx, st.Conninfo, stream.Replication, backupName, st.identity())
	if err != nil {
		return result, err
	}
	return stream.Backup(ctx, conn, o, fn)
}

// adopt verifies the backup's server and registers a lineage for it, before any page is stored.
func (m *imports) adopt(ctx context.Context, st *target, b stream.BackupStart) error {
	history := wal.History{Timeline: b.Timeline}
	if b.Timeline > 1 {
		id := stream.ServerIdentity{SystemID: b.Server.SystemID, Timeline: b.Timeline}
		c, err := m.opt.Connector.ConnectOne(ctx, st.Conninfo, stream.Replication, backupName, id)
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
	// An existing history remains main until the new one is readable.
	cmd := &command.SetBranch{Timeline: b.Timeline, Start: b.Start, Importer: m.cluster.ID(), Main: !st.Imported}
	if b.Timeline > 1 {
		cmd.History = history.Format()
	}
	number, err := cluster.ProposeFor[uint32](ctx, m.cluster, cmd)
	if err != nil {
		return err
	}
	st.Timeline, st.Branch, st.History, st.Start = b.Timeline, number, history, b.Start
	st.Newest, st.Imported, st.Parent, st.Fork = b.Timeline, false, 0, 0
	if st.Several {
		st.Place = number
	}
	m.control.use(number)
	return m.dropStale(ctx) // the lineages of failed attempts
}

// announce tells the cluster that the base backup is complete and consistent, which allows other nodes to copy it.
func (m *imports) announce(ctx context.Context, st target) error {
	if err := m.store.Flush(); err != nil {
		return err
	}
	m.restarts.Store(0)
	cmd := &command.SetBranch{Number: st.Branch, Timeline: st.Timeline, Start: st.Start, Importer: m.cluster.ID(), Imported: true, Main: true}
	if st.Timeline > 1 {
		cmd.History = st.History.Format()
	}
	if _, err := m.cluster.Propose(ctx, cmd); err != nil {
		return err
	}
	if err := m.control.refresh(m.cluster.State()); err != nil {
		return err
	}
	m.announced()
	return nil
}

// await blocks while another node takes the base backup.
func (m *imports) await(ctx context.Context, st target) error {
	who := "another node"
	if n := m.cluster.State().Node(st.Importer); n != nil {
		who = "node " + n.Name
	}
	m.status.set(stateWaiting, who+" is taking the base backup")
	<-ctx.Done() // its announcement ends the round
	return context.Cause(ctx)
}

// dropStale removes the lineages and spools that the cluster no longer has. Lineage numbers are never reused.
func (m *imports) dropStale(ctx context.Context) error {
	stale := func(s *cluster.State) []uint32 {
		return slices.DeleteFunc(m.store.Branches(), func(b uint32) bool {
			return slices.ContainsFunc(s.Branches, func(x fsm.Branch) bool { return x.Number == b })
		})
	}
	if len(stale(m.cluster.State())) == 0 {
		return dropSpools(m.opt.Spool, m.cluster.State())
	}
	if err := m.cluster.ReadBarrier(ctx); err != nil { // the local cluster state may be stale
		return err
	}
	s := m.cluster.State()
	for _, b := range slices.Backward(stale(s)) { // children first
		m.log.Info("removed history that was deleted from the cluster", "branch", b)
		if err := m.store.DropBranch(b); err != nil {
			return err
		}
	}
	if len(s.Branches) == 0 {
		m.status.update(func(s *Status) { s.ImportDone, s.ImportTotal, s.Warnings = 0, 0, nil })
	}
	return dropSpools(m.opt.Spool, s)
}

// finishImport waits for the backup's starting checkpoint record, and initializes the control state from it.
func (w *lineageWAL) finishImport(ctx context.Context, p *pendingImport) error {
	defer p.close()
	r, err := w.reader()
	if err != nil {
		return err
	}
	r.Seek(p.checkpoint)
	for {
		rec, err := r.Next()
		if errors.Is(err, wal.ErrMore) {
			if err := w.spool.WaitDurable(ctx, max(r.Received(), p.checkpoint)); err != nil {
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
		return w.store.Flush() // after this, a crash does not require another base backup
	}
}
