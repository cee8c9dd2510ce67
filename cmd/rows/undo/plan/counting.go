package plan

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
)

// This file finds the columns for which a report may offer --add-back. It takes a sample of each table's updated rows, and
// has their history read for signs of counting; package counting says what those are. A row is contested if the
// transactions changed a number in it that another transaction wrote too. Without such rows there is nothing to offer.
//
// --add-back reverts a number by the difference that the transactions made. That is right for a stock that the
// application increments, and wrong for a price that it sets.

// The sizes of a sample. Each row may cost the history of one block.
const (
	maxContested = 16
	maxSpread    = 64
)

// updateSample has some rows of a batch, as the versions from before the transactions.
type updateSample struct {
	contested []rowchange.Place // the first ones
	spread    []rowchange.Place // of the remaining rows, one in 2^halvings
	remaining int               // how many rows have been offered to spread
	halvings  int               // how often spread has been thinned out
}

// add offers a row to the sample. Whenever the spread is full, every second row leaves it.
func (s *updateSample) add(r *resolved) {
	if r.Kind != rowchange.Update || len(r.change.Steps) == 0 || r.change.Steps[0].Kind != rowchange.Update {
		return
	}
	place := r.change.Steps[0].From
	if len(s.contested) < maxContested && r.contested() {
		s.contested = append(s.contested, place)
		return
	}
	if len(s.spread) == maxSpread {
		for i := range maxSpread / 2 {
			s.spread[i] = s.spread[2*i]
		}
		s.spread = s.spread[:maxSpread/2]
		s.halvings++
	}
	if s.remaining%(1<<s.halvings) == 0 {
		s.spread = append(s.spread, place)
	}
	s.remaining++
}

// contested reports whether the row has a number that another transaction wrote after a selected change of it.
func (r *resolved) contested() bool {
	for i, old := range r.Old {
		overwritten := elementOrZero(r.WrittenByOthers, i) && !rowout.Equal(old, r.New[i])
		if !overwritten && !elementOrZero(r.Unrevertible, i) {
			continue
		}
		if _, err := strconv.ParseFloat(string(old), 64); err == nil {
			return true
		}
	}
	return false
}

// findCounting sets Batch.LikelyCounters.
func (p *planner) findCounting(ctx context.Context) error {
	for _, b := range p.Batches {
		if len(b.sample.contested) == 0 {
			continue
		}
		names, err := p.history.tracer.Counters(ctx, slices.Concat(b.sample.contested, b.sample.spread))
		if err != nil {
			return fmt.Errorf("could not read the updates of table %s: %w", rowout.Escape(b.Table.String()), err)
		}
		b.LikelyCounters = names
	}
	return nil
}
