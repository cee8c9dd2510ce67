package follow

import (
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/chunk"
	"everpage/chunk/ingest"
	"everpage/wal"
	"everpage/wal/pg"
)

// errIngest marks WAL that can't be ingested, whatever is tried.
var errIngest = errors.New("could not ingest WAL")

// ingest feeds the store from the spool until ctx ends or something fails. A pending import is finished first, as soon as its checkpoint record is there.
func (f *feed) ingest(ctx context.Context, pending *pendingImport) error {
	if pending != nil {
		if err := f.finishImport(ctx, pending); err != nil {
			return err
		}
	}
	for {
		err := f.ingestFrom(ctx)
		if !errors.Is(err, chunk.ErrFull) {
			return err
		}
		// The disk is full or fails, which status tells as long as it lasts. What is stored is still read; the WAL waits in the spool.
		f.log.Error("could not write to the page store", "error", err)
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(time.Second):
		}
	}
}

func (f *feed) ingestFrom(ctx context.Context) error {
	p, err := ingest.Open(f.store, ingest.Options{Branch: f.st.Branch, Major: f.st.Major, Unredone: f.unredone.add, Sample: f.unredone.sample(ctx, f.store, f.st.Branch)})
	if err != nil {
		return err
	}
	defer p.Close()
	r, err := f.reader()
	if err != nil {
		return err
	}
	r.Seek(max(p.Progress().Resume, f.st.Begin))
	last, records, announced := p.Progress().Readable, uint64(0), f.st.Imported
	for {
		if err := p.Drain(ctx, r); err != nil {
			if ctx.Err() != nil || errors.Is(err, chunk.ErrFull) || errors.Is(err, wal.ErrSpoolClosed) {
				return err
			}
			if errors.Is(err, ingest.ErrRestartImport) {
				f.log.Warn("restarting the base backup", "reason", err)
				p.Close()
				return errors.Join(err, f.store.DropBranch(f.st.Branch))
			}
			return fmt.Errorf("%w: %w", errIngest, err)
		}
		now := p.Progress().Readable
		f.rate.add(uint64(now - last))
		f.records.Add(p.Records - records)
		last, records = now, p.Records
		f.receiver.Notify()
		if !announced && p.Progress().Consistent != 0 {
			if err := f.announceImport(ctx); err != nil {
				return err
			}
			announced = true
		}
		if f.st.Until != 0 && now >= f.st.Until {
			return errReached
		}
		if err := f.spool.WaitDurable(ctx, r.Received()); err != nil {
			return err
		}
	}
}

// reader reads what is durable only: the store must never be ahead of its own log.
func (f *feed) reader() (*wal.Reader, error) {
	return wal.NewReader(f.spool.DurableWAL(), wal.ReaderOptions{
		SegmentSize: wal.SegmentSize(f.st.WALSegmentSize), Major: f.st.Major, SystemID: f.st.SystemIdentifier, History: &f.st.History, Growing: true,
	})
}

// flushEvery is how often the store and the spool are looked after.
const flushEvery = 10 * time.Second

// flushAndTrim makes the store durable while nothing is written, since a run in memory leaves it by itself only when it is full, and removes WAL that the store has
// made durable from the spool, but for its part of Options.SpoolKeep.
func (f *feed) flushAndTrim(ctx context.Context) error {
	tick := time.NewTicker(f.opt.Duties.Scale(flushEvery))
	defer tick.Stop()
	var seen pg.LSN
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-tick.C:
		}
		progress, ok := f.store.Progress(f.st.Branch)
		if !ok || progress.Consistent == 0 {
			continue
		}
		durable, _ := f.store.Durable(f.st.Branch)
		if progress.Resume == seen && durable.Resume < seen {
			if err := f.store.Flush(); err != nil {
				f.log.Error("could not write to the page store", "error", err) // status tells as long as it lasts
				continue
			}
			durable, _ = f.store.Durable(f.st.Branch)
		}
		seen = progress.Resume
		done := min(durable.Resume, f.archived())
		if from, held := progress.RereadFrom(); held {
			done = min(done, from)
		}
		keep := pg.LSN(f.opt.spoolKeep())
		if done <= keep {
			continue
		}
		if _, err := f.spool.Trim(done - keep); err != nil {
			return err
		}
	}
}
