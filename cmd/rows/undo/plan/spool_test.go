package plan

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/trace/rowtrace"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// These tests need no server: net changes and their traces go in, and planned rows come out.

// The transactions. first and second are selected.
const (
	first pg.TransactionID = 10 + iota
	between
	second
	later
)

// newUsers returns a table (id, name, credit).
func newUsers(oid pg.Oid) *rowchange.Table {
	t := &rowchange.Table{Database: "shop", DatabaseOID: 5, Schema: "public", Name: fmt.Sprint("users", oid), OID: oid, Key: []int{0}}
	for i, name := range []string{"id", "name", "credit"} {
		t.Columns = append(t.Columns, rowchange.Column{Number: i + 1, Name: name, Type: "text"})
	}
	return t
}

// event takes two versions of a row, such as "1 Ann 100". One is empty for an insert or a delete.
func event(xid pg.TransactionID, before, after string) rowlife.Event {
	e := rowlife.Event{Kind: rowlife.Update, XID: xid, At: pg.LSN(xid) * 100, Selected: xid == first || xid == second}
	if before == "" {
		e.Kind = rowlife.Insert
	} else {
		e.Old = bytes.Fields([]byte(before))
	}
	if after == "" {
		e.Kind = rowlife.Delete
	} else {
		e.New = bytes.Fields([]byte(after))
	}
	for i := range min(len(e.Old), len(e.New)) {
		if !bytes.Equal(e.Old[i], e.New[i]) {
			e.Changed = append(e.Changed, i)
		}
	}
	if xid == later { // a trace has no values after the last selected event
		e.Old, e.New = nil, nil
	}
	return e
}

// scene is a planner whose history the test supplies.
type scene struct {
	t *testing.T
	*spooler
	traces []rowtrace.Trace // by the block of Change.Last
}

func newScene(t *testing.T, options Options) *scene {
	set := &rowchange.Set{Transactions: []*rowchange.Transaction{{XID: first, Start: 1000, End: 1001}, {XID: second, Start: 1200, End: 1201}}}
	p := newPlanner(&Outline{Source: &rowchange.Source{}, Set: set, Objects: &objects.Difference{}, Undos: &undomark.Marks{}}, options)
	s := &scene{t: t}
	var err error
	p.history, err = newHistory(t.Context(), p)
	s.must(err)
	p.history.lives = func(_ context.Context, changes []rowchange.Change) (traces []rowtrace.Trace, _ error) {
		for _, c := range changes {
			traces = append(traces, s.traces[c.Last.TID.Block])
		}
		return traces, nil
	}
	s.spooler, err = p.newSpooler()
	s.must(err)
	t.Cleanup(func() { p.Close() })
	return s
}

func (s *scene) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// live adds the net change of a row's life, which begins with a selected event.
func (s *scene) live(table *rowchange.Table, life ...rowlife.Event) error {
	c := rowchange.Change{Table: table, Kind: rowchange.Update, Old: life[0].Old}
	c.Last = rowchange.Place{Table: table, TID: heap.TID{Block: uint32(len(s.traces)), Item: 1}}
	for _, e := range life {
		if e.XID != later {
			c.Steps = append(c.Steps, rowchange.Step{Event: e})
			c.New = e.New
			c.XID = e.XID
		}
	}
	switch {
	case c.Old == nil:
		c.Kind = rowchange.Insert
	case c.New == nil:
		c.Kind = rowchange.Delete
	}
	last := life[len(life)-1]
	trace := rowtrace.Trace{Events: life, TID: c.Last.TID, Xmin: last.XID}
	if last.Kind == rowlife.Delete {
		trace.Fate = rowtrace.RowDeleted
	}
	s.traces = append(s.traces, trace)
	return s.add(s.t.Context(), c)
}

// rows finishes the plan, and describes its rows.
func (s *scene) rows() (lines []string) {
	s.must(s.finish(s.t.Context()))
	for _, b := range s.Batches {
		in := b.Reader()
		for range b.Rows {
			row, err := in.Next()
			s.must(err)
			lines = append(lines, describeRow(b.Table, row))
		}
	}
	return lines
}

// describeRow has the action, the values to restore, and the work of other transactions.
func describeRow(t *rowchange.Table, r *Row) string {
	text := map[Action]string{Insert: "insert", Update: "update", Delete: "delete"}[r.Action]
	for i, c := range t.Columns {
		if r.Marks[i]&MarkDiffers != 0 {
			text += fmt.Sprintf(" %s=%s", c.Name, r.Old(i))
		}
		if r.Marks[i]&MarkWritten != 0 {
			text += " written:" + c.Name
		}
		if r.Marks[i]&MarkUnrevertible != 0 {
			text += " stuck:" + c.Name
		}
	}
	if r.State != rowlife.Pending {
		text += ", in conflict"
	}
	if r.Writer != 0 {
		text += fmt.Sprint(", writer ", r.Writer)
	}
	if !r.Selected {
		text += ", not selected"
	}
	return text
}

func (s *scene) want(lines ...string) {
	s.t.Helper()
	if got := s.rows(); !slices.Equal(got, lines) {
		s.t.Errorf("got %q, want %q", got, lines)
	}
}

func TestPlannedRows(t *testing.T) {
	type life = []rowlife.Event
	const ann, broke = "1 Ann 100", "1 Ann 0"
	accident := event(first, ann, broke)
	for name, c := range map[string]struct {
		life life
		want string
	}{
		"updated":           {life{accident}, "update credit=100"},
		"deleted":           {life{event(first, ann, "")}, "insert id=1 name=Ann credit=100"},
		"inserted":          {life{event(first, "", ann)}, "delete"},
		"unchanged":         {life{event(first, ann, ann)}, ""},
		"changed back":      {life{accident, event(second, broke, ann)}, ""},
		"updated, deleted":  {life{accident, event(second, broke, "")}, "insert id=1 name=Ann credit=100"},
		"renamed later":     {life{accident, event(later, broke, "1 Anne 0")}, "update written:name credit=100, writer 13"},
		"overwritten later": {life{accident, event(later, broke, "1 Ann 5")}, "update credit=100 written:credit, writer 13"},
		"deleted later":     {life{accident, event(later, broke, "")}, "update credit=100, in conflict, writer 13"},
		"gone already":      {life{event(first, "", ann), event(later, ann, "")}, ""},
		"written between": {
			life{accident, event(between, broke, "1 Ann 5"), event(second, "1 Ann 5", "1 Ann 1")},
			"update credit=5 stuck:credit, writer 11",
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t, Options{})
			s.must(s.live(newUsers(1), c.life...))
			if got := strings.Join(s.rows(), "; "); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

func TestRowsOfOtherTablesAreNotSelected(t *testing.T) {
	s := newScene(t, Options{})
	named := newUsers(1)
	s.selected = map[tableID]string{idOf(named): named.String()}
	s.must(s.live(named, event(first, "", "1 Ann 100")))
	s.must(s.live(newUsers(2), event(first, "", "2 Bob 100")))
	s.want("delete", "delete, not selected")
}

func TestRowsOfNewTablesStayByDefault(t *testing.T) {
	for empty, want := range map[bool][]string{false: nil, true: {"delete"}} {
		s := newScene(t, Options{EmptyNewTables: empty})
		s.Outline.Objects.Created = []*objects.Object{{ID: objects.ID{Class: objects.Relations, OID: 1}}}
		s.must(s.live(newUsers(1), event(first, "", "1 Ann 100")))
		s.want(want...)
	}
}

func TestPartitionsShareABatchAcrossPortions(t *testing.T) {
	s := newScene(t, Options{})
	top := newUsers(1)
	leaves := []*rowchange.Table{newUsers(2), newUsers(3)}
	var want []string
	for _, leaf := range leaves {
		leaf.Root = top
		for range 3000 {
			id := len(want)
			s.must(s.live(leaf, event(first, fmt.Sprint(id, " Ann 100"), "")))
			want = append(want, fmt.Sprintf("insert id=%d name=Ann credit=100", id))
		}
	}
	if !slices.Equal(s.rows(), want) {
		t.Error("the rows differ")
	}
	if len(s.Batches) != 1 || len(s.Batches[0].Leaves) != len(leaves) {
		t.Errorf("got %d batches, the first with %d leaves", len(s.Batches), len(s.Batches[0].Leaves))
	}
}

func TestChangesToTwoDatabasesAreRefused(t *testing.T) {
	s := newScene(t, Options{})
	elsewhere := newUsers(1)
	elsewhere.DatabaseOID++
	s.must(s.live(newUsers(1), event(first, "", "1 Ann 100")))
	if err := s.live(elsewhere, event(second, "", "1 Ann 100")); !strings.Contains(fmt.Sprint(err), "once for each database") {
		t.Errorf("got %v", err)
	}
}
