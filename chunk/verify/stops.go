package verify

import (
	"context"
	"fmt"

	"everpage/chunk/offline"
	"everpage/wal"
	"everpage/wal/pg"
)

// Stop is a copy of the primary's data directory from an intermediate clean shutdown. It is the only way to verify
// intermediate state that has no after-images: SLRUs, sizes, control state and other metadata.
type Stop struct {
	Dir string
}

// stop is a Stop with the position of its shutdown checkpoint.
type stop struct {
	Stop
	shutdown pg.LSN // the record's start
	stopped  pg.LSN // its end, once it was read
}

func (r *run) openStops() error {
	for _, s := range r.o.Stops {
		control, err := offline.ReadControl(s.Dir)
		if err != nil {
			return fmt.Errorf("stop: %w", err)
		}
		r.stops = append(r.stops, stop{Stop: s, shutdown: control.CheckPoint})
	}
	return nil
}

func (r *run) watchStops(rec *wal.Record) {
	for i := range r.stops {
		if r.stops[i].shutdown == rec.Start {
			r.stops[i].stopped = rec.End
			r.countStop()
		}
	}
}

// countStop increments TypeReport.Stops for the types and forms seen since the previous stop.
func (r *run) countStop() {
	for _, all := range []map[string]*TypeReport{r.report.Types, r.report.Forms} {
		for _, t := range all {
			if t.fresh {
				t.Stops++
			}
			t.fresh = false
		}
	}
}

// compareStops compares the store with each of Options.Stops.
func (r *run) compareStops(ctx context.Context) error {
	for _, s := range r.stops {
		if s.stopped == 0 {
			r.report.mismatch(Mismatch{LSN: s.shutdown, Record: "final", Page: "pg_control", Text: fmt.Sprintf(
				"nothing was compared: the shutdown checkpoint of %s is not in the WAL", s.Dir)})
			continue
		}
		pages := stored{store: r.store, base: r.source.Control, at: s.stopped, lost: &lostBits{store: r.store}}
		report, err := Final(ctx, s.Dir, s.stopped, pages)
		if err != nil {
			return err
		}
		r.report.Stops = append(r.report.Stops, report.Final)
		r.report.Damaged += report.Damaged
		for _, m := range report.Found {
			r.report.mismatch(m)
		}
		r.report.Mismatches += report.Mismatches - uint64(len(report.Found))
	}
	return nil
}
