package changelist

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/incident/episode"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/schema/objects"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file runs the search of package episode for a list, and turns the episodes into incidents with summaries,
// commands and caveats. "everpage changes" calls Advisor.Annotate. The node's alert on unusual transactions needs only
// Advisor.MarkRoutine.

// findings is the episodes of a list's span.
type findings struct {
	*history
	*episode.Result
	described map[pg.LSN]*Transaction // the transactions whose rows are counted, by the ends of their commit records
}

// search finds the episodes in a list's span, and sets Status and Routine of the list's transactions.
//
// For the list of one table, it also reads the notes of the whole span, and keeps only the episodes that have a member
// in the list. The list's transactions without notes go to the search as evidence of their own.
func (a *Advisor) search(ctx context.Context, l *List) (*findings, error) {
	marks, err := undomark.Read(ctx, a.Source.Pages, a.Now, l.From)
	if err != nil {
		return nil, err
	}
	h := &history{Advisor: a, list: l, notes: l.noted, marks: marks, files: map[pg.RelFileLocator]episode.Effect{}, tables: map[string]string{}}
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
	search := episode.Search{History: h, Span: episode.Bucket{Start: l.From, End: l.To, First: l.FromTime, Last: l.ToTime}, IsRecord: isMigrationTable}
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
	}
	if f.Result, err = search.Find(ctx); err != nil {
		return nil, err
	}
	for i := range l.Transactions {
		l.Transactions[i].Routine = f.Routine[l.Transactions[i].Commit]
	}
	return f, nil
}

// MarkRoutine labels the undos and the routine of a list, and suggests nothing.
func (a *Advisor) MarkRoutine(ctx context.Context, l *List) error {
	_, err := a.search(ctx, l)
	return err
}

// Annotate labels a list as MarkRoutine does, and adds its runs, its incidents and the commands for the first of those.
// Unless all is set, it stops after a few incidents, since an outline with DDL reads the catalogs whole.
func (a *Advisor) Annotate(ctx context.Context, l *List, all bool) error {
	const maxIncidents = 10
	f, err := a.search(ctx, l)
	if err != nil {
		return err
	}
	// The likeliest episodes come first, and the undone ones, which are no longer InEffect, last.
	for _, e := range f.Episodes {
		if len(l.Incidents) == maxIncidents || (!all && (len(l.Incidents) == incidentsShown || e.Members[0].Standing != episode.InEffect)) {
			break
		}
		i, err := f.incident(ctx, e)
		if err != nil {
			return err
		}
		if i.isHarmless() {
			continue
		}
		l.Incidents = append(l.Incidents, i)
		if i.Kind == "run" {
			l.Runs = append(l.Runs, i)
		}
	}
	for _, i := range l.Incidents {
		i.noteNeighbors(l.Incidents)
	}
	f.addOtherRuns(l)
	l.Routine = f.routine(l)
	l.known = f.Known
	if len(l.Incidents) > 0 && l.Incidents[0].Command != "" {
		if i := l.Incidents[0]; i.State != Refused {
			l.Next = append(l.Next, "everpage changes "+i.Selection.String()+a.Flags)
		}
		l.Next = append(l.Next, l.Incidents[0].Command)
	}
	return ctx.Err()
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

// incident makes the incident of an episode. Its summary adds up the events and rows of the described members. The rows
// of the other members were never counted, so it gives the number of their writes by activity.
func (f *findings) incident(ctx context.Context, e *episode.Episode) (_ *Incident, err error) {
	i := &Incident{Kind: kindOf(e), Time: e.First, Database: e.Database, Count: e.Count, episode: e}
	sum := &Transaction{}
	uncounted := map[episode.Activity]int64{}
	for _, m := range e.Members {
		t := f.described[m.End]
		// Plain says that the member ran no DDL, which spares the outline a comparison of the catalogs.
		i.members = append(i.members, &rowchange.Transaction{
			XID: m.XID, Branch: f.list.Branch, Start: m.Start, End: m.End, Time: pg.TimestampOf(m.Time),
			KnownWithoutDDL: t == nil || (len(t.Events) == 0 && !t.Partial),
		})
		if t == nil {
			for _, effect := range m.Effects {
				uncounted[effect.Activity]++
			}
			continue
		}
		sum.Events = append(sum.Events, t.Events...)
		for _, c := range t.Tables {
			sum.add(c)
		}
	}
	if i.Selection, err = SelectionOf(ctx, f.Source.Pages, &rowchange.Set{Branch: f.list.Branch, Transactions: i.members}); err != nil {
		return nil, err
	}
	// If the run's activity accounts for all members, the JSON gives its span and table beside the code, in place of
	// the IDs.
	if i.Kind == "run" && i.Selection.Episode != "" && e.Counts[e.Run.Activity] >= e.Count { // for programs that know no codes
		code := i.Selection.Episode
		i.Selection = f.spanOf(episode.Run{Activity: e.Run.Activity, Bucket: e.Bucket})
		i.Selection.Episode = code
	}
	f.advise(ctx, i)
	// advise has set i.objects to what the members did to definitions, unless the outline failed.
	if i.objects != nil {
		sum.Objects = i.objects.Describe()
		if i.Kind == "change" && e.Worst != episode.Retype && len(objects.Labels(i.objects.Destroyed)) > 0 {
			i.Kind = "drop"
		}
	}
	i.Summary = strings.Join(abridge(slices.Concat(sum.phrases(), describeCounts(uncounted))), "; ")
	// Neither gets an undo: a Refused incident cannot be reverted, and a settled one is undone or is itself an undo.
	if i.State != Refused && !i.settled() {
		i.addNotes(f.caveats(e)...)
	}
	return i, nil
}

func (i *Incident) includes(commit pg.LSN) bool {
	_, found := slices.BinarySearchFunc(i.members, commit, func(t *rowchange.Transaction, at pg.LSN) int { return cmp.Compare(t.End, at) })
	return found
}

// isHarmless reports whether the outline has cleared DDL that might have replaced a definition, such as a GRANT. An
// episode is Doubtful if such DDL is its only sign of harm.
func (i *Incident) isHarmless() bool {
	if i.objects == nil || !i.episode.Doubtful() {
		return false
	}
	return len(objects.Labels(i.objects.Destroyed))+len(i.objects.Revoked)+len(i.objects.Redefined) == 0
}

var verbPhrases = map[episode.Verb]string{episode.Insert: "insert into", episode.Update: "update", episode.Delete: "delete from"}

func describeActivity(a episode.Activity) string {
	return cmp.Or(verbPhrases[a.Verb], "DDL on") + " " + a.Family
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
func (f *findings) spanOf(r episode.Run) Selection {
	kind, _, _ := strings.Cut(verbPhrases[r.Verb], " ")
	return Selection{From: max(r.Start, f.list.From), To: r.End, Touching: []string{cmp.Or(f.tables[r.Family], r.Family)}, Kinds: []string{kind}}
}

// caveats describes how the members of an episode may differ from an accident.
func (f *findings) caveats(e *episode.Episode) (notes []string) {
	switch {
	// e.Normal estimates how many members are routine transactions.
	case e.Normal >= 0.5 && e.Run != nil:
		notes = append(notes, fmt.Sprintf("this also selects about %.0f routine transactions that look alike; --touching with --matching can exclude them", e.Normal))
	case e.Normal >= 0.05, e.Estimated:
		notes = append(notes, "routine transactions look like its small ones, so the selection may be inexact; check its rows")
	}
	if len(e.LeftOut) > 0 {
		var names []string
		for _, a := range e.LeftOut {
			names = append(names, describeActivity(a))
		}
		notes = append(notes, "this leaves out transactions that may belong to it: "+strings.Join(abridge(names), ", "))
	}
	// A job may still be running if it has been silent for at most three of its average gaps.
	pause := max(5*time.Second, 3*e.Last.Sub(e.First)/time.Duration(e.Count))
	switch {
	case e.Cut:
		notes = append(notes, "the job may have begun before the searched span; an earlier --from finds all of it")
	case e.Job && f.list.ToTime.Sub(e.Last) <= pause:
		notes = append(notes, "the job lasts to the end of the searched span, so it may still be running")
	}
	switch {
	case !e.Known:
		notes = append(notes, "the history is too short to tell routine, so this may be intended, or lack small transactions")
	case f.Known-f.list.ToTime.Sub(e.First) < day: // f.Known is the length of the history that was read
		notes = append(notes, "less than a day of history precedes it, so it may be a daily job")
	}
	return notes
}

// noteNeighbors says if other incidents may be parts of the same accident.
func (i *Incident) noteNeighbors(all []*Incident) {
	var near []string
	for _, o := range all {
		if o != i && o.Database == i.Database && !o.settled() && o.episode.Distance(i.episode.Bucket) <= episode.Nearby {
			near = append(near, o.Selection.String())
		}
	}
	if len(near) > 0 && !i.settled() {
		i.addNotes("this leaves out other losses within five minutes of it: " + strings.Join(abridge(near), ", "))
	}
}

// addOtherRuns lists the unusual runs that are not suggested.
func (f *findings) addOtherRuns(l *List) {
	const maxRuns = 5
	for _, r := range f.Runs {
		if len(l.Runs) >= maxRuns || (l.ofTable && l.index(r.End) < 0) {
			continue
		}
		run := &Incident{Kind: "run", Time: r.First.UTC(), Database: r.Database, Count: r.Count, Selection: f.spanOf(r), Status: Status{State: Open}}
		run.Summary = describeCounts(map[episode.Activity]int64{r.Activity: r.Count})[0]
		run.Command = "everpage undo " + run.Selection.String() + f.Flags
		run.addNotes("this may be normal work, and the ends of the run are estimates")
		l.Runs = append(l.Runs, run)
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
