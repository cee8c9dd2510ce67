package changelist

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"everpage/cmd/internal/rows/objects"
	"everpage/cmd/internal/rows/rowchange"
	"everpage/cmd/internal/rows/rowout"
	"everpage/cmd/internal/rows/undomark"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// maxPause is the longest time between two transactions of one tool or job.
const maxPause = 5 * time.Second

// suspicion is how much a change resembles an accident. See docs/internals/incidents.md.
type suspicion int

const (
	unlikely    suspicion = iota // never suggested
	scratch                      // it dropped what the same burst of DDL had created
	possible                     // suggested if nothing is likely
	likelyIfOld                  // it dropped no relation; only its outline tells whether the span created the objects
	likely
)

// compareIncidents puts open incidents first, then likelier ones, then later ones.
func compareIncidents(a, b *Incident) int {
	rank := func(i *Incident) suspicion {
		if i.settled() {
			return unlikely
		}
		return min(i.suspicion, likelyIfOld)
	}
	return cmp.Or(cmp.Compare(rank(b), rank(a)), cmp.Compare(b.members[0].End, a.members[0].End))
}

// candidates labels a list, and returns its incidents in order, without commands.
func (a *Advisor) candidates(ctx context.Context, l *List) ([]*Incident, error) {
	marks, err := undomark.Read(ctx, a.Source.Pages, a.Now, l.From)
	if err != nil {
		return nil, err
	}
	notable := l
	if l.ofTable { // an incident extends to other tables
		notable, err = Notable(ctx, a.Source.Pages, l.Span, MinRows, func(int, int) {})
		if pageapi.CodeOf(err) == pageapi.Invalid || err == nil && len(notable.Gaps) > 0 { // an older release took no notes
			notable = l
		} else if err != nil {
			return nil, err
		}
	}
	listed := map[pg.LSN]bool{}
	for _, list := range []*List{notable, l} {
		for n := range list.Transactions {
			t := &list.Transactions[n]
			t.Status, listed[t.Commit] = statusOf(marks, t.member(l.Branch)), list == l
		}
	}
	if l.Runs, err = a.findRuns(ctx, l, marks); err != nil {
		return nil, err
	}
	unrelated := func(i *Incident) bool {
		return l.ofTable && !slices.ContainsFunc(i.members, func(t *rowchange.Transaction) bool { return listed[t.End] })
	}
	l.Runs = slices.DeleteFunc(l.Runs, unrelated)
	found := slices.DeleteFunc(append(notable.group(), l.Runs...), func(i *Incident) bool { return i.suspicion == unlikely || unrelated(i) })
	for _, t := range slices.Backward(l.Transactions) {
		if len(found)+len(l.Runs) == 0 && len(t.Undoes) == 0 && len(t.Tables) > 0 && len(t.Events) == 0 {
			found = append(found, l.incident("change", possible, &t))
		}
	}
	for _, run := range l.Runs { // a job's larger transactions, as with a cascade, must not be suggested in its place
		found = slices.DeleteFunc(found, func(i *Incident) bool {
			few := func(c rowout.Total) bool {
				return FullName(c.Database, c.Table) == run.Selection.Touching[0] && c.Deleted < MinRows*i.Count
			}
			return i.Kind == "mass_change" && run.suspicion == likely && run.includes(i) && slices.ContainsFunc(i.sum().Tables, few)
		})
	}
	slices.SortStableFunc(found, compareIncidents)
	return found, nil
}

func compareCommits(a, b *rowchange.Transaction) int { return cmp.Compare(a.End, b.End) }

// includes reports whether an incident has all transactions of another.
func (i *Incident) includes(other *Incident) bool {
	return !slices.ContainsFunc(other.members, func(t *rowchange.Transaction) bool {
		_, ok := slices.BinarySearchFunc(i.members, t, compareCommits)
		return !ok
	})
}

// noteNeighbors names the incidents that may be other parts of the same accident.
func (i *Incident) noteNeighbors(all []*Incident) {
	var near []string
	for _, o := range all {
		if o.Database == i.Database && o.suspicion >= likelyIfOld && !o.settled() && !i.includes(o) &&
			max(o.Time.Sub(i.until), i.Time.Sub(o.until)) <= time.Minute {
			near = append(near, o.Selection.String())
		}
	}
	if len(near) > 0 && !i.settled() {
		i.addNotes("this leaves out other losses within a minute of it: " + strings.Join(abridge(near), ", "))
	}
}

// sum merges the events and the counts of the listed members.
func (i *Incident) sum() *Transaction {
	sum := &Transaction{}
	for _, t := range i.listed {
		sum.Events = append(sum.Events, t.Events...)
		for _, c := range t.Tables {
			sum.add(c)
		}
	}
	return sum
}

func (t *Transaction) member(branch uint32) *rowchange.Transaction {
	return &rowchange.Transaction{XID: t.XID, Branch: branch, Start: t.Before, End: t.Commit, Time: pg.TimestampOf(t.Time)}
}

func (l *List) incident(kind string, s suspicion, members ...*Transaction) *Incident {
	i := &Incident{Kind: kind, suspicion: s, Time: members[0].Time, Database: members[0].database(), Status: members[0].Status}
	for _, t := range members {
		i.members, i.listed, i.until = append(i.members, t.member(l.Branch)), append(i.listed, t), t.Time
	}
	i.Summary, i.Count, i.Selection.XIDs = strings.Join(i.sum().lines(), "; "), int64(len(members)), i.XIDs()
	return i
}

// group returns the incidents of the listed transactions.
func (l *List) group() (found []*Incident) {
	// A series is successive DDL in one database, or mass changes of one kind in one table.
	type key struct {
		database, table string
		deletes, undone bool
	}
	var series [][]*Transaction
	open := map[key]int{}
	created := map[relationID]pg.LSN{}
	for n := range l.Transactions {
		t := &l.Transactions[n]
		k := key{database: t.database(), undone: t.State == Undone}
		switch _, modified := t.rows(); {
		case len(t.Undoes) > 0:
			clear(open)
			continue
		case len(t.Events) == 0 && modified < MinRows:
			continue
		case len(t.Events) == 0:
			k.table, k.deletes = t.Tables[0].Table, t.Tables[0].Deleted > 0
		}
		for _, e := range t.Events {
			if e.Kind == string(rowchange.Created) && e.relation.oid != 0 {
				created[e.relation] = t.Commit
			} else if e.Object == "database" {
				delete(open, k)
			}
		}
		if at, ok := open[k]; ok && t.Time.Sub(series[at][len(series[at])-1].Time).Abs() <= maxPause {
			series[at] = append(series[at], t)
		} else {
			open[k], series = len(series), append(series, []*Transaction{t})
		}
	}
	for _, s := range series {
		const minBatches, maxBatches = 10, 1000 // more are the application's normal work
		if len(s[0].Events) == 0 && len(s) >= minBatches && len(s) <= maxBatches {
			i := l.incident("mass_change", likely, s...)
			i.addNotes("batches of fewer than 100 rows are not selected; --from and --touching select transactions of any size")
			found = append(found, i)
		} else {
			found = append(found, l.split(s, created)...)
		}
	}
	return found
}

// split returns an incident for each burst of destructive transactions in a series, and for each other mass change.
// created has the commits that created relations.
func (l *List) split(series []*Transaction, created map[relationID]pg.LSN) (found []*Incident) {
	type burst struct {
		members   []*Transaction
		kind      string
		suspicion suspicion
	}
	var bursts []*burst
	open := map[bool]*burst{} // scratch objects are kept apart
	for _, t := range series {
		kind, s := t.loss(created, series[0].Commit)
		if _, modified := t.rows(); modified >= MinRows && s <= scratch {
			found = append(found, l.incident("mass_change", likely, t))
			continue
		} else if modified >= MinRows {
			s = likely
		}
		if s == unlikely {
			continue
		}
		b := open[s == scratch]
		if b == nil || t.Time.Sub(b.members[len(b.members)-1].Time).Abs() > maxPause {
			b = &burst{}
			open[s == scratch], bursts = b, append(bursts, b)
		}
		b.members = append(b.members, t)
		if s > b.suspicion {
			b.kind, b.suspicion = kind, s
		}
	}
	for _, b := range bursts {
		found = append(found, l.incident(b.kind, b.suspicion, b.members...))
	}
	return found
}

// loss classifies the worst of what a transaction destroyed. Its burst of DDL began with the commit at since.
func (t *Transaction) loss(created map[relationID]pg.LSN, since pg.LSN) (kind string, worst suspicion) {
	for _, e := range t.Events {
		has := func(kind rowchange.ColumnEventKind) bool {
			return slices.ContainsFunc(e.Columns, func(c rowchange.ColumnEvent) bool { return c.Kind == kind })
		}
		k, s := "drop", likely
		switch {
		case removes(e) && strings.HasSuffix(e.Object, "index"):
			s = possible
		case removes(e):
			k = e.Kind
		case has(rowchange.ColumnDropped):
		case e.Kind == string(rowchange.Rewritten) && has(rowchange.ColumnRetyped):
			k, s = "change", possible
		default:
			continue
		}
		if at, ok := created[e.relation]; ok && at >= since {
			s = scratch
		} else if ok {
			s = possible
		}
		if s > worst {
			kind, worst = k, s
		}
	}
	if worst == unlikely {
		return "drop", t.catalogLoss
	}
	return kind, worst
}

// errEnough ends a scan of commits.
var errEnough = errors.New("enough commits")

// scan calls fn for the commits in (from, to] until it returns errEnough.
func (a *Advisor) scan(ctx context.Context, from, to pg.LSN, fn func(pageapi.CommitWrites, *rowchange.Transaction) error) error {
	_, err := a.Source.Pages.Writes(ctx, pageapi.Position{Branch: a.Now.Branch, LSN: to}, from, func(c pageapi.CommitWrites) error {
		return fn(c, &rowchange.Transaction{XID: c.XID, Branch: a.Now.Branch, Start: c.Start, End: c.End, Time: c.Time, Plain: !c.DDL && !c.Partial})
	})
	if errors.Is(err, errEnough) {
		return nil
	}
	return err
}

// addMigrationRecords adds to a burst of drops the transactions that only deleted records of migrations. Django does so
// after each migration that it reverses; without the records, it would try to create the restored tables again.
func (a *Advisor) addMigrationRecords(ctx context.Context, i *Incident, l *List) error {
	if i.Kind != "drop" {
		return nil
	}
	r := &resolver{source: datadir.CatalogSource(a.Source.Pages.Past(a.Now.Branch))}
	until := i.members[len(i.members)-1].Time.Time().Add(maxPause)
	from, err := a.Source.Pages.Resolve(ctx, pageapi.Target{Branch: a.Now.Branch, Time: new(pg.TimestampOf(i.Time.Add(-maxPause)))})
	if code := pageapi.CodeOf(err); code == pageapi.OutOfWindow || code == pageapi.Invalid { // too old, or ambiguous
		from = &pageapi.Resolution{}
	} else if err != nil {
		return err
	}
	err = a.scan(ctx, max(l.From, min(from.LSN, i.members[0].Start)), l.To, func(c pageapi.CommitWrites, t *rowchange.Transaction) error {
		if c.Time.Time().After(until) {
			return errEnough
		} else if c.DDL || len(c.Files) != 1 || c.Files[0].Kinds != pageapi.Deletes {
			return nil
		}
		catalogs, err := r.at(ctx, c.Start)
		if err != nil {
			return err
		}
		named, err := catalogs.byFile(ctx, c.Files[0].File)
		if named != nil && named.Database == i.Database && objects.IsMigrationTable(named.Relation) {
			i.members = append(i.members, t)
		}
		return err
	})
	slices.SortFunc(i.members, compareCommits)
	i.Count, i.Selection.XIDs = int64(len(i.members)), i.XIDs()
	if len(i.members) > len(i.listed) {
		i.addNotes("this includes the transactions that deleted records of migrations")
	}
	return err
}
