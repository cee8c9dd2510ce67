package changelist_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/changelist"
	"everpage/cmd/target"
	"everpage/deploy/test/recording"
)

// timeline commits transactions on a primary whose clock only the test moves.
type timeline struct {
	*recording.Recording
	t    *testing.T
	span rowout.Span
}

// commit runs a transaction long after the previous one, and extends the span to it.
func (l *timeline) commit(sql string) uint32 {
	l.span.ToTime = l.span.ToTime.Add(20 * time.Minute)
	if err := l.Primary.SetClock(l.span.ToTime); err != nil {
		l.t.Fatal(err)
	}
	c := l.Commit(sql)
	l.span.To = c.LSN
	return c.XID
}

func (l *timeline) beginSpan() {
	l.span.From = l.span.To
	l.span.FromTime = l.span.ToTime
}

func (l *timeline) list(reader changelist.Reader) *changelist.List {
	list, err := changelist.Notable(l.t.Context(), l.Pages, l.span, changelist.MinRows, func(int, int) {})
	if err != nil {
		l.t.Fatal(err)
	}
	advisor := changelist.Advisor{Source: &rowchange.Source{Pages: l.Pages}, Now: l.Start, Preceding: target.Preceding}
	advisor.Now.LSN = l.span.To
	if err := advisor.Annotate(l.t.Context(), list, reader); err != nil {
		l.t.Fatal(err)
	}
	return list
}

// wantScreen checks the number of undos on the first screen, and that it has some texts in order.
func (l *timeline) wantScreen(undos int, texts ...string) {
	l.t.Helper()
	list := l.list(changelist.Person)
	list.FitScreen()
	screen := printed(l.t, list)
	if strings.Count(screen, "everpage undo") != undos {
		l.t.Errorf("want %d undos in\n%s", undos, screen)
	}
	rest := screen
	for _, text := range texts {
		_, after, found := strings.Cut(rest, text)
		if !found {
			l.t.Errorf("%q is missing or misplaced in\n%s", text, screen)
			return
		}
		rest = after
	}
}

func TestRecordedCandidates_Slow(t *testing.T) {
	var schema []string
	for table := range strings.FieldsSeq("a b c d e f g h job busy") {
		schema = append(schema, "create table "+table+" as select generate_series(1, 1000) id, 0 n")
	}
	schema = append(schema, "create table tiny as select generate_series(1, 3) n")
	l := &timeline{Recording: recording.New(t, schema...), t: t}
	l.span = rowout.Span{Branch: l.Start.Branch, ToTime: time.Now().Truncate(time.Second)}
	if err := l.Primary.FreezeClock(t.Context(), l.span.ToTime); err != nil {
		t.Fatal(err)
	}
	l.commit("insert into g values (0)")
	l.beginSpan()
	show := func(xid uint32) string { return fmt.Sprint("everpage changes --xid ", xid) }

	accident := l.commit("update a set n = 1")
	l.wantScreen(1, "Candidate: postgres.public.a: 1000 updated (of about 1000 rows)", show(accident))

	// A repair by hand is not the answer, whether or not the span has its accident.
	first := l.span
	l.beginSpan()
	repair := l.commit("update a set n = 0 where id <= 900")
	l.wantScreen(0, fmt.Sprint("repair by hand after transaction ", accident), show(repair))
	l.span.From = first.From
	l.span.FromTime = first.FromTime
	l.wantScreen(0, "2 candidates", show(accident), show(repair), "Same tables: 1 and 2.")

	var later []uint32
	for n, table := range strings.Fields("b c d e f") {
		later = append(later, l.commit(fmt.Sprintf("delete from %s where id <= %d", table, 100+n)))
	}
	l.commit("grant select on a to public")
	l.wantScreen(0, "5 of 7 candidates", show(accident), show(repair), show(later[2]), show(later[3]), show(later[4]), "2 left out")
	if all := l.list(changelist.PersonWithPeriod); len(all.Incidents) != 7 || all.OmittedIncidents != 0 {
		t.Errorf("%d candidates of a period are listed, and %d are not", len(all.Incidents), all.OmittedIncidents)
	}
	list := l.list(changelist.Program)
	var losses []int64
	for _, i := range list.Incidents {
		losses = append(losses, i.LostRows)
		if i.Show != show(i.XIDs()[0]) || i.Command != "everpage undo "+i.Selection.String() {
			t.Errorf("the commands are %q and %q", i.Show, i.Command)
		}
	}
	if !slices.Equal(losses, []int64{1000, 900, 104, 103, 102, 101, 100}) || list.Next[1] != list.Incidents[0].Command {
		t.Errorf("the losses are %v, and next is %q", losses, list.Next)
	}

	// Only the transaction with the large update has its rows counted.
	l.commit("insert into g values (0)")
	l.beginSpan()
	l.Primary.MustSQL(t, recording.Database, `do $$begin for i in 1..200 loop
		delete from g where id = i; update h set n = 1 where i = 50 and id > 100; commit; end loop; end$$`)
	l.commit("insert into g values (0)")
	l.wantScreen(1, ": 200 TIME", "at least 900 updated, 200 deleted in 2 tables", "h: 900 updated", "g: at least 200 deleted")

	// The accident before the span may have no transaction with a note.
	loop := func(body string) {
		l.Primary.MustSQL(t, recording.Database, "do $$begin for i in 1..150 loop "+body+"; commit; end loop; end$$")
		l.commit("insert into g values (0)")
	}
	loop("update job set n = 1 where id = i")
	l.beginSpan()
	repair = l.commit("update job set n = 0")
	l.wantScreen(0, "repair by hand after 150 transactions", show(repair))

	accident = l.commit("update tiny set n = -n")
	l.beginSpan()
	repair = l.commit("update tiny set n = -n")
	l.wantScreen(0, fmt.Sprint("repair by hand after transaction ", accident), show(repair))

	// Updates of two tables pass for a workload here, but a command leads to each.
	l.beginSpan()
	loop("insert into e values (i); update busy set n = 1 where id = i; commit; update f set n = i where id = 500")
	l.wantScreen(0, "like normal work: update", "everpage changes --from", "public.busy --kind update")

	for _, privilege := range []string{"connect on database postgres", "usage on schema public"} {
		l.beginSpan()
		l.commit("revoke " + privilege + " from public")
		l.wantScreen(1, "Candidate: alter", "(privileges revoked)")
	}
}
