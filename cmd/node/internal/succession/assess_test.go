package succession

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"everpage/wal/pg"
)

var hosts = []string{"a", "b", "c"}

// reportsOf returns the reports of some nodes. Each has more WAL than the one before.
func reportsOf(nodes, setting string) (reports []Report) {
	for i, node := range strings.Fields(nodes) {
		reports = append(reports, Report{Node: node, End: pg.LSN(100 + i), FirstContact: 10, Setting: &Observation{Value: setting, Age: time.Minute}})
	}
	return reports
}

func TestAssess(t *testing.T) {
	const any1, any2 = "ANY 1 (a, b, c)", "ANY 2 (A, b, c)"
	unchanged := func(*Report) {}
	running := func(r *Report) { r.PrimaryAnswers = true }
	for _, c := range []struct {
		name, nodes, setting string
		change               func(last *Report)
		risk                 string
	}{
		{"all respond", "a b c", any1, running, ""},
		{"one is silent", "a b", any2, running, ""},
		{"one is silent, and is a quorum", "a b", any1, unchanged, "by c alone"},
		{"two are silent", "a", any2, unchanged, "by b, c alone"},
		{"a silent node is not named", "a b", "FIRST 1 (a, b)", running, ""},
		{"a silent node has a lower priority", "a b", "a, c", unchanged, "by c alone"},
		{"a stock standby is a quorum", "a b c", "ANY 1 (a, db2)", func(r *Report) { r.Standbys = []string{"db2"} }, "by db2 alone"},
		{"an unseen standby could still connect", "a b c", "ANY 1 (a, db2)", running, "by db2 alone"},
		{"an unseen standby was needed", "a b c", "db2", unchanged, "by db2 alone"},
		{"an unseen standby of a lost primary", "a b c", "ANY 1 (a, db2)", unchanged, ""},
		{"a stock standby needs a node", "a b c", "ANY 2 (a, db2)", running, ""},
		{"an asterisk", "a b", "ANY 2 (*)", running, ""},
		{"an asterisk and a stock standby", "a b", "ANY 2 (*)", func(r *Report) { r.Standbys = []string{"a", "db2"} }, "by c, db2 alone"},
		{"two standbys with one name", "a b c", "ANY 2 (*)", func(r *Report) { r.Standbys = []string{"db2", "DB2"} }, "alone"},
		{"two with a listed name", "a b c", "ANY 2 (a, db2)", func(r *Report) { r.Standbys = []string{"db2", "db2"} }, "by db2, db2 alone"},
		{"a standby with a node's name", "a b c", any1, func(r *Report) { r.Standbys = []string{"a", "b", "a"} }, "by a alone"},
		{"a silent node that is connected", "a b", any2, func(r *Report) { r.Standbys = []string{"a", "b", "c"} }, ""},
		{"a name that is listed twice", "a b c", "ANY 2 (a, db2, db2)", running, ""},
		{"the newest setting counts", "a b", any2, func(r *Report) { r.Setting = &Observation{Value: any1, Age: time.Second} }, "1s ago"},

		{"a new disk beside a silent node", "a b", any2, func(r *Report) { r.FirstContact = 0 }, "b never caught up"},
		{"a new disk that was catching up", "a b", any2, func(r *Report) { r.FirstContact = 200 }, "b never caught up"},
		{"a new disk, and all respond", "a b c", any1, func(r *Report) { r.FirstContact = 0 }, ""},
		{"only a new disk, and the primary is lost", "a", "a", func(r *Report) { r.FirstContact = 200 }, ""},
		{"only a new disk, and the primary runs", "a", "a", func(r *Report) { r.FirstContact, r.PrimaryAnswers = 200, true }, "yet to receive"},

		{"asynchronous and lost", "a b c", "", unchanged, ""},
		{"asynchronous and running", "a b c", "", running, "can commit without the nodes"},
		{"asynchronous, and one is silent", "a b", "", unchanged, "only on c"},
		{"an unknown setting", "a", any2, func(r *Report) { r.Setting = nil }, "no responding node knows"},
		{"synchronous_commit is local", "a b c", any2, func(r *Report) { r.Asynchronous = true }, "synchronous_commit"},
		{"a gap", "a b c", any2, func(r *Report) { r.InGap = true }, "gap"},
		{"a gap that a peer can close", "a b c", any2, func(r *Report) { r.InGap, r.End = true, 50 }, ""},
		{"a promotion", "a b c", any2, func(r *Report) { r.Promoted = "db2:5432" }, "promoted"},
	} {
		reports := reportsOf(c.nodes, c.setting)
		c.change(&reports[len(reports)-1])
		risk := Assess(hosts, reports).Risk
		if (risk == nil) != (c.risk == "") || !strings.Contains(fmt.Sprint(risk), c.risk) {
			t.Errorf("%s: the risk is %v, want %q", c.name, risk, c.risk)
		}
	}
}

func TestOnlyFencedNodesCount(t *testing.T) {
	const setting = "ANY 2 (a, b, c)"
	reports := reportsOf("a b c", setting)
	reports[2].PrimaryAnswers = true
	before := Assess(hosts, reports)

	fenced := reportsOf("a b", setting)
	fenced[0].End = 300
	after := before.Confirm(hosts, fenced)
	if after.Risk != nil || after.End != 300 || !after.PrimaryAnswers {
		t.Errorf("with two fenced nodes: %+v", after)
	}
	want := "c did not confirm the fence; synchronous_standby_names was 'ANY 2 (a, b, c)' 1m0s ago"
	if got := strings.Join(after.Caveats(), "\n"); got != want {
		t.Errorf("the caveats are %q", got)
	}
	for count := range 2 {
		if before.Confirm(hosts, fenced[:count]).Risk == nil {
			t.Errorf("%d fenced nodes suffice", count)
		}
	}
}

// The setting may have been removed while the nodes could not reach the primary.
func TestAgeOfTheSettingIsToldIfThePrimaryIsLost(t *testing.T) {
	caveats := Assess(hosts, reportsOf("a b c", "ANY 2 (a, b, c)")).Caveats()
	if len(caveats) != 1 || !strings.Contains(caveats[0], "1m0s ago") {
		t.Errorf("the caveats are %q", caveats)
	}
}

func TestOtherStandbysAreNamed(t *testing.T) {
	reports := reportsOf("a b", "ANY 2 (a, b, c)")
	reports[0].Standbys = []string{"a", "c", "db2"}
	reports[1].Standbys = []string{"db2"}
	if got := strings.Join(Assess(hosts, reports).Caveats(), "\n"); !strings.Contains(got, "other standbys (db2)") {
		t.Errorf("the caveats are %q", got)
	}
}

func TestStandbyCountsOnceHoweverManyNodesSeeIt(t *testing.T) {
	reports := reportsOf("a b c", "ANY 2 (*)")
	for i := range reports {
		reports[i].Standbys = []string{"a", "b", "c", "db2"}
	}
	if risk := Assess(hosts, reports).Confirm(hosts, reports).Risk; risk != nil {
		t.Error(risk)
	}
}

func TestWaitsForNodes(t *testing.T) {
	for setting, want := range map[string]bool{
		"": false, "db2": false, "ANY 1 (a, db2)": false, "ANY 2 (a, db2)": true, "ANY 1 (A, c)": true, "*": true,
	} {
		if got := Assess(hosts, reportsOf("a b", setting)).WaitsForNodes(); got != want {
			t.Errorf("%q: got %t", setting, got)
		}
	}
}

func TestUnseenStandbysAreNamed(t *testing.T) {
	caveats := Assess(hosts, reportsOf("a b c", "ANY 1 (A, db2)")).Caveats()
	if got := strings.Join(caveats, "\n"); !strings.Contains(got, "lists db2, which the nodes have not seen") {
		t.Errorf("the caveats are %q", got)
	}
}
