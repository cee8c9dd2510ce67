package changelist

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/episode"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file supplies package episode with the history from which it learns what is routine. It reads backward from the
// list's span in periods of a day. A period has the shapes of the transactions with notes, and the rates of the others:
// how many commits wrote each file in each interval of time. Nodes know only files, so the catalogs must name them.

// These bound the cost of learning the routine.
const (
	day         = 24 * time.Hour
	maxPeriods  = 9    // the span, and more than a week before it
	maxEarlyDDL = 2000 // notes before the span
	maxLookups  = 256  // of files that no longer exist, in one period
)

// history is an episode.History that reads a lineage.
type history struct {
	*Advisor
	list  *List           // of the searched span; it receives remarks
	notes []Transaction   // the transactions of that span that have notes
	marks *undomark.Marks // the marks of the undos from the start of earliest on

	periods  int         // the number of calls of Previous
	earliest rowout.Span // the oldest span whose notes have been read
	earlyDDL int         // the number of notes with DDL before the searched span

	catalogs *catalogs                            // the last ones that were opened
	lookups  int                                  // how often catalogs were opened in this period
	files    map[pg.RelFileLocator]episode.Effect // without a verb; empty for catalogs and TOAST
	tables   map[string]string                    // a table of each family
	sizes

	// These serve episode.Neighborhood.
	optional   bool                                  // see tolerate
	widths     map[episode.Direction]pg.LSN          // of the next windows
	written    map[pg.LSN]pageapi.CommitWrites       // the commits of the windows, by their ends
	oids       map[pg.RelFileLocator]pg.Oid          // of the tables in files
	layouts    map[pg.RelFileLocator]tabledef.Layout // of those that were examined
	blocksRead int                                   // by Examine
}

func newHistory(a *Advisor, l *List) *history {
	return &history{
		Advisor: a, list: l, notes: l.noted, earliest: l.Span,
		files: map[pg.RelFileLocator]episode.Effect{}, tables: map[string]string{},
		sizes:  sizes{named: map[string][]*pgcatalog.Named{}, families: map[string][]*pgcatalog.Named{}},
		widths: map[episode.Direction]pg.LSN{}, written: map[pg.LSN]pageapi.CommitWrites{},
		oids: map[pg.RelFileLocator]pg.Oid{}, layouts: map[pg.RelFileLocator]tabledef.Layout{},
	}
}

// Previous implements episode.History. No lease protects the history before the span, so that may end at any time. Each
// call returns the next older period, or nil if there is none.
func (h *history) Previous(ctx context.Context) (*episode.Period, error) {
	h.periods++
	if h.periods == 1 {
		return h.latestPeriod(ctx)
	}
	if h.periods > maxPeriods {
		return nil, nil
	}
	p, err := h.notesBefore(ctx, h.earliest.FromTime.Add(-day))
	if p != nil {
		err = h.addRates(ctx, p, h.earliest.From, h.earliest.To)
	}
	if isUnreadable(err) {
		return nil, nil
	}
	return p, err
}

// isUnreadable reports whether an error means that history has expired, is damaged, or cannot be served by an older
// node.
func isUnreadable(err error) bool {
	code := pageapi.CodeOf(err)
	return code == pageapi.OutOfWindow || code == pageapi.Corrupt || code == pageapi.Invalid
}

// latestPeriod extends a short span to a day, so that all periods have the same resolution.
//
// If there is nothing to add, or it is unreadable, the period is the span alone. If even the span's rates are corrupt,
// the search goes on with its notes, and the list says so.
func (h *history) latestPeriod(ctx context.Context) (*episode.Period, error) {
	span := h.list.Span
	p, err := h.notesBefore(ctx, span.ToTime.Add(-day))
	if p != nil {
		err = h.addRates(ctx, p, h.earliest.From, span.To)
	}
	if (p == nil && err == nil) || isUnreadable(err) {
		h.earliest = span
		p = &episode.Period{From: span.FromTime}
		err = h.addRates(ctx, p, span.From, span.To)
	}
	if pageapi.CodeOf(err) == pageapi.Corrupt {
		h.list.Notes = append(h.list.Notes, "could not search for runs of small transactions: "+err.Error())
	} else if err != nil {
		return nil, err
	}
	for i := range h.notes {
		p.Notes = append(p.Notes, h.notes[i].shape())
		for _, relation := range h.notes[i].relations {
			h.addName(relation)
		}
	}
	return p, nil
}

// notesBefore moves h.earliest back to a time, and returns the notes in between. It returns nil if it cannot.
func (h *history) notesBefore(ctx context.Context, since time.Time) (*episode.Period, error) {
	// Preceding finds the earlier span. Without it, only the searched span shows what is routine.
	if h.Preceding == nil || h.earlyDDL > maxEarlyDDL || !since.Before(h.earliest.FromTime) {
		return nil, nil
	}
	span, err := h.Preceding(ctx, h.Source.Pages, h.earliest, since)
	if err != nil || !span.FromTime.Before(h.earliest.FromTime) {
		return nil, err
	}
	notes, err := h.Source.Pages.Notable(ctx, pageapi.Position{Branch: span.Branch, LSN: span.To}, span.From, MinRows)
	if err != nil || len(notes.Gaps) > 0 {
		return nil, err
	}
	for _, note := range notes.Transactions {
		if note.DDL {
			h.earlyDDL++
		}
	}
	if h.earlyDDL > maxEarlyDDL {
		h.list.Notes = append(h.list.Notes, "routine before "+toSecond(span.ToTime)+" was not read, because that history has too much DDL")
		return nil, nil
	}
	described, err := describeAll(ctx, h.Source.Pages, span.Branch, notes, func(int, int) {})
	if err != nil {
		return nil, err
	}
	h.earliest = span
	h.marks = &undomark.Marks{All: slices.Concat(undomark.From(notes).All, h.marks.All)}
	p := &episode.Period{From: span.FromTime}
	for i := range described {
		t := &described[i]
		t.Status = statusOf(h.marks, t.member(span.Branch))
		p.Notes = append(p.Notes, t.shape())
	}
	return p, nil
}

// verbs maps an episode.Verb to the nodes' kind of write.
var verbs = [...]pageapi.WriteKinds{episode.Insert: pageapi.Inserts, episode.Update: pageapi.Updates, episode.Delete: pageapi.Deletes}

// addRates sets the rates, their width and the undone jobs of a period, from the commits in (from, to].
func (h *history) addRates(ctx context.Context, p *episode.Period, from, to pg.LSN) error {
	rates, err := h.Source.Pages.WriteRates(ctx, pageapi.Position{Branch: h.list.Branch, LSN: to}, from, episode.Intervals)
	if err != nil {
		return err
	}
	// The list of one table has its small transactions even where the rates have gaps.
	if n := len(rates.Gaps); n > 0 && rates.Gaps[n-1].At > h.list.From && !h.list.ofTable {
		const format = "runs of small transactions before %s may be missing: an older release ingested or serves that history"
		h.list.Notes = append(h.list.Notes, fmt.Sprintf(format, rates.Gaps[n-1].At))
	}
	// Name the files in the order of their last writes, the latest first, so that neighbors can share the opened
	// catalogs.
	lastWrite := func(s pageapi.WriteSeries) pg.LSN { return s.Buckets[len(s.Buckets)-1].End }
	slices.SortStableFunc(rates.Series, func(a, b pageapi.WriteSeries) int { return cmp.Compare(lastWrite(b), lastWrite(a)) })
	if p.Undone, err = h.undoneJobs(ctx, from, to); err != nil {
		return err
	}
	p.Width = rates.Width
	p.Rates = map[episode.Activity][]episode.Bucket{}
	h.lookups = 0
	for _, s := range rates.Series {
		e, err := h.effectOn(ctx, s.File, lastWrite(s), h.lookups < maxLookups)
		if err != nil {
			return err
		}
		if e.Object == "" {
			continue
		}
		e.Verb = episode.Verb(slices.Index(verbs[:], s.Kinds))
		for _, b := range s.Buckets {
			bucket := episode.Bucket{Count: b.Transactions, Start: b.Start, End: b.End, First: b.First.Time(), Last: b.Last.Time()}
			p.Rates[e.Activity] = append(p.Rates[e.Activity], bucket)
		}
	}
	return nil
}

// undoneJobs returns the extents of the jobs whose undos commit in (from, to].
//
// An undo counts if it is still in effect and reverted at least minJob transactions. Rates do not identify
// transactions, so without these extents an undone job would be a precedent that makes its repetition look routine.
func (h *history) undoneJobs(ctx context.Context, from, to pg.LSN) (jobs []episode.Bucket, _ error) {
	const minJob = 30 // a shorter run does not stand out
	for _, m := range h.marks.All {
		if !m.Standing || len(m.Undoes) < minJob || m.End <= from || m.End > to {
			continue
		}
		first, last := m.Undoes[0], m.Undoes[len(m.Undoes)-1]
		commits, err := h.Source.Pages.CommitsOf(ctx, pageapi.Position{Branch: h.list.Branch, LSN: m.End}, []pg.TransactionID{first, last})
		if err != nil && !isUnreadable(err) {
			return nil, err
		}
		jobs = append(jobs, episode.Bucket{Start: commits[first].Start, End: commits[last].End})
	}
	return jobs, nil
}

// effectOn names a file that was written at an LSN. Most files are in the catalogs that were opened last.
//
// For any other file it opens the catalogs at that LSN, if mayOpen allows. The result has no verb, and is empty for a
// catalog, a TOAST table, or a file that was not found.
func (h *history) effectOn(ctx context.Context, file pg.RelFileLocator, at pg.LSN, mayOpen bool) (e episode.Effect, err error) {
	if known, ok := h.files[file]; ok || file.Rel < pg.FirstNormalOid {
		return known, nil
	}
	var named *pgcatalog.Named
	if h.catalogs != nil {
		if named, err = h.catalogs.byFile(ctx, file); err != nil {
			return e, err
		}
	}
	if named == nil && !mayOpen {
		return e, nil
	}
	if named == nil {
		h.lookups++
		r := &resolver{source: datadir.CatalogSource(h.Source.Pages.Past(h.list.Branch))}
		if h.catalogs, err = r.at(ctx, at); err != nil {
			return e, err
		}
		if named, err = h.catalogs.byFile(ctx, file); err != nil {
			return e, err
		}
	}
	if named != nil && !isToast(named) && !isCatalog(named) {
		e = episode.Effect{Activity: episode.Activity{Database: named.Database, Family: familyOf(parentOf(named))}, Object: named.String(), Rows: 1}
		h.tables[e.Family] = cmp.Or(h.tables[e.Family], parentOf(named))
		h.families[e.Family] = append(h.families[e.Family], named)
		h.oids[file] = named.Oid
		h.addName(named)
	}
	h.files[file] = e
	return e, nil
}

// errEnough ends a scan of commits.
var errEnough = errors.New("enough commits")

// Commits implements episode.History.
func (h *history) Commits(ctx context.Context, after, until pg.LSN, fn func(episode.Transaction) bool) error {
	// Commits with the same writes share one list of effects.
	shapes := map[string][]episode.Effect{}
	var key []byte
	_, err := h.Source.Pages.Writes(ctx, pageapi.Position{Branch: h.list.Branch, LSN: until}, after, func(c pageapi.CommitWrites) (err error) {
		key = appendFiles(key[:0], c.Files)
		effects, ok := shapes[string(key)]
		if !ok {
			if effects, err = h.effectsOf(ctx, c, nil); err != nil {
				return err
			}
			shapes[string(key)] = effects
		}
		t := episode.Transaction{XID: c.XID, First: c.First, Start: c.Start, End: c.End, Time: c.Time.Time().UTC(), Effects: effects}
		if len(h.marks.All) > 0 {
			t.Standing = statusOf(h.marks, &rowchange.Transaction{XID: c.XID, End: c.End}).standing()
		}
		if !fn(t) {
			return errEnough
		}
		return nil
	})
	if errors.Is(err, errEnough) {
		return nil
	}
	return err
}

// effectsOf returns an effect for each table and kind of write of a commit. counts are those of its note, if any.
func (h *history) effectsOf(ctx context.Context, c pageapi.CommitWrites, counts []pageapi.FileCount) (effects []episode.Effect, _ error) {
	for _, f := range c.Files {
		// For a commit with DDL, no further catalogs are opened: its unknown files yield no effect.
		e, err := h.effectOn(ctx, f.File, c.End, !c.DDL)
		if err != nil {
			return nil, err
		}
		var count pageapi.FileCount
		if i := slices.IndexFunc(counts, func(n pageapi.FileCount) bool { return n.File == f.File }); i >= 0 {
			count = counts[i]
		}
		rows := [...]int64{episode.Insert: count.Inserted, episode.Update: count.Updated, episode.Delete: count.Deleted}
		for verb, kind := range verbs {
			if e.Object != "" && f.Kinds&kind != 0 {
				e.Verb = episode.Verb(verb)
				e.Rows = max(1, rows[verb])
				effects = append(effects, e)
			}
		}
	}
	return effects, nil
}
