// Package routine tells a node which commits are routine, by the model of "everpage changes" and in bounded memory.
package routine

import (
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/changelist"
	"everpage/cmd/target"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

const (
	// lead is searched before the first commit. Without it, a job would look steady if no earlier history can be read.
	lead = time.Hour
	// maxItems bounds the notes of one search. Each counts with its files, its relations and 128 bytes of messages.
	maxItems = 200_000
)

var errTooLarge = errors.New("the history has too many large transactions")

// Commits implements node.Config.Routine.
func Commits(ctx context.Context, pages *pageapi.Client, lineage uint32, first, last pg.LSN) (map[pg.LSN]bool, error) {
	_, now, err := pages.Catalogs(ctx, pageapi.Position{Branch: lineage, LSN: last}) // waits until that is readable
	if err != nil {
		return nil, err
	}
	began, err := commitTime(ctx, pages, lineage, first)
	if err != nil {
		return nil, err
	}
	ended, err := commitTime(ctx, pages, lineage, last)
	if err != nil {
		return nil, err
	}
	b := &budget{items: maxItems, needed: ended.Add(-24 * time.Hour)}
	span, err := b.preceding(ctx, pages, rowout.Span{Branch: lineage, From: last, FromTime: ended}, began.Add(-lead))
	if err != nil {
		return nil, err
	}
	list, err := changelist.Notable(ctx, pages, span, changelist.MinRows, func(int, int) {})
	if err != nil {
		return nil, err
	}
	advisor := changelist.Advisor{Source: &rowchange.Source{Pages: pages}, Now: now, Preceding: b.preceding}
	if err := advisor.MarkRoutine(ctx, list); err != nil {
		return nil, err
	}
	routine := map[pg.LSN]bool{}
	for _, t := range list.Transactions {
		routine[t.Commit] = t.Routine && !t.Partial
	}
	return routine, nil
}

func commitTime(ctx context.Context, pages *pageapi.Client, lineage uint32, commit pg.LSN) (time.Time, error) {
	found, err := pages.Resolve(ctx, pageapi.Target{Branch: lineage, LSN: commit})
	if err != nil {
		return time.Time{}, err
	}
	if len(found.Around) == 0 {
		return time.Time{}, fmt.Errorf("no commit is known at %s", commit)
	}
	return found.Around[0].Time.Time(), nil
}

// budget limits the history that a search holds in memory.
type budget struct {
	items  int
	needed time.Time // the search fails unless the history since then fits
}

// preceding is target.Preceding for a history that begins where the budget ends.
func (b *budget) preceding(ctx context.Context, pages *pageapi.Client, next rowout.Span, since time.Time) (rowout.Span, error) {
	span, err := target.Preceding(ctx, pages, next, since)
	if err != nil {
		return span, err
	}
	err = b.charge(ctx, pages, span)
	if errors.Is(err, errTooLarge) && !span.ToTime.After(b.needed) {
		return span, pageapi.Errorf(pageapi.OutOfWindow, "%v", err)
	}
	return span, err
}

// charge counts the notes of a span, one response at a time.
func (b *budget) charge(ctx context.Context, pages *pageapi.Client, span rowout.Span) error {
	admin, address, err := pages.Admin(ctx)
	if err != nil {
		return err
	}
	for at := uint64(span.To); at > uint64(span.From); {
		resp, err := admin.ListNotable(ctx, &pb.ListNotableRequest{Branch: span.Branch, After: uint64(span.From), At: at, MinRows: changelist.MinRows})
		if err != nil {
			return pageapi.CallError(address, err)
		}
		for _, t := range resp.Transactions {
			b.items -= 1 + len(t.Files) + len(t.Relations)
			for _, m := range t.Messages {
				b.items -= 1 + len(m.Content)/128
			}
		}
		if b.items < 0 {
			return errTooLarge
		}
		at = resp.Next
	}
	return nil
}
