package changelist

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/rows/objects"
	"everpage/cmd/internal/rows/rowchange"
	"everpage/cmd/internal/rows/undo"
	"everpage/cmd/internal/rows/undomark"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// Selection is the flags by which undo and changes select transactions.
type Selection struct {
	XIDs     []pg.TransactionID `json:"xids,omitempty"`
	From     pg.LSN             `json:"from_lsn,omitempty"`
	To       pg.LSN             `json:"to_lsn,omitempty"`
	Touching []string           `json:"touching,omitempty"`
	Kinds    []string           `json:"kinds,omitempty"`
	Matching string             `json:"matching,omitempty"`
	Database string             `json:"database,omitempty"` // of the tables
}

// String returns the flags, quoted for a shell.
func (s Selection) String() string {
	if len(s.XIDs) > 0 {
		return "--xid " + strings.ReplaceAll(strings.Trim(fmt.Sprint(s.XIDs), "[]"), " ", ",")
	}
	flags := fmt.Sprintf("--from %s --to %s", s.From, s.To)
	for _, table := range s.Touching {
		flags += " --touching " + hint.QuoteName(table)
	}
	for _, kind := range s.Kinds {
		flags += " --kind " + kind
	}
	if s.Matching != "" {
		flags += " --matching " + hint.Quote(s.Matching)
	}
	if s.Database != "" && len(s.Touching) > 0 {
		flags += " --database " + hint.Quote(s.Database)
	}
	return flags
}

// State tells whether transactions remain to be undone.
type State string

// The values of State.
const (
	Open         State = "open"
	PartlyUndone State = "partly_undone"
	Undone       State = "undone"
	Refused      State = "refused" // of an Incident: undo cannot revert it
)

// Status is what the marks of undos tell about transactions.
type Status struct {
	State    State              `json:"state,omitempty"`
	UndoneBy []pg.TransactionID `json:"undone_by,omitempty"`
	Undoes   []pg.TransactionID `json:"undoes,omitempty"`
}

func statusOf(marks *undomark.Marks, members ...*rowchange.Transaction) Status {
	s := Status{State: Undone}
	for _, t := range members {
		by, whole := marks.UndoneBy(t.XID, t.End)
		if s.UndoneBy = append(s.UndoneBy, by...); !whole {
			s.State = PartlyUndone
		}
		if mark := marks.Of(t.XID); mark != nil {
			s.Undoes = append(s.Undoes, mark.Undoes...)
		}
	}
	if s.UndoneBy = slices.Compact(slices.Sorted(slices.Values(s.UndoneBy))); len(s.UndoneBy) == 0 {
		s.State = Open
	}
	return s
}

// settled reports whether the transactions must not be suggested.
func (s Status) settled() bool { return s.State == Undone || len(s.Undoes) > 0 }

// Labels returns phrases such as "undone by transaction 750".
func (s Status) Labels() (labels []string) {
	if len(s.Undoes) > 0 {
		labels = append(labels, "undo of "+undo.Describe(s.Undoes))
	}
	if s.State == Undone || s.State == PartlyUndone {
		labels = append(labels, strings.ReplaceAll(string(s.State), "_", " ")+" by "+undo.Describe(s.UndoneBy))
	}
	return labels
}

// Incident is a possible accident: transactions that one command reverts.
type Incident struct {
	Kind      string    `json:"kind"` // drop, truncate, mass_change, run or change
	Summary   string    `json:"summary"`
	Time      time.Time `json:"time"` // of the first commit
	Database  string    `json:"database,omitempty"`
	Count     int64     `json:"transaction_count"`
	Selection Selection `json:"selection"`
	Status
	Command string `json:"command,omitempty"`
	Note    string `json:"note,omitempty"` // the notes, as sentences

	notes     []string
	members   []*rowchange.Transaction // in commit order; of a very long run, only the first ones
	listed    []*Transaction           // the members that a List describes
	until     time.Time                // of the last commit
	suspicion suspicion
	objects   *objects.Difference
}

func (i *Incident) addNotes(notes ...string) {
	for _, note := range notes {
		if i.notes = append(i.notes, note); i.Note != "" {
			note = ". " + strings.ToUpper(note[:1]) + note[1:]
		}
		i.Note += note
	}
}

// Advisor suggests commands. It starts no clone.
type Advisor struct {
	Source *rowchange.Source
	Now    pageapi.Position // the latest position of the lineage
	Flags  string           // are appended to each command
}

// OfSet returns the incident of transactions that the user has selected.
func (a *Advisor) OfSet(ctx context.Context, s Selection, set *rowchange.Set) *Incident {
	i := &Incident{Kind: "change", Selection: s, members: set.Transactions, Count: int64(len(set.Transactions)), Time: set.First().Time.Time().UTC()}
	i.Summary = undo.Describe(i.XIDs())
	a.advise(ctx, i)
	return i
}

// Suggest returns the command that follows the rows of a report, if there is anything to undo, and adds notes about it.
func (i *Incident) Suggest(report *rowchange.Report, filtered bool) []string {
	if i.Command == "" || len(report.Tables) == 0 && (i.objects == nil || !i.objects.Restores()) {
		return nil
	}
	report.Notes = append(report.Notes, i.notes...)
	if filtered && i.State != Refused {
		report.Notes = append(report.Notes, "the undo also reverts any changes to other tables, such as cascades")
	}
	return []string{i.Command}
}

// XIDs lists the transactions in commit order.
func (i *Incident) XIDs() (xids []pg.TransactionID) {
	for _, t := range i.members {
		xids = append(xids, t.XID)
	}
	return xids
}

// advise derives an incident's command from the outline of its undo. An undo that cannot be outlined would fail, so the
// error becomes the incident's note.
func (a *Advisor) advise(ctx context.Context, i *Incident) {
	var obstacle *undo.Obstacle
	outline, err := undo.NewOutline(ctx, a.Source, a.Now, &rowchange.Set{Branch: a.Now.Branch, Transactions: i.members})
	if err == nil {
		i.Status, i.objects = statusOf(outline.Undos, i.members...), outline.Objects
		if labels := objects.Labels(i.objects.Destroyed); len(labels) > 0 && i.Kind == "drop" {
			tables, _ := slices.BinarySearch(labels, "table ") // begin with these
			dropped, rest := "drop "+strings.Join(abridge(slices.Concat(labels[tables:], labels[:tables])), ", "), i.sum()
			rest.Events = slices.DeleteFunc(rest.Events, func(e Event) bool { return e.Kind != string(rowchange.Truncated) })
			i.Summary = strings.Join(append([]string{dropped}, rest.lines()...), "; ")
		}
		obstacle, err = outline.Obstacle(ctx)
	}
	if err != nil {
		obstacle = &undo.Obstacle{Reason: "could not plan the undo: " + err.Error()}
	}
	switch {
	case i.settled():
	case obstacle == nil:
		i.Command = "everpage undo " + i.Selection.String() + a.Flags
	case obstacle.Skippable:
		i.Command = "everpage undo " + i.Selection.String() + " --skip-conflicts" + a.Flags
		i.addNotes(obstacle.Reason)
	default:
		i.State, i.Note, i.notes = Refused, obstacle.Reason, []string{obstacle.Reason}
		i.Command = fmt.Sprint("everpage clone create before-accident --before --xid ", i.members[0].XID, a.Flags)
	}
}

// Annotate labels the undos of a list, and adds its runs, its likeliest incidents and the commands for the first of those.
// Unless all is set, it stops at that one, since an outline with DDL reads the catalogs whole.
func (a *Advisor) Annotate(ctx context.Context, l *List, all bool) error {
	const maxIncidents = 10
	candidates, err := a.candidates(ctx, l)
	if err != nil {
		return err
	}
	for _, i := range candidates[:min(len(candidates), maxIncidents)] {
		if err := a.addMigrationRecords(ctx, i, l); err != nil {
			i.addNotes("could not search for deleted records of migrations: " + err.Error())
		}
		i.noteNeighbors(candidates)
		a.advise(ctx, i)
		if i.Kind == "drop" && i.suspicion != likely && i.objects != nil && !i.objects.Restores() {
			continue // such as REINDEX CONCURRENTLY
		}
		l.Incidents = append(l.Incidents, i)
		if i.suspicion == likelyIfOld && !a.existed(ctx, i.objects, l.From) {
			i.suspicion = possible
		} else if !all {
			break
		}
	}
	slices.SortStableFunc(l.Incidents, compareIncidents)
	for _, run := range l.Runs {
		if run.Command == "" {
			a.advise(ctx, run)
		}
	}
	if len(l.Incidents) > 0 && l.Incidents[0].Command != "" {
		if i := l.Incidents[0]; i.State != Refused {
			l.Next = append(l.Next, "everpage changes "+i.Selection.String()+a.Flags)
		}
		l.Next = append(l.Next, l.Incidents[0].Command)
	}
	return ctx.Err()
}

// existed reports whether a destroyed object existed at an LSN. That only affects the order, so unreadable catalogs, as of
// a database that was created later, count as empty.
func (a *Advisor) existed(ctx context.Context, d *objects.Difference, at pg.LSN) bool {
	if d == nil {
		return false
	}
	old, _ := objects.Read(ctx, datadir.CatalogSource(a.Source.Pages.Past(a.Now.Branch)), at, d.DatabaseOID)
	return slices.ContainsFunc(d.Destroyed, func(o *objects.Object) bool { return old[o.ID] != nil })
}
