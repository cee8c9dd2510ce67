package changelist

import (
	"context"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/episode"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/undo/report"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file defines incidents, both for episodes (incidents.go) and for transactions
// that the user has selected (Advisor.OfSet). It also derives from the marks whether transactions have been undone
// already.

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
	UndoneBy []pg.TransactionID `json:"undone_by,omitempty"` // the undos that reverted them
	Undoes   []pg.TransactionID `json:"undoes,omitempty"`    // what they reverted, if they are undos
}

// statusOf returns the status of transactions as a group. It is Undone if each was undone in full, Open if none was
// undone at all, and otherwise PartlyUndone.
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
		labels = append(labels, "undo of "+report.Describe(s.Undoes))
	}
	if s.State == Undone || s.State == PartlyUndone {
		labels = append(labels, strings.ReplaceAll(string(s.State), "_", " ")+" by "+report.Describe(s.UndoneBy))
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
	Command string   `json:"command,omitempty"`
	Flags   []string `json:"flags,omitempty"` // those of the command that make it undo more than by default
	Choices []Choice `json:"choices,omitempty"`
	Note    string   `json:"note,omitempty"` // the notes, as sentences

	Rebuilds bool `json:"rebuilds,omitempty"` // the undo builds a dropped database, which no script can do

	// Only the incidents of a List have these.
	Show             string     `json:"show,omitempty"` // the command that shows its rows
	LastTime         time.Time  `json:"last_time,omitzero"`
	LostRows         int64      `json:"lost_rows,omitempty"` // updated, deleted, or in a table or column that was lost
	Tables           []*Share   `json:"tables,omitempty"`
	AtLeast          bool       `json:"at_least,omitempty"` // it may have written more than Tables says
	Neighbors        []Neighbor `json:"neighbors,omitempty"`
	OmittedNeighbors int        `json:"omitted_neighbors,omitempty"` // those that the list leaves out
	caveats          []string   // the notes on how exact the selection is
	repaired         string     // earlier work that it may have repaired

	notes   []string
	members []*rowchange.Transaction // in commit order
	episode *episode.Episode         // nil for the user's own selection, and for a run that is in no episode
	objects *objects.Difference      // what the members did to definitions; nil without an outline
	roles   map[pg.Oid]string        // the names of grantees; only OfSet reads them
}

// addNotes adds remarks for the user, both to the list for a terminal and to the sentences of i.Note.
func (i *Incident) addNotes(notes ...string) {
	for _, note := range notes {
		i.notes = append(i.notes, note)
		if i.Note != "" {
			note = ". " + strings.ToUpper(note[:1]) + note[1:]
		}
		i.Note += note
	}
}

// Advisor suggests commands. It starts no clone.
type Advisor struct {
	Source *rowchange.Source
	Now    pageapi.Position  // the latest position of the lineage
	Main   *pageapi.Position // that of the main lineage, if it is another
	Flags  string            // are appended to each command

	// Timeout bounds Around, if it is longer than the default limit.
	Timeout time.Duration

	// Preceding returns the span from a time, or from the start of the history, up to another span. If it is nil, only the
	// searched span shows what is routine.
	Preceding func(ctx context.Context, pages *pageapi.Client, next rowout.Span, since time.Time) (rowout.Span, error)
}

// OfSet returns the incident of transactions that the user has selected.
func (a *Advisor) OfSet(ctx context.Context, s Selection, set *rowchange.Set) *Incident {
	i := &Incident{Kind: "change", Selection: s, members: set.Transactions, Count: int64(len(set.Transactions)), Time: set.First().Time.Time().UTC()}
	i.Summary = report.Describe(i.XIDs())
	a.advise(ctx, i)
	a.nameRoles(ctx, i)
	return i
}

// XIDs lists the transactions in commit order.
func (i *Incident) XIDs() (xids []pg.TransactionID) {
	for _, t := range i.members {
		xids = append(xids, t.XID)
	}
	return xids
}

// isVague reports whether an event does not say which object changed, or how.
func isVague(e Event) bool {
	return e.Object == "catalog" || (e.Kind == string(rowchange.Altered) && len(e.Columns) == 0)
}

// NameObjects describes the objects of the latest transactions with vague events. Each takes two scans of the catalogs.
func (a *Advisor) NameObjects(ctx context.Context, l *List) {
	var group errgroup.Group
	group.SetLimit(workers / 2)
	budget := screenLines
	for n := len(l.Transactions) - 1; n >= 0 && budget > 0; n-- {
		t := &l.Transactions[n]
		if t.Routine || len(t.Undoes) > 0 || !slices.ContainsFunc(t.Events, isVague) {
			continue
		}
		budget--
		group.Go(func() error {
			d, err := objects.Compare(ctx, a.Source, &rowchange.Set{Branch: l.Branch, Transactions: []*rowchange.Transaction{t.member(l.Branch)}})
			if err == nil {
				t.Objects = d.Describe()
			}
			return err
		})
	}
	if err := group.Wait(); err != nil {
		l.Notes = append(l.Notes, "could not name all altered objects: "+err.Error())
	}
}
