package changelist

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/episode"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file tells the view of one transaction, the seed, which larger work it may be part of. There are two kinds: its job,
// which the output calls a series, and the candidate that the list has for it, such as the steps of a migration or a load.
// Each is offered with the command that shows it. The undo that ends the view is that of the whole job.

const (
	// aroundTimeout bounds the searches where reads are slow, as from an object store. The rows matter more.
	aroundTimeout = 20 * time.Second
	// stepReach is how near DDL or a large transaction must be for the seed to be worth a search for episodes.
	stepReach = 5 * time.Minute
	// episodeReach makes that search cover a day, as the list does.
	episodeReach = 12 * time.Hour
)

// Around is the work around a seed.
type Around struct {
	Series         *Work `json:"series,omitempty"`
	WithCompanions *Work `json:"series_with_companions,omitempty"`
	Steps          *Work `json:"steps,omitempty"`

	Notes []string  `json:"-"` // why this history allows no search
	alone bool      // the seed wrote rows, and no series was found
	job   *Work     // the one of these whose undo is offered, if any
	undo  *Incident // of job
}

// Work is transactions that include the seed. If their end was not found, it has only a summary and notes.
type Work struct {
	Summary   string    `json:"summary"`
	Count     int       `json:"transaction_count,omitzero"`
	First     time.Time `json:"first_time,omitzero"`
	Last      time.Time `json:"last_time,omitzero"`
	Selection Selection `json:"selection,omitzero"`
	Span      Selection `json:"span,omitzero"` // a wider selection, for --matching to narrow
	Show      string    `json:"show,omitempty"`
	Notes     []string  `json:"notes,omitempty"`

	members []*episode.Transaction // in commit order
}

// Lines returns the text for a terminal, not yet escaped.
func (r *Around) Lines() (lines []string) {
	for _, w := range []*Work{r.Series, r.WithCompanions, r.Steps} {
		if w == nil {
			continue
		}
		lines = append(lines, w.Summary)
		for _, note := range w.Notes {
			lines = append(lines, "note: "+note)
		}
		if w.Show != "" {
			lines = append(lines, "  "+w.Show)
		}
	}
	if len(lines) == 0 && r.alone {
		return []string{"No series of similar transactions was found around it."}
	}
	return lines
}

// Offer replaces the undo in the summary of the seed's view by that of its job, if there is one that undo can revert.
func (r *Around) Offer(s *rowout.Summary, seed *Incident) {
	if r.undo == nil || r.undo.Command == "" || r.undo.State == Refused || len(s.Next) == 0 || seed.State == Refused {
		return
	}
	for _, note := range r.undo.notes {
		if !slices.Contains(seed.notes, note) { // Suggest has added those
			s.Notes = append(s.Notes, note)
		}
	}
	s.Choices = nil
	for _, choice := range r.undo.Choices {
		s.Choices = append(s.Choices, choice.Description)
	}
	s.Choices = append(s.Choices, fmt.Sprintf("the undo below reverts all %d transactions; for only this one: %s", r.job.Count, seed.Command))
	s.Next = []string{r.undo.Command}
}

// Around searches the neighborhood of a transaction. It requires a.Preceding. With an error, it returns what it had
// found until then.
func (a *Advisor) Around(ctx context.Context, t *rowchange.Transaction) (*Around, error) {
	limit := max(aroundTimeout, a.Timeout)
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	r := &Around{}
	err := a.fillAround(ctx, r, t)
	if err == nil && r.job != nil {
		r.undo = a.OfSet(ctx, r.job.Selection, a.setOf(r.job.members))
		err = ctx.Err()
	}
	switch {
	case err == nil:
		return r, nil
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return r, fmt.Errorf("the search for transactions that belong to this one was stopped after %s; a longer --timeout allows more", limit)
	default:
		return r, fmt.Errorf("could not search for transactions that belong to this one: %w", err)
	}
}

func (a *Advisor) fillAround(ctx context.Context, r *Around, t *rowchange.Transaction) error {
	retained, err := a.Preceding(ctx, a.Source.Pages, rowout.Span{Branch: a.Now.Branch, From: t.Start}, time.Time{})
	if err != nil {
		return err
	}
	h := newHistory(a, newList(rowout.Span{Branch: a.Now.Branch, From: retained.From, To: a.Now.LSN}))
	listed, err := h.window(ctx, t.End-1, t.End)
	if err != nil && !errors.Is(err, episode.ErrLimit) {
		return err
	}
	if len(listed) == 0 {
		r.Notes = append(r.Notes, "could not search for transactions that belong to this one: an older release ingested or serves that history")
		return nil
	}
	seed := listed[0]
	job, err := episode.JobOf(ctx, h, seed)
	if err != nil {
		return err
	}
	switch job.Outcome {
	case episode.Alone:
		r.alone = len(seed.Effects) > 0
	case episode.Found:
		if err := h.addSeries(ctx, r, job); err != nil {
			return err
		}
	case episode.Endless:
		r.Series = &Work{
			Summary: "Similar transactions do not end within the part of the history that was searched: " + pg.Text(job.Shape.String()),
			Notes:   []string{"they may be the application's own; --from, --to, --touching and --matching select some of them"},
		}
	}
	// Where the surroundings do not show the ends of a job, the routine of the whole history may.
	if job.Outcome != episode.Endless && !job.Recurs {
		possible, err := a.mayBeStep(ctx, seed)
		if err != nil || !possible {
			return err
		}
	}
	return a.addSteps(ctx, r, seed, job)
}

// setOf returns the set of some commits, which are in order.
func (a *Advisor) setOf(commits []*episode.Transaction) *rowchange.Set {
	set := &rowchange.Set{Branch: a.Now.Branch}
	for _, c := range commits {
		set.Transactions = append(set.Transactions, &rowchange.Transaction{
			XID: c.XID, Branch: set.Branch, Start: c.Start, End: c.End, Time: pg.TimestampOf(c.Time),
			KnownWithoutDDL: !slices.ContainsFunc(c.Effects, func(e episode.Effect) bool { return e.Verb >= episode.Create }),
		})
	}
	return set
}

// newWork returns the work of some commits, without a summary.
func (a *Advisor) newWork(ctx context.Context, commits []*episode.Transaction, exactness Exactness) (*Work, error) {
	selection, err := SelectionOf(ctx, a.Source.Pages, a.setOf(commits), exactness)
	if err != nil {
		return nil, err
	}
	return &Work{
		Count: len(commits), First: commits[0].Time, Last: commits[len(commits)-1].Time,
		Selection: selection, Show: "everpage changes " + selection.String() + a.Flags, members: commits,
	}, nil
}

func (w *Work) period() string { return "from " + toSecond(w.First) + " to " + toSecond(w.Last) }

// includes reports whether a work has all transactions of another.
func (w *Work) includes(o *Work) bool {
	return !slices.ContainsFunc(o.members, func(t *episode.Transaction) bool {
		_, found := slices.BinarySearchFunc(w.members, t.End, func(m *episode.Transaction, end pg.LSN) int { return cmp.Compare(m.End, end) })
		return !found
	})
}

// addSeries offers a job, without and with its companions. The undo includes those if the surroundings show that the
// application does not cause them otherwise.
func (h *history) addSeries(ctx context.Context, r *Around, job *episode.Job) error {
	exactness := Exact
	if job.Recurs {
		exactness = Inexact
	}
	members, err := h.newWork(ctx, job.Members, exactness)
	if err != nil {
		return err
	}
	members.Summary = fmt.Sprintf("It is one of a series of %d transactions %s: %s", members.Count, members.period(), pg.Text(job.Shape.String()))
	members.Notes = seriesNotes(job)
	if job.Recurs {
		members.Span = h.spanOfSeries(job)
		members.Notes = append(members.Notes,
			"such transactions also occur before or after the series, so it may include intended ones, or be only a part of the job",
			fmt.Sprintf("to select by values instead, use %s --matching CONDITION", members.Span))
	}
	r.Series = members
	r.job = members
	if len(job.Companions) == 0 {
		return nil
	}
	companionsRecur := slices.ContainsFunc(job.Companions, func(g episode.Group) bool { return g.Recurs })
	if companionsRecur {
		exactness = Inexact
	}
	all, err := h.newWork(ctx, job.WithCompanions(), exactness)
	if err != nil {
		return err
	}
	all.Summary = fmt.Sprintf("With %d more that began and ended with the series: %s", all.Count-members.Count, describeGroups(job.Companions, job.Shape))
	if companionsRecur {
		all.Notes = append(all.Notes, "some of those also occur at other times, so this may include the application's own work")
	} else if !job.OpenStart || !job.OpenEnd {
		r.job = all
	}
	r.WithCompanions = all
	return nil
}

// spanOfSeries selects all transactions in the time of a job that share its most destructive write.
func (h *history) spanOfSeries(job *episode.Job) Selection {
	w := slices.MaxFunc(job.Shape.Writes, func(a, b episode.Activity) int { return cmp.Compare(a.Verb, b.Verb) })
	return h.spanOf(episode.Run{Activity: w, Bucket: job.During})
}

// seriesNotes says how a job may differ from an accident.
func seriesNotes(job *episode.Job) (notes []string) {
	if job.OpenStart {
		notes = append(notes, "nothing precedes the series in the history, so it may have begun earlier")
	}
	if job.OpenEnd && time.Since(job.Members[len(job.Members)-1].Time) <= job.Margin+aroundTimeout {
		notes = append(notes, "the series lasts to the end of the history, so it may still be running")
	}
	if job.Crowded {
		notes = append(notes, "too many other transactions ran meanwhile to tell whether some belong to the series")
	}
	if len(job.Variants) > 0 {
		notes = append(notes, "this includes: "+describeGroups(job.Variants, job.Shape))
	}
	if groups := slices.Concat(job.Adjoining, job.LeftOut); len(groups) > 0 {
		notes = append(notes, "this leaves out: "+describeGroups(groups, job.Shape))
	}
	return notes
}

// spanAround returns the history within some time of a seed.
func (a *Advisor) spanAround(ctx context.Context, seed *episode.Transaction, reach time.Duration) (rowout.Span, error) {
	span, err := a.Preceding(ctx, a.Source.Pages, rowout.Span{Branch: a.Now.Branch, From: seed.Start}, seed.Time.Add(-reach))
	if err != nil {
		return span, err
	}
	span.To = a.Now.LSN
	span.ToTime = seed.Time.Add(min(max(time.Since(seed.Time), 0), reach))
	if time.Since(seed.Time) < reach {
		return span, nil
	}
	rest, err := a.Preceding(ctx, a.Source.Pages, rowout.Span{Branch: a.Now.Branch, From: a.Now.LSN}, span.ToTime)
	if err != nil {
		return span, err
	}
	if rest.From >= seed.End { // otherwise the history does not have that time
		span.To = rest.From
	}
	return span, nil
}

// mayBeStep reports whether there is DDL at or near the seed, or whether it is one of several large transactions.
func (a *Advisor) mayBeStep(ctx context.Context, seed *episode.Transaction) (bool, error) {
	span, err := a.spanAround(ctx, seed, stepReach)
	if err != nil {
		return false, err
	}
	notes, err := a.Source.Pages.Notable(ctx, pageapi.Position{Branch: span.Branch, LSN: span.To}, span.From, MinRows)
	if err != nil {
		return false, err
	}
	hasDDL := slices.ContainsFunc(notes.Transactions, func(t pageapi.NotableTransaction) bool { return t.DDL })
	isLarge := slices.ContainsFunc(notes.Transactions, func(t pageapi.NotableTransaction) bool { return t.End == seed.End })
	return hasDDL || (isLarge && len(notes.Transactions) > 1), nil
}

// addSteps offers the episode of the seed, unless that is the seed alone or has been offered as a series. If it is a job that
// extends the series, the undo becomes that of the list.
func (a *Advisor) addSteps(ctx context.Context, r *Around, seed *episode.Transaction, job *episode.Job) error {
	span, err := a.spanAround(ctx, seed, episodeReach)
	if err != nil {
		return err
	}
	list, err := Notable(ctx, a.Source.Pages, span, MinRows, func(int, int) {})
	if err != nil {
		return err
	}
	f, err := a.search(ctx, list)
	if err != nil {
		return err
	}
	index := slices.IndexFunc(f.Episodes, func(e *episode.Episode) bool {
		return len(e.Members) > 1 && slices.ContainsFunc(e.Members, func(t *episode.Transaction) bool { return t.End == seed.End })
	})
	if index < 0 {
		return nil
	}
	e := f.Episodes[index]
	if job.Covers(e) {
		return nil
	}
	steps, err := a.newWork(ctx, e.Members, exactnessOf(e))
	if err != nil {
		return err
	}
	if slices.ContainsFunc([]*Work{r.Series, r.WithCompanions}, func(w *Work) bool { return w != nil && w.Count == steps.Count && w.includes(steps) }) {
		return nil
	}
	steps.Summary = fmt.Sprintf("It is one of %d steps that ran together %s: %s", steps.Count, steps.period(), strings.Join(abridge(describeCounts(e.Counts)), "; "))
	steps.Notes = f.caveats(e)
	if e.Run != nil {
		steps.Notes = append(steps.Notes, "the steps were selected by their tables and times, whichever columns they changed")
	}
	r.Steps = steps
	mayMixColumns := e.Run != nil && e.Run.Verb == episode.Update
	if e.Job && (r.job == nil || (steps.includes(r.job) && !mayMixColumns)) {
		r.job = steps
	}
	return nil
}
