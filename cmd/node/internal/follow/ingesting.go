package follow

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"everpage/chunk"
	"everpage/chunk/ingest"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file moves WAL from the spool into the page store, and trims the spool. Only durable WAL is ingested. WAL is
// trimmed only once it is durable in the page store and neither the archive nor a pending replay needs it.
//
// meter.mu is a leaf lock.

// errIngest marks an ingest failure that retrying is not expected to fix.
var errIngest = errors.New("could not ingest WAL")

// ingester ingests the lineage that is being followed. Its statistics outlive each connection.
type ingester struct {
	announce func(context.Context, target) error // called when a base backup becomes consistent
	onLoss   func(ingest.Loss, uint32, pg.LSN)   // Options.Loss
	unredone unredone
	records  atomic.Uint64
	losses   [ingest.Losses]atomic.Uint64
	rate     meter
}

// Losses counts by kind the ingested transactions that destroyed data.
func (f *Follower) Losses() map[string]uint64 {
	counts := map[string]uint64{}
	for l := range ingest.Losses {
		counts[l.String()] = f.ingester.losses[l].Load()
	}
	return counts
}

// IngestLag returns how many bytes of the spool are not readable yet. It is 0 during a base backup.
func (f *Follower) IngestLag() uint64 {
	w := f.feeding.Load()
	if w == nil {
		return 0
	}
	durable := w.spool.Durable()
	if p, _ := f.store.Progress(w.st.Branch); p.Consistent != 0 {
		return uint64(durable - min(durable, max(p.Readable, w.st.Begin)))
	}
	return 0
}

// run finishes a pending import, then ingests the spool until ctx ends or an error occurs. It calls notify after each
// batch.
func (in *ingester) run(ctx context.Context, w *lineageWAL, pending *pendingImport, notify func()) error {
	if pending != nil {
		if err := w.finishImport(ctx, pending); err != nil {
			return err
		}
	}
	for {
		err := in.ingest(ctx, w, notify)
		if !errors.Is(err, chunk.ErrFull) {
			return err
		}
		// The disk is full or failing, which Status reports. Reads continue, and the WAL accumulates in the spool.
		w.log.Error("could not write to the page store", "error", err)
		if retry.Sleep(ctx, time.Second) != nil {
			return context.Cause(ctx)
		}
	}
}

func (in *ingester) ingest(ctx context.Context, w *lineageWAL, notify func()) error {
	p, err := ingest.Open(w.store, ingest.Options{
		Branch: w.st.Branch, Major: w.st.Major, Unredone: in.unredone.add, Sample: in.unredone.sample(ctx, w.store, w.st.Branch),
		LossAt: func(l ingest.Loss, commit pg.LSN) {
			if in.onLoss != nil {
				in.onLoss(l, w.st.Branch, commit)
			}
			in.losses[l].Add(1)
		},
	})
	if err != nil {
		return err
	}
	defer p.Close()
	r, err := w.reader()
	if err != nil {
		return err
	}
	r.Seek(max(p.Progress().Resume, w.st.Begin))
	last, records, announced := p.Progress().Readable, uint64(0), w.st.Imported
	var began time.Time // of the last round
	for {
		if err := p.Drain(ctx, r); err != nil {
			if ctx.Err() != nil || errors.Is(err, chunk.ErrFull) || errors.Is(err, wal.ErrSpoolClosed) {
				return err
			}
			if errors.Is(err, ingest.ErrRestartImport) {
				w.log.Warn("restarting the base backup", "reason", err)
				p.Close()
				return errors.Join(err, w.store.DropBranch(w.st.Branch))
			}
			return fmt.Errorf("%w: %w", errIngest, err)
		}
		now := p.Progress().Readable
		in.rate.add(uint64(now - last))
		in.records.Add(p.Records - records)
		last, records = now, p.Records
		notify()
		if !announced && p.Progress().Consistent != 0 {
			if err := in.announce(ctx, w.st); err != nil {
				return err
			}
			announced = true
		}
		if w.st.Until != 0 && now >= w.st.Until {
			return errSwitchPoint
		}
		if err := w.spool.WaitDurable(ctx, r.Received()); err != nil {
			return err
		}
		if w.st.Sender != "" && retry.Sleep(ctx, time.Until(began.Add(senderRound))) != nil {
			return context.Cause(ctx)
		}
		began = time.Now()
	}
}

// senderRound is the least time between two rounds of ingest while a mount sends the WAL. A round for each flush would wake
// another thread while the commit waits.
const senderRound = 5 * time.Millisecond

// ingestTail ingests the WAL that is in the spool now.
func (w *lineageWAL) ingestTail(ctx context.Context) error {
	if p, ok := w.store.Progress(w.st.Branch); !ok || w.spool.Durable() <= p.Resume {
		return ingest.PassPageHeader(w.store, w.st.Branch)
	}
	p, err := ingest.Open(w.store, ingest.Options{Branch: w.st.Branch, Major: w.st.Major})
	if err != nil {
		return err
	}
	defer p.Close()
	r, err := w.reader()
	if err != nil {
		return err
	}
	r.Seek(max(p.Progress().Resume, w.st.Begin))
	return p.Drain(ctx, r)
}

const (
	// flushEvery is the interval of flushAndTrim.
	flushEvery = 10 * time.Second
	// maxUnflushed is how long ingest may go on without a flush.
	maxUnflushed = time.Minute
)

// flushAndTrim flushes the page store when ingest is idle or slow. A memtable is otherwise flushed only when it is full,
// and the horizon cannot pass it. It also trims the spool, as far as retained permits.
func (w *lineageWAL) flushAndTrim(ctx context.Context, retained func(ctx context.Context, branch uint32) retainedWAL) error {
	tick := time.NewTicker(w.opt.Duties.Scale(flushEvery))
	defer tick.Stop()
	var seen, flushed pg.LSN
	flushedAt := time.Now()
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-tick.C:
		}
		progress, ok := w.store.Progress(w.st.Branch)
		if !ok || progress.Consistent == 0 {
			continue
		}
		durable, _ := w.store.Durable(w.st.Branch)
		if durable.Resume != flushed || durable.Resume == progress.Resume {
			flushed = durable.Resume
			flushedAt = time.Now()
		}
		idle := progress.Resume == seen
		overdue := time.Since(flushedAt) >= w.opt.Duties.Scale(maxUnflushed)
		if durable.Resume < progress.Resume && (idle || overdue) {
			if err := w.store.Flush(); err != nil {
				w.log.Error("could not write to the page store", "error", err) // Status reports it too
				continue
			}
			durable, _ = w.store.Durable(w.st.Branch)
		}
		seen = progress.Resume
		done := durable.Resume
		if from, held := progress.RereadFrom(); held {
			done = min(done, from)
		}
		r := retained(ctx, w.st.Branch)
		if done <= pg.LSN(r.bytes) || r.from == 0 {
			continue
		}
		if _, err := w.spool.Trim(min(done-pg.LSN(r.bytes), r.from-1)); err != nil { // recovery also reads the last page before
			return err
		}
	}
}

// retainedWAL is what a spool keeps in addition to the WAL that a restart needs.
type retainedWAL struct {
	from  pg.LSN // all WAL from here on, for the archive
	bytes uint64 // so much before the page store's durable LSN, for peers and standbys
}

// keepWithoutSlot limits Options.SpoolKeep on a node without a slot.
const keepWithoutSlot = 64 << 20

// retainedWAL returns what this node keeps of a lineage. Lagging peers and standbys get WAL from the nodes with slots or
// from the archive, so any other node needs only what the archive lacks. Without an archive, or if only one node has a slot,
// it keeps as much as those, because it may have the only other copy.
func (f *Follower) retainedWAL(ctx context.Context, branch uint32) retainedWAL {
	r := retainedWAL{f.Archiver.trimLimit(branch), f.opt.spoolKeep()}
	if f.opt.Objects == nil || f.opt.Direct < 2 || f.Host.StreamsDirectly() || f.cluster.IsLeader() {
		return r
	}
	if archived := f.askPeer(ctx, f.cluster.Leader(), branch).Archived; archived != 0 {
		return retainedWAL{archived, min(r.bytes, keepWithoutSlot)}
	}
	return r
}

// meter measures a rate in bytes per second.
type meter struct {
	mu    sync.Mutex
	since time.Time
	bytes float64
	rate  float64
}

const meterPeriod = 2 * time.Second

func (m *meter) add(n uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	if m.since.IsZero() {
		m.since = now
	}
	m.bytes += float64(n)
	if d := now.Sub(m.since); d >= meterPeriod {
		m.rate, m.bytes, m.since = m.bytes/d.Seconds(), 0, now
	}
}

func (m *meter) perSecond() float64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if d := time.Since(m.since); !m.since.IsZero() && d >= 2*meterPeriod {
		return m.bytes / d.Seconds()
	}
	return m.rate
}
