package changelist

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/cmd/internal/rows/rowchange"
	"everpage/cmd/internal/rows/rowout"
	"everpage/cmd/internal/rows/undomark"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// These bound the cost of the search for runs.
const (
	intervals     = 256
	maxCandidates = 32
	maxRuns       = 5
	maxScanned    = 200_000 // commits for each run
	maxClassScans = 32
)

// activity is one kind of write to one table or partition tree.
type activity struct {
	table relationID
	kind  pageapi.WriteKinds
}

// candidate is a period in which an activity was unusually frequent.
type candidate struct {
	activity
	pageapi.WriteBucket
	normal  int64 // an estimate of its transactions that belong to the usual traffic
	outside int64 // the other transactions of the span with its activity
	routine bool  // it recurs, or the table is a queue

	envelope  pageapi.WriteBucket // the widest period that may belong to the same job
	magnified series              // its surroundings, in narrow intervals
	resumed   pg.LSN              // if it was joined from several parts, the start of the last
	others    []string            // the spans of the other candidates with its activity
}

// caveats describes how the candidate's transactions may differ from those of a job.
func (c candidate) caveats(span rowout.Span) (notes []string) {
	if c.resumed != 0 {
		notes = append(notes, fmt.Sprintf("the run includes a pause; to select only its last part, use --from %s", c.resumed))
	}
	if len(c.others) > 0 {
		notes = append(notes, "this leaves out other runs of that kind: "+strings.Join(abridge(c.others), ", "))
	}
	e := c.envelope
	if more := e.Transactions - c.Transactions; more > 0 {
		notes = append(notes, fmt.Sprintf("this may be only a part of the job: --from %s --to %s adds %d of the %d such transactions left out",
			e.Start, e.End, more, max(more, c.outside)))
	} else if c.outside > 0 {
		notes = append(notes, fmt.Sprintf("the ends of the run are estimates: %d such transactions before or after it are left out", c.outside))
	}
	duration := between(e.First, e.Last)
	pause := max(maxPause, 10*duration/time.Duration(e.Transactions), min(duration/20, time.Minute)) // a slow end is inexact
	if e.First.Time().Sub(span.FromTime) <= pause {
		notes = append(notes, "the job may have begun before the searched span")
	}
	if span.ToTime.Sub(e.Last.Time()) <= pause {
		notes = append(notes, "the job lasts to the end of the searched span, so it may still be running")
	}
	normal := "any"
	if c.normal > 0 {
		normal = fmt.Sprint("about ", c.normal)
	}
	return append(notes, "this also selects "+normal+" normal transactions of that kind during the run, which --matching CONDITION can exclude")
}

// runFinder finds the runs of one span: many small transactions with the same activity.
type runFinder struct {
	*Advisor
	marks      *undomark.Marks
	tables     map[pg.RelFileLocator]relationID // zero for catalogs and TOAST
	classScans int
	traffic    pageapi.WriteBucket // the extent of all small transactions
}

func (a *Advisor) findRuns(ctx context.Context, l *List, marks *undomark.Marks) ([]*Incident, error) {
	f := &runFinder{Advisor: a, marks: marks, tables: map[pg.RelFileLocator]relationID{}}
	candidates, err := l.surges(ctx, f.rates)
	runs := []*Incident{}
	for err == nil && len(candidates) > 0 && len(runs) < maxRuns {
		var run *Incident
		var share map[activity]float64
		c := candidates[0]
		if run, share, err = f.describe(ctx, c); run != nil {
			run.addNotes(c.caveats(l.Span)...)
			runs = append(runs, run)
		}
		// Cascades and triggers cause surges in other tables, which belong to the same run.
		candidates = slices.DeleteFunc(candidates[1:], func(o candidate) bool {
			return o.Start < c.End && c.Start < o.End && share[o.activity]*float64(c.Transactions) >= float64(o.Transactions-o.normal)/2
		})
	}
	if pageapi.CodeOf(err) == pageapi.Corrupt {
		l.Notes, err = append(l.Notes, "could not search for runs of small transactions: "+err.Error()), nil
	}
	slices.SortFunc(runs, func(a, b *Incident) int { return a.Time.Compare(b.Time) })
	return runs, err
}

// rateReader returns the series of the tables in (from, to].
type rateReader func(ctx context.Context, from, to pg.LSN) (map[activity]series, *pageapi.WriteRates, error)

// surges returns the candidates, deletes first and then the largest.
func (l *List) surges(ctx context.Context, read rateReader) (found []candidate, err error) {
	const tooShort = 10 * time.Minute // for a span to show that deletes are normal
	all, rates, err := read(ctx, l.From, l.To)
	if err != nil {
		return nil, err
	}
	if len(rates.Gaps) > 0 && !l.ofTable {
		l.Notes = append(l.Notes, fmt.Sprintf("runs of small transactions before %s may be missing: an older release ingested or serves that history", rates.Gaps[len(rates.Gaps)-1].At))
	}
	length := max(l.ToTime.Sub(l.FromTime), rates.Width)
	for a, s := range all {
		// A job can fill most of a young history. Deletes that set in without inserts are therefore not their own norm.
		sum, inserts := s.total(), all[activity{a.table, pageapi.Inserts}].total().Transactions
		setIn := sum.First.Time().Sub(l.FromTime) > 10*between(sum.First, sum.Last)/time.Duration(max(sum.Transactions, 1))
		episodes := s.episodes(rates.Width, length, a.kind == pageapi.Deletes && setIn && inserts < sum.Transactions/2)
		if len(episodes) == 0 && a.kind == pageapi.Deletes && length < tooShort && sum.Transactions >= minRun {
			episodes = append(episodes, sum)
		}
		for n, e := range episodes {
			similar := slices.DeleteFunc(slices.Clone(episodes), func(o pageapi.WriteBucket) bool { return o.Transactions < e.Transactions/2 })
			if recurs := len(similar) > 3; !recurs || n == len(episodes)-1 {
				found = append(found, candidate{activity: a, WriteBucket: s.during(e, rates.Width).total(), routine: recurs})
			}
		}
	}
	// Of the tables of a cascade, the best to select by has the fewest normal transactions. Parents tend to be older.
	order := func(a, b candidate) int {
		return cmp.Or(cmp.Compare(b.kind, a.kind), cmp.Compare(b.Transactions-3*b.normal, a.Transactions-3*a.normal), cmp.Compare(a.table.oid, b.table.oid))
	}
	slices.SortStableFunc(found, order)
	found = found[:min(len(found), maxCandidates)]
	zoomed := map[[2]pg.LSN]map[activity]series{}
	for n := range found {
		c := &found[n]
		at := [2]pg.LSN{c.Start, c.End}
		if zoomed[at] == nil {
			if zoomed[at], _, err = read(ctx, c.Start, c.End); err != nil {
				return nil, err
			}
		}
		c.magnified = zoomed[at][c.activity]
		total, rest := all[c.activity].total().Transactions, length-between(c.First, c.Last)
		if s := c.magnified; len(s) > 0 && (total > c.Transactions || rest < maxPause) {
			c.WriteBucket, c.normal = s.trim(rest / time.Duration(max(total-c.Transactions, 1)))
		}
		inserts := zoomed[at][activity{c.table, pageapi.Inserts}].during(c.WriteBucket, 0).total().Transactions
		c.routine = c.routine || c.kind == pageapi.Deletes && inserts > c.Transactions*2/3 && inserts < c.Transactions*3/2
	}
	found, err = l.join(ctx, read, found)
	for n := range found {
		c := &found[n]
		elsewhere := all[c.activity].outside(c.magnified.total())
		if c.outside, c.envelope = all[c.activity].total().Transactions-c.Transactions, c.WriteBucket; len(elsewhere) > 0 || c.resumed != 0 {
			detailed := slices.Concat(elsewhere, c.magnified)
			slices.SortFunc(detailed, compareStarts)
			c.envelope = detailed.envelope(c.WriteBucket, elsewhere, rates.Width, length)
		}
		for _, o := range found {
			if o.activity == c.activity && o.Start != c.Start {
				c.others = append(c.others, fmt.Sprintf("--from %s --to %s", o.Start, o.End))
			}
		}
	}
	slices.SortStableFunc(found, order)
	return found, err
}

// join merges the candidates into which pauses have split a job, unless that would select much normal traffic.
func (l *List) join(ctx context.Context, read rateReader, parts []candidate) (jobs []candidate, _ error) {
	const maxInterruption = 15 * time.Minute
	slices.SortFunc(parts, func(a, b candidate) int { return compareStarts(a.WriteBucket, b.WriteBucket) })
	latest := map[activity]int{}
	for _, c := range parts {
		n, ok := latest[c.activity]
		isUndoBetween := func(t Transaction) bool { return len(t.Undoes) > 0 && jobs[n].Start < t.Commit && t.Commit <= c.Start }
		if ok && jobs[n].routine == c.routine && between(jobs[n].Last, c.First) <= maxInterruption && !slices.ContainsFunc(l.Transactions, isUndoBetween) {
			job := &jobs[n]
			all, _, err := read(ctx, job.Start, max(job.End, c.End))
			if err != nil {
				return nil, err
			}
			whole := all[c.activity].total()
			if added := whole.Transactions - job.Transactions - c.Transactions; added <= min(job.Transactions, c.Transactions)/10 {
				if c.Start >= job.End { // otherwise both were trimmed to overlapping periods
					job.resumed, job.normal = c.Start, job.normal+added+c.normal
				}
				job.WriteBucket, job.magnified = whole, slices.Concat(job.magnified, c.magnified.outside(job.magnified.total()))
				continue
			}
		}
		latest[c.activity], jobs = len(jobs), append(jobs, c)
	}
	return jobs, nil
}

// rates is a rateReader.
func (f *runFinder) rates(ctx context.Context, from, to pg.LSN) (map[activity]series, *pageapi.WriteRates, error) {
	rates, err := f.Source.Pages.WriteRates(ctx, pageapi.Position{Branch: f.Now.Branch, LSN: to}, from, intervals)
	if err != nil {
		return nil, nil, err
	}
	all, writes := map[activity]series{}, map[pg.Oid]int64{}
	for _, s := range rates.Series {
		sum := series(s.Buckets).total()
		writes[s.File.DB] += sum.Transactions
		f.traffic.First, f.traffic.Last = min(cmp.Or(f.traffic.First, sum.First), sum.First), max(f.traffic.Last, sum.Last)
	}
	slices.SortStableFunc(rates.Series, func(a, b pageapi.WriteSeries) int {
		return cmp.Compare(series(b.Buckets).total().Transactions, series(a.Buckets).total().Transactions)
	})
	for _, s := range rates.Series {
		if _, known := f.tables[s.File]; !known && s.File.DB != 0 && writes[s.File.DB] >= minRun && f.classScans < maxClassScans {
			f.tables[s.File] = relationID{}
			if err := f.readTables(ctx, s.File.DB, series(s.Buckets).total().End); err != nil {
				return nil, nil, err
			}
		}
		if a := (activity{f.tables[s.File], s.Kinds}); a.table.oid != 0 {
			all[a] = append(all[a], s.Buckets...)
		}
	}
	for _, s := range all {
		slices.SortFunc(s, compareStarts)
	}
	return all, rates, nil
}

func (f *runFinder) names(ctx context.Context, at pg.LSN) (*pgcatalog.Names, error) {
	return pgcatalog.OpenNames(ctx, datadir.CatalogSource(f.Source.Pages.Past(f.Now.Branch)), at)
}

// readTables maps the files that a database has at an LSN to the roots of their partition trees.
func (f *runFinder) readTables(ctx context.Context, db pg.Oid, at pg.LSN) error {
	f.classScans++
	names, err := f.names(ctx, at)
	if err != nil {
		return err
	}
	relations, err := names.Relations(ctx, db)
	for _, r := range relations {
		root := r
		for relations[root.Parent] != nil {
			root = relations[root.Parent]
		}
		if f.tables[r.File] = (relationID{}); r.Kind == 'r' && r.Oid >= pg.FirstNormalOid {
			f.tables[r.File] = relationID{db, root.Oid}
		}
	}
	return err
}

// describe reads the transactions of a candidate. It also returns the share of them that had each activity.
func (f *runFinder) describe(ctx context.Context, c candidate) (_ *Incident, share map[activity]float64, err error) {
	i, share, scanned := &Incident{Kind: "run", Time: c.First.Time().UTC(), until: c.Last.Time()}, map[activity]float64{}, 0
	kinds := map[pageapi.WriteKinds]string{pageapi.Inserts: "insert into", pageapi.Updates: "update", pageapi.Deletes: "delete from"}
	writes := map[pageapi.FileWrites]float64{}
	err = f.scan(ctx, c.Start, c.End, func(w pageapi.CommitWrites, t *rowchange.Transaction) error {
		if scanned++; scanned > maxScanned {
			i.Count = max(i.Count, c.Transactions)
			return errEnough
		}
		if f.marks.Of(t.XID) == nil && slices.ContainsFunc(w.Files, func(w pageapi.FileWrites) bool { return f.tables[w.File] == c.table && w.Kinds&c.kind != 0 }) {
			i.members, i.Count = append(i.members, t), i.Count+1
			for _, file := range w.Files {
				writes[file]++
			}
		}
		return nil
	})
	if err != nil || i.Count < minRun || len(i.members) == 0 {
		return nil, nil, err
	}
	for file, n := range writes {
		for kind := range kinds {
			share[activity{f.tables[file.File], file.Kinds & kind}] += n
		}
	}
	updated := 0
	for a := range share {
		if share[a] /= float64(len(i.members)); a.kind == pageapi.Updates && share[a] > 0.5 {
			updated++
		}
	}
	switch {
	case c.routine:
	case c.kind == pageapi.Deletes:
		i.suspicion = likely
	case c.kind == pageapi.Updates && updated == 1 && between(f.traffic.First, c.First) > maxPause && between(c.Last, f.traffic.Last) > maxPause:
		i.suspicion = possible // unlike a workload that starts, it came and went amid other traffic
	}
	names, err := f.names(ctx, c.End)
	if err != nil {
		return nil, nil, err
	}
	table, ok, err := names.ByOid(ctx, c.table.database, c.table.oid)
	if !ok {
		return nil, nil, err
	}
	i.Database, i.Status = table.Database, statusOf(f.marks, i.members...)
	i.Selection = Selection{From: c.Start, To: c.End, Touching: []string{table.String()}, Kinds: strings.Fields(kinds[c.kind])[:1]}
	i.Summary = fmt.Sprintf("%d transactions within %s %s %s", i.Count, between(c.First, c.Last).Truncate(time.Second)+time.Second, kinds[c.kind], table.String())
	return i, share, nil
}
