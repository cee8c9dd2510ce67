package main

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/changelist"
)

// This file adds to the view of a single transaction the series or the steps that it belongs to. The search runs while the
// view waits for its clone.

// aroundSearch is such a search.
type aroundSearch struct {
	cancel  context.CancelFunc
	running sync.WaitGroup
	found   *changelist.Around
	err     error // why found is incomplete
}

// searchAround starts a search. It finds nothing for several transactions, or for CSV.
func searchAround(ctx context.Context, g *globals, advisor *changelist.Advisor, set *rowchange.Set) *aroundSearch {
	ctx, cancel := context.WithCancel(ctx)
	s := &aroundSearch{cancel: cancel, found: &changelist.Around{}}
	if len(set.Transactions) == 1 && g.output != "csv" {
		seed := *set.First() // the view may complete the original meanwhile
		s.running.Go(func() { s.found, s.err = advisor.Around(ctx, &seed) })
	}
	return s
}

func (s *aroundSearch) stop() {
	s.cancel()
	s.running.Wait()
}

// addTo waits for the result, and passes it to the output.
func (s *aroundSearch) addTo(w *rowout.Writer, report *rowchange.Report) error {
	s.running.Wait()
	fields, err := json.Marshal(s.found)
	if err != nil {
		return err
	}
	w.Supplement(rowout.Supplement{Lines: s.found.Lines(), Fields: fields})
	report.Notes = append(report.Notes, s.found.Notes...)
	if s.err != nil {
		report.Notes = append(report.Notes, s.err.Error())
	}
	return nil
}

// incomplete returns the command's error if the search has failed. It does not wrap the cause, whose exit code might say
// that the transaction does not exist.
func (s *aroundSearch) incomplete() error {
	if s.err == nil {
		return nil
	}
	return fmt.Errorf("the result is incomplete, and this transaction may be only a part of the accident: %v", s.err)
}
