package changelist

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/episode"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/schema/objects"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file runs the search of package episode for a list, and describes its episodes as incidents, and its routine in
// phrases. The node's alert on unusual transactions needs only Advisor.MarkRoutine.

// findings is the episodes of a list's span.
type findings struct {
	*history
	*episode.Result
	described map[pg.LSN]*Transaction // the transactions whose rows are counted, by the ends of their commit records
	allNotes  []*episode.Transaction  // those with notes in all the history that was read
}

// search finds the episodes in a list's span, and sets Status and Routine of the list's transactions.
//
// For the list of one table, it also reads the notes of the whole span, and keeps only those members of episodes that are
// in the list. The list's transactions without notes go to the search as evidence of their own.
func (a *Advisor) search(ctx context.Context, l *List) (*findings, error) {
	return a.searchBy(ctx, l, (*episode.Search).Find)
}

func (a *Advisor) searchBy(ctx context.Context, l *List, find func(*episode.Search, context.Context) (*episode.Result, error)) (*findings, error) {
	marks, err := undomark.Read(ctx, a.Source.Pages, a.Now, l.From)
	if err != nil {
		return nil, err
	}
	h := newHistory(a, l)
	h.marks = marks
	h.optional = true
	if l.ofTable { // an episode extends to other tables
		notable, err := Notable(ctx, a.Source.Pages, l.Span, MinRows, func(int, int) {})
		if err == nil {
			h.notes = notable.noted
		} else if pageapi.CodeOf(err) != pageapi.Invalid { // an older release takes no notes
			return nil, err
		}
	}
	f := &findings{history: h, described: map[pg.LSN]*Transaction{}}
	for i := range h.notes {
		t := &h.notes[i]
		t.Status = statusOf(marks, t.member(l.Branch))
		f.described[t.Commit] = t
	}
	search := episode.Search{History: f, Span: episode.Bucket{Start: l.From, End: l.To, First: l.FromTime, Last: l.ToTime}, IsRecord: isMigrationTable}
	for i := range l.Transactions {
		t := &l.Transactions[i]
		t.Status = statusOf(marks, t.member(l.Branch))
		if f.described[t.Commit] == nil {
			f.described[t.Commit] = t
			search.OfTable = append(search.OfTable, t.shape())
		}
	}
	if l.ofTable {
		search.Wanted = func(t *episode.Transaction) bool { return l.index(t.End) >= 0 }
		search.OnlyWanted = true
	}
	if f.Result, err = find(&search, ctx); err != nil {
		return nil, err
	}
	for i := range l.Transactions {
		l.Transactions[i].Routine = f.Routine[l.Transactions[i].Commit]
	}
	return f, nil
}

// MarkRoutine labels the undos and the routine of a list.
func (a *Advisor) MarkRoutine(ctx context.Context, l *List) error {
	_, err := a.searchBy(ctx, l, (*episode.Search).FindRoutine)
	return err
}

// kindOf returns the value of Incident.Kind for an episode.
//
// e.Worst is its most harmful verb; only DropDatabase exceeds Drop. e.Run is set for a job of small transactions, and
// e.Load if it created and filled tables, as a dump does.
func kindOf(e *episode.Episode) string {
	switch {
	case e.Worst == episode.Truncate:
		return "truncate"
	case e.Worst >= episode.Drop:
		return "drop"
	case e.Run != nil:
		return "run"
	case e.Load, e.Modified >= MinRows:
		return "mass_change"
	}
	return "change"
}

// newIncident returns what an episode tells by itself. complete adds the rest.
func (f *findings) newIncident(e *episode.Episode) *Incident {
	i := &Incident{Kind: kindOf(e), Time: e.First, LastTime: e.Last, Database: e.Database, Count: e.Count, LostRows: e.Lost, episode: e}
	for _, m := range e.Members {
		t := f.described[m.End]
		i.members = append(i.members, &rowchange.Transaction{
			XID: m.XID, Branch: f.list.Branch, Start: m.Start, End: m.End, Time: pg.TimestampOf(m.Time),
			KnownWithoutDDL: t == nil || (len(t.Events) == 0 && !t.Partial), // spares the outline a comparison of the catalogs
		})
	}
	return i
}

// complete adds the totals, the commands, the summary and the notes of an incident that is to be listed. Without withUndo,
// it makes an outline only if the events do not tell which objects changed.
func (f *findings) complete(ctx context.Context, i *Incident, withUndo bool) error {
	e := i.episode
	events := f.addTotals(i)
	var reads errgroup.Group // with empty caches, both mostly wait for the disk
	reads.Go(func() error { return f.addSizes(ctx, i) })
	if !e.InEffect() || !e.Doubtful() { // a doubtful candidate got its commands when it was examined
		reads.Go(func() error { return f.addCommands(ctx, i, withUndo || slices.ContainsFunc(events, isVague)) })
	}
	if err := reads.Wait(); err != nil {
		return err
	}
	if i.objects != nil && i.Kind == "change" && e.Worst != episode.Retype && len(objects.Labels(i.objects.Destroyed)) > 0 {
		i.Kind = "drop"
	}
	i.Summary = i.summarize(events)
	// Neither gets an undo: a Refused incident cannot be reverted, and a settled one is undone or is itself an undo.
	if i.State == Refused || i.settled() {
		return nil
	}
	i.caveats = f.caveats(e)
	i.repaired = f.repairedLoss(i)
	if i.repaired == "" && len(f.list.candidates) == 1 {
		earlier, err := f.earlierCandidate(ctx, e)
		if err != nil {
			return err
		}
		i.repaired = earlier
	}
	i.addNotes(i.caveats...)
	i.addNotes(f.doubts(i)...)
	return nil
}

// addCommands sets an incident's selection, its status and the command that shows it. withUndo adds an outline, which
// yields the undo and what the members did to definitions.
func (f *findings) addCommands(ctx context.Context, i *Incident, withUndo bool) error {
	selection, err := SelectionOf(ctx, f.Source.Pages, &rowchange.Set{Branch: f.list.Branch, Transactions: i.members}, exactnessOf(i.episode))
	if err != nil {
		return err
	}
	i.Selection = selection
	// If the run's activity accounts for all members, the JSON gives its span and table beside the code, in place of
	// the IDs, for programs that know no codes.
	if e := i.episode; i.Kind == "run" && selection.Episode != "" && e.Counts[e.Run.Activity] >= e.Count {
		i.Selection = f.spanOf(episode.Run{Activity: e.Run.Activity, Bucket: e.Bucket})
		i.Selection.Episode = selection.Episode
	}
	i.Show = "everpage changes " + i.Selection.String() + f.Flags
	if withUndo {
		f.advise(ctx, i)
	} else {
		i.Status = statusOf(f.marks, i.members...)
	}
	return nil
}

func (i *Incident) includes(commit pg.LSN) bool {
	_, found := slices.BinarySearchFunc(i.members, commit, func(t *rowchange.Transaction, at pg.LSN) int { return cmp.Compare(t.End, at) })
	return found
}

func describeActivity(a episode.Activity) string {
	return a.Verb.String() + " " + cmp.Or(rowout.CatalogContents(a.Family), a.Family)
}

// byCount returns the most frequent activities first.
func byCount(counts map[episode.Activity]int64) []episode.Activity {
	return slices.SortedFunc(maps.Keys(counts), func(a, b episode.Activity) int {
		return cmp.Or(cmp.Compare(counts[b], counts[a]), cmp.Compare(describeActivity(a), describeActivity(b)))
	})
}

func describeCounts(counts map[episode.Activity]int64) (phrases []string) {
	for _, a := range byCount(counts) {
		if counts[a] == 1 {
			phrases = append(phrases, describeActivity(a))
		} else {
			phrases = append(phrases, fmt.Sprintf("%s (%d times)", describeActivity(a), counts[a]))
		}
	}
	return phrases
}

// spanOf selects all transactions with a run's activity, including routine ones.
func (h *history) spanOf(r episode.Run) Selection {
	kind, _, _ := strings.Cut(r.Verb.String(), " ")
	return Selection{From: max(r.Start, h.list.From), To: r.End, Touching: []string{cmp.Or(h.tables[r.Family], r.Family)}, Kinds: []string{kind}}
}

// addOtherRuns lists the unusual runs that are in no episode.
func (f *findings) addOtherRuns(l *List) {
	const maxRuns = 5 // more do not fit into their one line of a screen
	for _, r := range f.Runs {
		if len(l.otherRuns) >= maxRuns || (l.ofTable && l.index(r.End) < 0) {
			continue
		}
		run := &Incident{Kind: "run", Time: r.First.UTC(), Database: r.Database, Count: r.Count, Selection: f.spanOf(r), Status: Status{State: Open}}
		run.Summary = describeCounts(map[episode.Activity]int64{r.Activity: r.Count})[0]
		run.Show = "everpage changes " + run.Selection.String() + f.Flags
		run.Command = "everpage undo " + run.Selection.String() + f.Flags
		run.addNotes("this may be normal work, and the ends of the run are estimates")
		l.Runs = append(l.Runs, run)
		l.otherRuns = append(l.otherRuns, run)
		if r.Verb != episode.Insert {
			l.runCommands = append(l.runCommands, run.Show)
		}
	}
	slices.SortStableFunc(l.Runs, func(a, b *Incident) int { return a.Time.Compare(b.Time) })
}

// routine returns the phrases of List.Routine. It counts the routine transactions by their first effects, and names the
// tables that have steady small writes.
func (f *findings) routine(l *List) []string {
	counts := map[episode.Activity]int64{}
	for i := range l.Transactions {
		if t := &l.Transactions[i]; t.Routine {
			a := t.shape().Effects[0].Activity
			a.Verb = min(a.Verb, episode.Create) // all DDL on a family shares one phrase
			counts[a]++
		}
	}
	phrases := append([]string{}, describeCounts(counts)...)
	var steady []string
	for _, a := range f.Steady {
		if !l.ofTable && !slices.Contains(steady, a.Family) {
			steady = append(steady, a.Family)
		}
	}
	if len(steady) > 0 {
		phrases = append(phrases, "small writes to "+strings.Join(abridge(steady), ", "))
	}
	return phrases
}

// member returns the transaction as an element of a rowchange.Set.
func (t *Transaction) member(branch uint32) *rowchange.Transaction {
	return &rowchange.Transaction{XID: t.XID, Branch: branch, Start: t.Before, End: t.Commit, Time: pg.TimestampOf(t.Time)}
}
