package changelist

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/episode"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file defines the List, which is also the command's JSON output, the two ways to make one (Notable and OfTable),
// and how it is shortened (Limit).

// MinRows is the smallest number of rows for which nodes take a note of a transaction without DDL.
const MinRows = episode.MassRows

// List is the transactions of a span. Names are in the encodings of their databases.
type List struct {
	rowout.Span
	Transactions []Transaction       `json:"transactions"`      // in commit order
	Omitted      int                 `json:"omitted,omitempty"` // by Limit
	Gaps         []Gap               `json:"gaps,omitempty"`
	Notes        []string            `json:"notes"` // remarks for the user, not the nodes' notes
	Unreadable   []rowout.Unreadable `json:"unreadable"`

	// Advisor.Annotate sets these.
	Runs      []*Incident `json:"runs"`      // in order of time, including those that resemble normal work
	Incidents []*Incident `json:"incidents"` // the largest loss first, and the undone ones last
	Next      []string    `json:"next"`      // the commands of the first incident
	Routine   []string    `json:"routine"`   // phrases for the work that recurs

	OmittedIncidents int         `json:"omitted_incidents,omitempty"` // the candidates that Incidents lacks
	candidates       []*Incident // all of them; only those among Incidents are complete
	unlisted         int         // their members that are neither in Transactions nor Omitted
	otherRuns        []*Incident // those of Runs that are in no episode, the most harmful first
	runCommands      []string    // show those of otherRuns that update or delete

	ofTable bool          // OfTable made the list
	noted   []Transaction // all that have notes, whatever their sizes
	known   time.Duration // the length of the history that shows what is routine
	fitted  bool          // FitScreen was called, so long lines are clipped

	paragraphLines int // the most lines of a summary, if the list is fitted
}

// Transaction is a committed transaction.
type Transaction struct {
	XID     pg.TransactionID `json:"xid"`
	Time    time.Time        `json:"time"`
	Commit  pg.LSN           `json:"commit_lsn"` // the end of its commit record
	Before  pg.LSN           `json:"before_lsn"` // the start of that record
	Events  []Event          `json:"events"`
	Tables  []rowout.Total   `json:"tables"`
	Partial bool             `json:"partial,omitempty"` // it may have done more
	Routine bool             `json:"routine,omitempty"`
	Objects []string         `json:"objects,omitempty"` // see Advisor.NameObjects

	Status

	first       pg.LSN                      // of its first write, if that is known
	oneTable    bool                        // its rows were counted in one table alone
	marked      bool                        // it has the mark of an undo
	relations   map[string]*pgcatalog.Named // those of Events and Tables, by their full names
	catalogHarm episode.Verb                // see harmOf
	damage      error                       // set if a corrupt catalog kept it from being described in full
}

// Event is a change that is not one of rows.
type Event struct {
	rowout.Event
	Object string `json:"object,omitempty"` // such as table, index, view or database

	rows int64 // the planner's estimate, before the event
}

// Gap is a part of the span that could not be searched.
type Gap struct {
	From pg.LSN `json:"from_lsn"`
	To   pg.LSN `json:"to_lsn"`
}

func newList(span rowout.Span) *List {
	return &List{
		Span: span, Transactions: []Transaction{}, Notes: []string{}, Unreadable: []rowout.Unreadable{},
		Runs: []*Incident{}, Incidents: []*Incident{}, Next: []string{}, Routine: []string{},
	}
}

func newTransaction(xid pg.TransactionID, at pg.Timestamp, start, end pg.LSN) Transaction {
	return Transaction{XID: xid, Time: at.Time().UTC(), Commit: end, Before: start, Events: []Event{}, Tables: []rowout.Total{}}
}

// Notable lists the transactions that ran DDL or wrote at least minRows rows of tables. It calls progress as it
// resolves their names, one call at a time.
func Notable(ctx context.Context, c *pageapi.Client, span rowout.Span, minRows int64, progress func(done, total int)) (*List, error) {
	notes, err := c.Notable(ctx, pageapi.Position{Branch: span.Branch, LSN: span.To}, span.From, MinRows)
	if err != nil {
		return nil, err
	}
	l := newList(span)
	for _, g := range notes.Gaps {
		l.Gaps = append(l.Gaps, Gap{g.After, g.At})
		l.Notes = append(l.Notes, fmt.Sprintf("the history from %s to %s may lack transactions: an older release ingested or backed up part of it", g.After, g.At))
	}
	described, err := describeAll(ctx, c, span.Branch, notes, progress)
	if err != nil {
		return nil, err
	}
	l.noted = described
	for _, t := range described {
		if t.damage != nil {
			l.Unreadable = append(l.Unreadable, rowout.Unreadable{Table: "pg_catalog", Reason: fmt.Sprintf("transaction %d: %v", t.XID, t.damage)})
		}
		// Nodes also note transactions that turn out to be of no interest, such as those with many TOAST tuples but few
		// rows.
		if inserted, modified := t.rows(); t.Partial || t.marked || len(t.Events) > 0 || inserted+modified >= minRows {
			l.Transactions = append(l.Transactions, t)
		}
	}
	if slices.ContainsFunc(l.Transactions, func(t Transaction) bool { return t.Partial }) {
		l.Notes = append(l.Notes, `a transaction marked as partial may have done more than is listed; "everpage changes --xid" shows all of it`)
	}
	l.Notes = append(l.Notes, "WAL does not record who ran a transaction, nor the rows of unlogged tables and other access methods")
	return l, nil
}

// OfTable makes a list from the history of one table, which includes its small transactions.
func OfTable(span rowout.Span, h *rowchange.TableHistory, decoder *rowout.Decoder) (_ *List, err error) {
	// decode converts a name from its database's encoding, and keeps the first failure in err.
	decode := func(encoding, name string) string {
		if err == nil {
			name, err = decoder.Text(encoding, name)
		}
		return name
	}
	l := newList(span)
	l.ofTable = true
	for _, a := range h.Transactions {
		t := newTransaction(a.XID, a.Time, a.Start, a.End)
		t.oneTable = true
		for _, e := range a.Events {
			event, err := decoder.Event(e)
			if err != nil {
				return nil, err
			}
			t.Events = append(t.Events, Event{Event: event})
		}
		for _, c := range a.Tables {
			t.Tables = append(t.Tables, rowout.Total{
				Database: c.Table.Database, Table: decode(c.Table.Encoding, c.Table.String()),
				Inserted: c.Inserted, Updated: c.Updated, Deleted: c.Deleted,
			})
		}
		l.Transactions = append(l.Transactions, t)
	}
	for _, u := range h.Unreadable {
		l.Unreadable = append(l.Unreadable, rowout.Unreadable{Database: u.Database, Table: decode(u.Encoding, u.Table), Reason: u.Reason})
	}
	l.Notes = append(l.Notes, h.Notes...)
	return l, err
}

// Incomplete returns an error if the list lacks something that was asked for.
func (l *List) Incomplete() error {
	if len(l.Gaps) == 0 {
		return rowout.Incomplete(l.Unreadable)
	}
	return fmt.Errorf("the list is incomplete: an older release, which takes no notes, ingested or backed up part of the span; "+
		"use --from %s to search the history after it, or \"everpage changes TABLE\", which needs no notes", l.Gaps[len(l.Gaps)-1].To)
}

// rows counts the inserted rows, and the updated and deleted ones.
func (t *Transaction) rows() (inserted, modified int64) {
	for _, c := range t.Tables {
		inserted, modified = inserted+c.Inserted, modified+c.Updated+c.Deleted
	}
	return inserted, modified
}

// database returns the name of the database in which a transaction ran, or that it dropped.
func (t *Transaction) database() (name string) {
	for _, e := range t.Events {
		name = cmp.Or(name, e.Database)
	}
	for _, c := range t.Tables {
		name = cmp.Or(name, c.Database)
	}
	return name
}

func removes(e Event) bool {
	return e.Kind == string(rowchange.Dropped) || e.Kind == string(rowchange.Truncated)
}

// index returns the position of a commit among the transactions, or -1.
func (l *List) index(commit pg.LSN) int {
	i, found := slices.BinarySearchFunc(l.Transactions, commit, func(t Transaction, at pg.LSN) int { return cmp.Compare(t.Commit, at) })
	if !found {
		return -1
	}
	return i
}

// Limit keeps n transactions. So that one kind cannot hide another, it takes them in turn from the worst steps of the
// incidents, the latest losses, those that modified the most rows, and the latest of all. Routine comes last.
func (l *List) Limit(n int) {
	if len(l.Transactions) <= n {
		return
	}
	// Each ranking has indexes into l.Transactions, the most important first.
	var ofIncidents, losses, largest, latest, routine []int
	modified := make([]int64, len(l.Transactions))
	for i, t := range slices.Backward(l.Transactions) {
		if t.Routine {
			routine = append(routine, i)
			continue
		}
		latest = append(latest, i)
		// The verbs from Redefine on drop something other than an index, truncate a table, or retype a column.
		if slices.ContainsFunc(t.Events, func(e Event) bool { return verbOf(e, episode.Alter) >= episode.Redefine }) {
			losses = append(losses, i)
		}
		_, modified[i] = t.rows()
		if modified[i] >= MinRows {
			largest = append(largest, i)
		}
	}
	slices.SortStableFunc(largest, func(a, b int) int { return cmp.Compare(modified[b], modified[a]) })
	worst := slices.Concat(largest, losses, latest)
	for _, incident := range l.Incidents {
		if at := slices.IndexFunc(worst, func(i int) bool { return incident.includes(l.Transactions[i].Commit) }); at >= 0 {
			ofIncidents = append(ofIncidents, worst[at])
		}
	}
	latest = append(latest, routine...)
	keep := takeInTurn(n, ofIncidents, losses, largest, latest)
	kept := make([]Transaction, 0, n)
	for i, t := range l.Transactions {
		if keep[i] {
			kept = append(kept, t)
		}
	}
	l.Transactions, l.Omitted = kept, l.Omitted+len(l.Transactions)-n
}
