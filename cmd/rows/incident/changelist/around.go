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
	"everpage/cmd/rows/incident/series"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file tells the view of one transaction, the seed, which larger work it may be part of. There are two kinds: a series
// of alike transactions (package series), and the unlike steps of a migration or a load, which are an episode. Each is
// offered with the command that shows it, and the user chooses.

const (
	// aroundTimeout bounds the searches where reads are slow, as from an object store. The rows matter more.
	aroundTimeout = 20 * time.Second
	// stepReach is how near DDL or a large transaction must be for the seed to be worth a search for episodes.
	stepReach = 5 * time.Minute
	// episodeReach makes that search cover a day, as the list does.
	episodeReach = 12 * time.Hour
	// groupsNamed is how many shapes fit a sentence.
	groupsNamed = 3
)

// Around is the work around a seed.
type Around struct {
	Series         *Work `json:"series,omitempty"`
	WithCompanions *Work `json:"series_with_companions,omitempty"`
	Steps          *Work `json:"steps,omitempty"`

	Notes []string `json:"-"` // why this history allows no search
	alone bool     // the seed wrote rows, and no series was found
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

// Around searches the neighborhood of a transaction. It requires a.Preceding. With an error, it returns what it had
// found until then.
func (a *Advisor) Around(ctx context.Context, t *rowchange.Transaction) (*Around, error) {
	limit := max(aroundTimeout, a.Timeout)
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	r := &Around{}
	err := a.fillAround(ctx, r, t)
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
	stored, seed, err := series.Open(ctx, a.Source.Pages, retained.From, a.Now, t.End)
	if errors.Is(err, series.ErrLimit) {
		r.Notes = append(r.Notes, "could not search for transactions that belong to this one: an older release ingested or serves that history")
		return nil
	}
	if err != nil {
		return err
	}
	if !seed.DDL && len(seed.Writes) == 0 { // such as an undo
		return nil
	}
	found, err := series.Find(ctx, stored, seed)
	if err != nil {
		return err
	}
	switch found.Outcome {
	case series.Alone:
		r.alone = !seed.DDL
	case series.Found:
		if err := a.addSeries(ctx, r, found, stored.Database); err != nil {
			return err
		}
	case series.Endless:
		r.Series = &Work{
			Summary: "Similar transactions do not end within the part of the history that was searched: " + pg.Text(found.Shape.String()),
			Notes:   []string{"they may be the application's own; --from, --to, --touching and --matching select some of them"},
		}
		return a.addSteps(ctx, r, seed) // a job of that size is an episode
	}
	possible, err := a.mayBeStep(ctx, seed)
	if err != nil || !possible {
		return err
	}
	return a.addSteps(ctx, r, seed)
}

// newWork returns the work of some commits, without a summary.
func (a *Advisor) newWork(ctx context.Context, commits []series.Commit) (*Work, error) {
	set := &rowchange.Set{Branch: a.Now.Branch}
	for _, c := range commits {
		set.Transactions = append(set.Transactions, &rowchange.Transaction{XID: c.XID, Branch: set.Branch, Start: c.Start, End: c.End})
	}
	selection, err := SelectionOf(ctx, a.Source.Pages, set)
	if err != nil {
		return nil, err
	}
	return &Work{
		Count: len(commits), First: commits[0].Time, Last: commits[len(commits)-1].Time,
		Selection: selection, Show: "everpage changes " + selection.String() + a.Flags,
	}, nil
}

func (w *Work) period() string { return "from " + toSecond(w.First) + " to " + toSecond(w.Last) }

func (a *Advisor) addSeries(ctx context.Context, r *Around, s *series.Series, database string) error {
	members, err := a.newWork(ctx, s.Members)
	if err != nil {
		return err
	}
	members.Summary = fmt.Sprintf("It is one of a series of %d transactions %s: %s", members.Count, members.period(), pg.Text(s.Shape.String()))
	members.Notes = seriesNotes(s)
	if s.Recurs {
		members.Span = spanOfSeries(s, database)
		members.Notes = append(members.Notes,
			"such transactions also occur before or after the series, so it may include intended ones, or be only a part of the job",
			fmt.Sprintf("to select by values instead, use %s --matching CONDITION", members.Span))
	}
	r.Series = members
	if len(s.Companions) == 0 {
		return nil
	}
	all, err := a.newWork(ctx, s.WithCompanions())
	if err != nil {
		return err
	}
	all.Summary = fmt.Sprintf("With %d more that began and ended with the series: %s", all.Count-members.Count, describeGroups(s.Companions, s.Shape))
	if slices.ContainsFunc(s.Companions, func(g series.Group) bool { return g.Recurs }) {
		all.Notes = append(all.Notes, "some of those also occur at other times, so this may include the application's own work")
	}
	r.WithCompanions = all
	return nil
}

// spanOfSeries selects all transactions in the time of a series that share its most destructive write.
func spanOfSeries(s *series.Series, database string) Selection {
	w := slices.MaxFunc(s.Shape.Writes, func(a, b series.Write) int { return cmp.Compare(a.Kind, b.Kind) })
	kind, _, _ := strings.Cut(w.String(), " ")
	return Selection{From: s.From, To: s.To, Touching: []string{FullName(database, w.Table)}, Kinds: []string{kind}}
}

// seriesNotes says how a series may differ from an accident.
func seriesNotes(s *series.Series) (notes []string) {
	if s.OpenStart {
		notes = append(notes, "nothing precedes the series in the history, so it may have begun earlier")
	}
	if s.OpenEnd && time.Since(s.Members[len(s.Members)-1].Time) <= s.Pause+aroundTimeout {
		notes = append(notes, "the series lasts to the end of the history, so it may still be running")
	}
	if s.Crowded {
		notes = append(notes, "too many other transactions ran meanwhile to tell whether some belong to the series")
	}
	if len(s.Variants) > 0 {
		notes = append(notes, "this includes: "+describeGroups(s.Variants, s.Shape))
	}
	if len(s.LeftOut) > 0 {
		notes = append(notes, "this leaves out: "+describeGroups(s.LeftOut, s.Shape))
	}
	return notes
}

func describeGroups(groups []series.Group, known series.Shape) string {
	var phrases []string
	for _, g := range groups[:min(len(groups), groupsNamed)] {
		which := fmt.Sprint("transaction ", g.Commits[0].XID)
		if len(g.Commits) > 1 {
			which = fmt.Sprintf("%d transactions such as %d", len(g.Commits), g.Commits[0].XID)
		}
		phrases = append(phrases, pg.Text(g.Shape.Beside(known))+" in "+which)
	}
	if len(groups) > groupsNamed {
		phrases = append(phrases, fmt.Sprintf("and %d more kinds", len(groups)-groupsNamed))
	}
	return strings.Join(phrases, "; ")
}

// spanAround returns the history within some time of a seed.
func (a *Advisor) spanAround(ctx context.Context, seed series.Commit, reach time.Duration) (rowout.Span, error) {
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
func (a *Advisor) mayBeStep(ctx context.Context, seed series.Commit) (bool, error) {
	span, err := a.spanAround(ctx, seed, stepReach)
	if err != nil {
		return false, err
	}
	notes, err := a.Source.Pages.Notable(ctx, pageapi.Position{Branch: span.Branch, LSN: span.To}, span.From, MinRows)
	if err != nil {
		return false, err
	}
	hasDDL := slices.ContainsFunc(notes.Transactions, func(t pageapi.NotableTransaction) bool { return t.DDL })
	return hasDDL || (seed.Rows > 0 && len(notes.Transactions) > 1), nil
}

// addSteps offers the episode of the seed, unless that is the seed alone or has been offered as a series.
func (a *Advisor) addSteps(ctx context.Context, r *Around, seed series.Commit) error {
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
	// A run of small transactions is the series again, but with the traffic that changed other columns.
	if e.Run != nil && e.Worst < episode.Create && (r.Series == nil || r.Series.Show != "") {
		return nil
	}
	var commits []series.Commit
	for _, t := range e.Members {
		commits = append(commits, series.Commit{XID: t.XID, Start: t.Start, End: t.End, Time: t.Time})
	}
	steps, err := a.newWork(ctx, commits)
	if err != nil {
		return err
	}
	if slices.ContainsFunc([]*Work{r.Series, r.WithCompanions}, func(w *Work) bool { return w != nil && w.Show == steps.Show }) {
		return nil
	}
	steps.Summary = fmt.Sprintf("It is one of %d steps that ran together %s: %s", steps.Count, steps.period(), strings.Join(abridge(describeCounts(e.Counts)), "; "))
	steps.Notes = f.caveats(e)
	if e.Run != nil {
		steps.Notes = append(steps.Notes, "the steps were selected by their tables and times, whichever columns they changed")
	}
	r.Steps = steps
	return nil
}
