package changelist

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/episode"
	"everpage/cmd/rows/undo/report"
)

// This file adds up what the members of an incident did. Nodes count rows only for transactions with notes. Of any other
// they know the tables and the kinds of write, each of which stands for at least one row.

// Share is the part of an incident's writes that went to one table.
type Share struct {
	rowout.Total
	AtLeast   bool  `json:"at_least,omitempty"`   // the rows of some members were not counted
	TableRows int64 `json:"table_rows,omitempty"` // an estimate of the table's rows before the incident
}

func (s *Share) name() string { return FullName(s.Database, s.Table) }

func (s *Share) modified() int64 { return s.Updated + s.Deleted }

// phrase returns, for example, "shop.public.orders: at least 200 deleted (of about 1000 rows)".
func (s *Share) phrase() string {
	phrase := s.name() + ": " + describeRows(s.Total, s.AtLeast)
	if s.TableRows > 0 {
		phrase += fmt.Sprintf(" (of about %s)", report.CountRows(s.TableRows))
	}
	return phrase
}

// tally is the sums of some transactions.
type tally struct {
	events  []Event
	shares  map[string]*Share // by the table's full name
	atLeast bool
}

func (y *tally) share(database, fullName string) *Share {
	s := y.shares[fullName]
	if s == nil {
		table := strings.TrimPrefix(fullName, FullName(database, "")+".")
		s = &Share{Total: rowout.Total{Database: database, Table: table}}
		y.shares[fullName] = s
	}
	return s
}

// addCounted adds a transaction whose rows were counted, and returns the full names of those tables.
func (y *tally) addCounted(t *Transaction) (tables []string) {
	y.events = append(y.events, t.Events...)
	y.atLeast = y.atLeast || t.Partial || t.oneTable
	for _, c := range t.Tables {
		s := y.share(c.Database, FullName(c.Database, c.Table))
		s.Inserted += c.Inserted
		s.Updated += c.Updated
		s.Deleted += c.Deleted
		s.AtLeast = s.AtLeast || t.Partial
		tables = append(tables, s.name())
	}
	return tables
}

// addUncounted adds a write without a note. It has one row, unless the search saw more in the pages of a small table.
func (y *tally) addUncounted(e episode.Effect) {
	s := y.share(e.Database, e.Object)
	s.AtLeast = true
	y.atLeast = true
	switch e.Verb {
	case episode.Insert:
		s.Inserted += e.Rows
	case episode.Update:
		s.Updated += e.Rows
	default:
		s.Deleted += e.Rows
	}
}

// addTotals sets the tables of an incident, those with the most updated and deleted rows first, and returns its events,
// the losses first.
func (f *findings) addTotals(i *Incident) []Event {
	y := tally{shares: map[string]*Share{}}
	for _, m := range i.episode.Members {
		var counted []string
		if t := f.described[m.End]; t != nil {
			counted = y.addCounted(t)
		}
		for _, e := range m.Effects {
			if writesRows := e.Verb < episode.Create; writesRows && !slices.Contains(counted, e.Object) {
				y.addUncounted(e)
			}
		}
	}
	for _, s := range y.shares {
		i.Tables = append(i.Tables, s)
	}
	slices.SortFunc(i.Tables, func(a, b *Share) int {
		return cmp.Or(cmp.Compare(b.modified(), a.modified()), cmp.Compare(b.Inserted, a.Inserted), cmp.Compare(a.name(), b.name()))
	})
	i.AtLeast = y.atLeast
	slices.SortStableFunc(y.events, func(a, b Event) int { return cmp.Compare(rank(a), rank(b)) })
	return y.events
}

// addSizes estimates the rows of the tables that an incident modified, as far as its summary has room for them.
func (f *findings) addSizes(ctx context.Context, i *Incident) error {
	for _, s := range i.Tables[:min(len(i.Tables), linesShown)] {
		if s.modified() == 0 {
			break
		}
		rows, err := f.TableRows(ctx, s.name(), i.episode.Start)
		if err != nil {
			return err
		}
		s.TableRows = rows
	}
	return nil
}

func (i *Incident) sum() (sum rowout.Total) {
	for _, s := range i.Tables {
		sum.Inserted += s.Inserted
		sum.Updated += s.Updated
		sum.Deleted += s.Deleted
	}
	return sum
}

// summarize describes the DDL and the writes of an incident. With several tables, their sum comes before them, so that
// it outlasts the shortening of a long summary.
func (i *Incident) summarize(events []Event) string {
	var writes []string
	for _, s := range i.Tables {
		writes = append(writes, s.phrase())
	}
	if len(i.Tables) > 1 {
		writes = slices.Insert(writes, 0, fmt.Sprintf("%s in %d tables", describeRows(i.sum(), i.AtLeast), len(i.Tables)))
	}
	var objects []string
	if i.objects != nil {
		objects = i.objects.Describe()
	}
	return strings.Join(abridge(arrangePhrases(objects, events, writes)), "; ")
}
