package changelist

import (
	"context"
	"errors"
	"slices"

	"everpage/cmd/rows/incident/episode"
	"everpage/cmd/rows/life/undomark"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file lists the commits around a transaction for episode.Neighborhood, from the start of history.earliest to the end
// of the list's span. Nodes list only forward, so both directions read windows of WAL, whose width adapts to the density of
// commits.

const (
	firstWidth = 64 << 10 // bytes of WAL, which hold a few hundred small commits
	// A window widens while it has few commits, and narrows if it has far more.
	sparseWindow  = 2 << 10
	crowdedWindow = 32 << 10
)

var errCrowded = errors.New("the window has too many commits")

// Next implements episode.Neighborhood.
func (h *history) Next(ctx context.Context, from *episode.Transaction, d episode.Direction) ([]*episode.Transaction, error) {
	edge := from.End // no commit is between it and from
	if d == episode.Earlier {
		edge = from.Start
	}
	for {
		width := max(h.widths[d], firstWidth)
		after, until := edge, min(edge+width, h.list.To)
		if d == episode.Earlier {
			after, until = max(edge-min(edge, width), h.earliest.From), edge
		}
		if after >= until {
			return nil, nil
		}
		commits, err := h.window(ctx, after, until)
		if errors.Is(err, errCrowded) {
			h.widths[d] = firstWidth
			continue
		}
		if err != nil {
			return nil, h.tolerate(err)
		}
		if len(commits) < sparseWindow {
			h.widths[d] = 2 * min(width, until-after)
		}
		edge = until
		if d == episode.Earlier {
			edge = after
			slices.Reverse(commits)
		}
		if len(commits) > 0 {
			return commits, nil
		}
	}
}

// tolerate turns a failure to read into episode.ErrLimit, if the neighborhood only completes a list.
func (h *history) tolerate(err error) error {
	if h.optional && lacksPages(err) {
		return episode.ErrLimit
	}
	return err
}

// window returns the commits that end in (after, until]. It fails with episode.ErrLimit if an older release ingested or
// serves some of them.
func (h *history) window(ctx context.Context, after, until pg.LSN) ([]*episode.Transaction, error) {
	end := pageapi.Position{Branch: h.list.Branch, LSN: until}
	var listed []pageapi.CommitWrites
	gaps, err := h.Source.Pages.Writes(ctx, end, after, func(w pageapi.CommitWrites) error {
		if len(listed) == crowdedWindow {
			return errCrowded
		}
		listed = append(listed, w)
		return nil
	})
	if err != nil {
		return nil, err
	}
	if len(gaps) > 0 {
		return nil, episode.ErrLimit
	}
	notable, err := h.Source.Pages.Notable(ctx, end, after, 0)
	if err != nil {
		return nil, err
	}
	notes := map[pg.LSN]pageapi.NotableTransaction{}
	for _, note := range notable.Transactions {
		notes[note.End] = note
	}
	undos := undomark.From(notable)
	commits := make([]*episode.Transaction, len(listed))
	for i, w := range listed {
		t := &episode.Transaction{XID: w.XID, First: w.First, Start: w.Start, End: w.End, Time: w.Time.Time().UTC()}
		commits[i] = t
		if undos.Of(w.XID) != nil {
			t.Standing = episode.Undo
			continue
		}
		if notes[w.End].DDL { // DDL on temporary tables has no note, and does not count
			continue
		}
		t.Effects, err = h.effectsOf(ctx, w, notes[w.End].Files)
		if err != nil {
			return nil, err
		}
		h.written[w.End] = w
	}
	return commits, nil
}
