// Package ingest turns WAL records into versions in the page store. It stores all metadata that redo.Extract derives
// from a record, and the pages that the store owns. Its Branch numbers are lineages.
package ingest

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"everpage/chunk"
	"everpage/chunk/internal/notable"
	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

// Reader supplies records in WAL order. *wal.Reader implements it.
type Reader interface {
	// Next returns the next record, or wal.ErrMore if none is available yet.
	Next() (*wal.Record, error)
	// Position returns the end of the last record that Next returned.
	Position() pg.LSN
	// Received returns the end of the bytes read. After wal.ErrMore, all records that end at or before it were
	// returned.
	Received() pg.LSN
}

// Options configures a Pipeline. The callbacks are optional, and run in the goroutine that calls the pipeline.
type Options struct {
	Branch uint32
	Major  pg.Major
	// Watch is called for each record after it is written and before it is committed. It must not retain rec or ch.
	Watch func(rec *wal.Record, ch *redo.Changes) error
	// Committed is called after each commit, when all records passed to Watch are readable.
	Committed func() error
	// From is the record boundary at which to start, between Progress.Start and Progress.Resume, which is the default.
	// Ingesting records again does not change the store's contents.
	From pg.LSN
	// Unredone is called for each record that redo cannot handle, after its known effects are written. It must not
	// retain rec or ch.
	Unredone func(rec *wal.Record, ch *redo.Changes)
	// Sample is called after a commit with the first few pages that each record type changed. Reading them shows
	// whether redo supports the type.
	Sample func([]Sample)
	// LossAt is called for each kind of loss that a commit after Progress.Resume causes, with the end of its record.
	LossAt func(Loss, pg.LSN)
	// Extract replaces redo.Plain and redo.Extract. Verification uses it to inject faults.
	Extract func(rec *wal.Record, st *redo.ControlState, ch *redo.Changes) error
	// BatchBytes is the amount of WAL after which Drain commits. The default is 4 MiB.
	BatchBytes uint64
}

// Loss is a way in which a transaction destroys data: a drop, a truncation or a mass change.
type Loss = notable.Loss

// Losses is the number of values of Loss.
const Losses = notable.Losses

// ErrRestartImport means that the base backup cannot become consistent: a database was copied during the backup, when
// the original's pages may be torn. A new backup is required.
var ErrRestartImport = errors.New("a database directory was copied during the base backup, so the import must be restarted")

// Pipeline ingests the WAL of one lineage. It is not safe for concurrent use.
type Pipeline struct {
	opts     Options
	w        *chunk.Writer
	progress chunk.Progress
	backup   pg.LSN // the base backup's stop LSN
	segment  uint32 // bytes in a WAL segment

	state   redo.ControlState
	origins map[uint32]uint64 // replication origin → remote LSN
	tracker *notable.Tracker
	changes redo.Changes
	encoded []byte // scratch
	batch   pg.LSN // where the uncommitted batch started
	end     pg.LSN // of the current record

	sampled [redo.Managers][16]uint8 // number of samples for each record type
	samples []Sample                 // of the batch

	Records uint64 // read so far
}

// Sample is a page that a record changed.
type Sample struct {
	Key    pg.PageKey
	LSN    pg.LSN
	Record string // its type, as pg_waldump prints it
}

// samplesOfType is how many pages of each type of record are sampled.
const samplesOfType = 3

// Open starts a pipeline on an imported lineage, at opts.From or Progress.Resume. It holds the lineage's writer until
// Close, and fails with chunk.ErrBusy if there already is one.
func Open(store *chunk.Store, opts Options) (*Pipeline, error) {
	opts.BatchBytes = cmp.Or(opts.BatchBytes, 4<<20)
	progress, ok := store.Progress(opts.Branch)
	if !ok {
		return nil, fmt.Errorf("lineage %d was never imported", opts.Branch)
	}
	opts.From = cmp.Or(opts.From, progress.Resume)
	if opts.From < progress.Start || opts.From > progress.Resume {
		return nil, fmt.Errorf("cannot ingest lineage %d from %s: its import starts at %s, and its WAL was read up to %s", opts.Branch, opts.From,
			progress.Start, progress.Resume)
	}
	n, err := NoteOf(progress.Note)
	if err != nil {
		return nil, fmt.Errorf("lineage %d: %w", opts.Branch, err)
	}
	w, err := store.Writer(opts.Branch)
	if err != nil {
		return nil, err
	}
	p := &Pipeline{opts: opts, w: w, progress: progress, backup: n.BackupEnd, segment: n.WALSegmentSize, origins: map[uint32]uint64{}, batch: opts.From}
	if err := p.load(store); err != nil {
		w.Close()
		return nil, err
	}
	p.changes.Skip = p.skips
	return p, nil
}

// load reads the state as of the LSN where the pipeline starts.
func (p *Pipeline) load(store *chunk.Store) error {
	at := p.opts.From
	state, err := LoadState(store, p.opts.Branch, at)
	if err != nil {
		return err
	}
	p.state = *state
	if at != p.progress.Resume {
		if state, err = LoadState(store, p.opts.Branch, p.progress.Resume); err != nil {
			return err
		}
	}
	p.progress.Noted = p.progress.NotedAfter()
	p.tracker = notable.Resume(p.progress.Tracker, p.progress.Resume, pg.TransactionID(state.NextXID), p.w.Meta)
	p.tracker.OnLoss = p.reportLoss
	return store.MetaAll(p.opts.Branch, redo.MetaOrigin, at, func(id [2]uint32, _ pg.LSN, value []byte) error {
		if len(value) != 8 {
			return fmt.Errorf("lineage %d: replication origin %d: value of %d bytes", p.opts.Branch, id[0], len(value))
		}
		p.origins[id[0]] = binary.LittleEndian.Uint64(value)
		return nil
	})
}

// LoadState returns the control state of a lineage at an LSN.
func LoadState(store *chunk.Store, branch uint32, at pg.LSN) (*redo.ControlState, error) {
	state := &redo.ControlState{}
	for g := redo.ControlXID; g <= redo.ControlRest; g++ {
		value, _, ok, err := store.Meta(branch, redo.MetaControl, [2]uint32{uint32(g)}, at)
		if err != nil {
			return nil, err
		}
		if !ok {
			return nil, fmt.Errorf("lineage %d has no control state at %s", branch, at)
		}
		if err := state.DecodeGroup(g, value); err != nil {
			return nil, fmt.Errorf("lineage %d: control state at %s: %w", branch, at, err)
		}
	}
	return state, nil
}

// Close releases the lineage. Uncommitted records must be ingested again.
func (p *Pipeline) Close() { p.w.Close() }

// Progress returns the progress as of the last commit.
func (p *Pipeline) Progress() chunk.Progress { return p.progress }

// Drain ingests and commits all records available from r. It returns nil at wal.ErrMore. If r fails, it commits the
// preceding records and returns that error. Cancellation is checked after each batch.
func (p *Pipeline) Drain(ctx context.Context, r Reader) error {
	for {
		rec, err := r.Next()
		if err != nil {
			readable := r.Position()
			if errors.Is(err, wal.ErrMore) {
				readable, err = wal.SegmentSize(p.segment).SkipHeader(r.Received()), nil
			}
			return errors.Join(err, p.commit(readable, r.Position()))
		}
		if err := p.Record(rec); err != nil {
			return err
		}
		if uint64(rec.End-p.batch) >= p.opts.BatchBytes {
			if err := p.commit(rec.End, rec.End); err != nil {
				return err
			}
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
		}
	}
}

// PassPageHeader makes the header readable if a lineage ends at a WAL page boundary, as Drain does. Layers end before
// that header, but points and leases may lie after it, so a lineage that was made from layers needs this even if no
// more WAL follows. It fails with chunk.ErrBusy if the lineage has a writer.
func PassPageHeader(store *chunk.Store, branch uint32) error {
	progress, _ := store.Progress(branch)
	if progress.Consistent == 0 || progress.Readable%pg.BlockSize != 0 {
		return nil
	}
	w, err := store.Writer(branch)
	if err != nil {
		return err
	}
	defer w.Close()
	progress, _ = store.Progress(branch) // now nobody else advances it
	n, err := NoteOf(progress.Note)
	if err != nil {
		return fmt.Errorf("lineage %d: %w", branch, err)
	}
	progress.Readable = wal.SegmentSize(n.WALSegmentSize).SkipHeader(progress.Readable)
	return w.Commit(progress)
}

// commit makes everything up to readable visible. position is where the reader must start again after a crash.
func (p *Pipeline) commit(readable, position pg.LSN) error {
	next := p.progress
	next.Readable = max(next.Readable, readable)
	next.Resume = max(next.Resume, position)
	if next.Consistent == 0 && next.Readable >= p.backup {
		next.Consistent = p.backup
	}
	next.Timeline = p.state.Timeline
	next.Tracker = p.tracker.State(next.Resume)
	if err := p.w.Commit(next); err != nil {
		return fmt.Errorf("commit up to %s: %w", readable, err)
	}
	p.progress, p.batch = next, position
	if len(p.samples) > 0 && next.Consistent != 0 {
		p.opts.Sample(p.samples)
		p.samples = nil
	}
	if p.opts.Committed != nil {
		return p.opts.Committed()
	}
	return nil
}

func (p *Pipeline) reportLoss(l Loss) {
	if p.opts.LossAt != nil {
		p.opts.LossAt(l, p.end)
	}
}

// Record writes the changes of one record. They become visible when Drain next commits. A record that redo cannot
// handle is not an error; whatever it may have changed is marked as unknown.
func (p *Pipeline) Record(rec *wal.Record) error {
	p.Records++
	if rec.Major != p.opts.Major {
		return fmt.Errorf("record at %s is from PostgreSQL %d, but this lineage is PostgreSQL %d", rec.Start, rec.Major, p.opts.Major)
	}
	p.end = rec.End
	if err := p.tracker.Record(rec); err != nil {
		return recordError(rec, err)
	}
	extract := p.opts.Extract
	if extract == nil {
		if main, ok := redo.Plain(rec); ok {
			return p.plain(rec, main)
		}
		extract = redo.Extract
	}
	ch := &p.changes
	if err := extract(rec, &p.state, ch); err != nil {
		redo.Contain(rec, &p.state, err, ch)
	}
	err := p.w.Count(rec, ch.Transactions)
	if err == nil {
		err = p.write(rec, ch)
	}
	if err != nil {
		return recordError(rec, err)
	}
	groups, err := p.state.Redo(rec)
	if err != nil {
		groups = p.state.RedoHeader(rec)
		ch.Unredone, ch.Reach = cmp.Or(ch.Unredone, err), max(ch.Reach, redo.ReachMetadata)
	}
	if ch.Unredone != nil {
		p.unredone(rec, ch)
	}
	if err := p.writeState(groups, rec.End); err != nil {
		return err
	}
	if len(ch.Pages) > 0 && ch.Unredone == nil && p.wantsSample(rec) {
		if c := &ch.Pages[0]; c.Kind != redo.KindImage && !c.Skipped && !c.Optional {
			p.sample(rec, c.Key)
		}
	}
	if p.opts.Watch != nil {
		return p.opts.Watch(rec, ch)
	}
	return nil
}

// plain is the fast path of Record, for records that redo.Plain accepts.
func (p *Pipeline) plain(rec *wal.Record, main []byte) error {
	key := &rec.Blocks[0].PageKey
	p.encoded = redo.AppendPlain(p.encoded[:0], rec, main)
	err := p.w.Count(rec, nil)
	if err == nil {
		err = p.w.Delta(*key, rec.End, chunk.Origin{Rmgr: uint8(rec.Rmgr), Info: rec.Info}, chunk.BaseRequired, p.encoded)
	}
	if err == nil {
		err = p.writeState(p.state.RedoHeader(rec), rec.End)
	}
	if err != nil {
		return recordError(rec, err)
	}
	if p.wantsSample(rec) && !p.skips(*key) {
		p.sample(rec, *key)
	}
	if p.opts.Watch == nil {
		return nil
	}
	if err := redo.Extract(rec, &p.state, &p.changes); err != nil {
		return err
	}
	return p.opts.Watch(rec, &p.changes)
}

func recordError(rec *wal.Record, err error) error {
	return fmt.Errorf("record %s/%s at %s: %w", rec.Rmgr, redo.RecordName(rec.Major, rec.Rmgr, rec.Info), rec.Start, err)
}

// wantsSample reports whether the record's type needs more samples.
func (p *Pipeline) wantsSample(rec *wal.Record) bool {
	return p.opts.Sample != nil && p.sampled[rec.Rmgr][rec.Info>>4] < samplesOfType
}

// sample notes a page that the record changed.
func (p *Pipeline) sample(rec *wal.Record, key pg.PageKey) {
	p.sampled[rec.Rmgr][rec.Info>>4]++
	p.samples = append(p.samples, Sample{key, rec.End, rec.Rmgr.String() + "/" + redo.RecordName(rec.Major, rec.Rmgr, rec.Info)})
}

// skips reports whether a page is not owned, so that its content is not needed. The writer returns any error again on
// its next call.
func (p *Pipeline) skips(key pg.PageKey) bool {
	kept, err := p.w.Keeps(key, p.end)
	return err != nil || !kept
}

// unredone updates the progress for a record that redo cannot handle.
func (p *Pipeline) unredone(rec *wal.Record, ch *redo.Changes) {
	reason := fmt.Sprintf("record %s/%s at %s can't be redone: %v", rec.Rmgr, redo.RecordName(rec.Major, rec.Rmgr, rec.Info), rec.Start, ch.Unredone)
	u := p.progress.Unredone
	if ch.Reach != redo.ReachPages || len(ch.Lost) > 0 {
		if u == nil {
			u = &chunk.Unredone{Start: rec.Start, Reason: reason, Version: redo.Version}
		}
		if ch.Reach != redo.ReachPages && u.Metadata == 0 {
			n := *u // copy, since readers share the committed value
			n.Metadata, n.Reason = rec.End, reason
			u = &n
		}
		p.progress.Unredone = u
	}
	if ch.Reach == redo.ReachAll {
		p.unproven(rec.End, reason)
	}
	if p.opts.Unredone != nil {
		p.opts.Unredone(rec, ch)
	}
}

func (p *Pipeline) unproven(lsn pg.LSN, reason string) {
	if p.progress.Unproven == 0 {
		p.progress.Unproven, p.progress.UnprovenReason = lsn, reason
	}
}

func (p *Pipeline) writeState(groups redo.ControlGroups, lsn pg.LSN) error {
	if groups == 0 {
		return nil
	}
	if p.state.WALLevel < pg.WALLevelReplica {
		p.unproven(lsn, "the primary runs with wal_level=minimal: not all changes are in its WAL")
	}
	for g := redo.ControlXID; g <= redo.ControlRest; g++ {
		if !groups.Has(g) {
			continue
		}
		p.encoded = p.state.AppendGroup(p.encoded[:0], g)
		if err := p.w.Meta(redo.MetaControl, [2]uint32{uint32(g)}, lsn, p.encoded); err != nil {
			return err
		}
	}
	return nil
}

// write hands the changes to the store in the order that redo.Changes prescribes.
func (p *Pipeline) write(rec *wal.Record, ch *redo.Changes) error {
	for _, spc := range ch.DropSpaces {
		if err := p.w.DropTablespace(spc, rec.End); err != nil {
			return err
		}
	}
	for _, d := range ch.DropDatabases {
		if err := p.w.DropDatabase(d, rec.End); err != nil {
			return err
		}
	}
	for _, c := range ch.CopyDatabases {
		if rec.Start < p.backup {
			return ErrRestartImport
		}
		if err := p.w.CopyDatabase(c.From, c.To, rec.End); err != nil {
			return err
		}
	}
	for i := range ch.Sizes {
		if err := p.size(&ch.Sizes[i], rec.End); err != nil {
			return err
		}
	}
	origin := chunk.Origin{Rmgr: uint8(rec.Rmgr), Info: rec.Info}
	for i := range ch.Pages {
		if err := p.page(&ch.Pages[i], rec.End, origin); err != nil {
			return err
		}
	}
	for _, f := range ch.Lost {
		if err := p.w.LoseSize(f, rec.End, origin); err != nil {
			return err
		}
	}
	for i := range ch.Damaged {
		d := &ch.Damaged[i]
		if err := p.w.Damaged(d.Key, rec.End, origin, d.Err.Error()); err != nil {
			return err
		}
	}
	for i := range ch.SLRUTruncates {
		t := &ch.SLRUTruncates[i]
		if err := p.w.TruncateSLRU(t.SLRU, rec.End, t.Deletes); err != nil {
			return err
		}
	}
	for i := range ch.Meta {
		if err := p.meta(&ch.Meta[i], rec.End); err != nil {
			return err
		}
	}
	for _, t := range ch.Transactions {
		if err := p.w.Transaction(t, rec.Start, rec.End); err != nil {
			return err
		}
	}
	if ch.RestorePoint != "" {
		return p.w.RestorePoint(ch.RestorePoint, ch.RestoreTime, rec.Start, rec.End)
	}
	return nil
}

func (p *Pipeline) size(s *redo.SizeChange, lsn pg.LSN) error {
	switch s.Op {
	case redo.SizeCreate:
		return p.w.Create(s.Fork, lsn)
	case redo.SizeTruncate:
		return p.w.Truncate(s.Fork, lsn, s.Blocks)
	case redo.SizeDrop:
		return p.w.Drop(s.Fork, lsn)
	}
	return fmt.Errorf("unknown size change %d of %s", s.Op, s.Fork)
}

func (p *Pipeline) page(c *redo.PageChange, lsn pg.LSN, origin chunk.Origin) error {
	kept := !c.Skipped
	if kept && c.Delta.Part > wal.MaxBlockID { // no block reference names it
		var err error
		if kept, err = p.w.Keeps(c.Key, lsn); err != nil {
			return err
		}
	}
	if c.Kind == redo.KindImage {
		return p.w.Image(c.Key, lsn, origin, c.Image)
	}
	base := chunk.BaseRequired
	switch {
	case c.Kind == redo.KindInit:
		base = chunk.BaseInit
	case c.Zeroed:
		base = chunk.BaseZeroed
	case c.Optional:
		base = chunk.BaseOptional
	}
	p.encoded = p.encoded[:0]
	if kept {
		p.encoded = redo.AppendDelta(p.encoded, &c.Delta)
	}
	if c.Delta.Part == redo.PartRecord {
		base |= chunk.Suspect
	}
	return p.w.Delta(c.Key, lsn, origin, base, p.encoded)
}

func (p *Pipeline) meta(m *redo.MetaChange, lsn pg.LSN) error {
	if m.Kind == redo.MetaOrigin {
		if m.Value == nil {
			delete(p.origins, m.ID[0])
		} else {
			remote := binary.LittleEndian.Uint64(m.Value)
			if m.IfGreater && p.origins[m.ID[0]] >= remote {
				return nil
			}
			p.origins[m.ID[0]] = remote
		}
	}
	return p.w.Meta(m.Kind, m.ID, lsn, m.Value)
}
