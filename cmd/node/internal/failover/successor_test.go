package failover

import (
	"strings"
	"testing"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
)

// withSpares returns a state whose primary is on the machine a.
func withSpares() *cluster.State {
	spare := func(name, address, problem string, age time.Duration) command.Spare {
		who := command.PrimaryAgent{Name: name, Address: address}
		return command.Spare{PrimaryAgent: who, Problem: problem, ReportedUS: time.Now().Add(-age).UnixMicro()}
	}
	s := new(cluster.State)
	s.Primary.Server = "a:/db"
	s.Primary.Spares = []command.Spare{
		spare("b:/db", "10.0.0.2:5432", "", 0),
		spare("c:/one", "10.0.0.3:5432", "", 0),
		spare("c:/two", "10.0.0.3:5433", "", 0),
		spare("unfit:/db", "10.0.0.4:5432", "no FUSE", 0),
		spare("gone:/db", "10.0.0.5:5432", "", spareLife),
	}
	return s
}

func TestWhoMayTakeOver(t *testing.T) {
	to := func(name string) command.Order { return command.Order{ID: "1", To: name} }
	for name, c := range map[string]struct {
		order          command.Order
		isSuspended    bool
		agent, refusal string
	}{
		"any spare":                      {agent: "b:/db"},
		"the named one":                  {order: to("b:/db"), agent: "b:/db"},
		"no other":                       {order: to("b:/db"), agent: "c:/one", refusal: "ordered to b:/db"},
		"nor the former holder":          {order: to("b:/db"), agent: "a:/db", refusal: "ordered to b:/db"},
		"unless the named one is unfit":  {order: to("unfit:/db"), agent: "b:/db"},
		"or is gone":                     {order: to("gone:/db"), agent: "b:/db"},
		"no spare during a suspension":   {isSuspended: true, agent: "b:/db", refusal: "suspended"},
		"but the primary's machine":      {isSuspended: true, agent: "a:/db"},
		"and a spare that has the order": {isSuspended: true, order: to(""), agent: "b:/db"},
	} {
		s := withSpares()
		s.Primary.Order = c.order
		s.Primary.Suspended = c.isSuspended
		err := checkChosen(s, c.agent)
		if (err != nil) != (c.refusal != "") || (err != nil && !strings.Contains(err.Error(), c.refusal)) {
			t.Errorf("%s: got %v, want %q", name, err, c.refusal)
		}
	}
}

func TestFindSpare(t *testing.T) {
	s := withSpares()
	for wanted, name := range map[string]string{
		"b:/db": "b:/db", "b": "b:/db", "10.0.0.2": "b:/db", "10.0.0.3:5433": "c:/two", "c:/one": "c:/one",
	} {
		if got, err := findSpare(s, wanted); got != name || err != nil {
			t.Errorf("%s: got %q and %v, want %s", wanted, got, err, name)
		}
	}
	for wanted, refusal := range map[string]string{
		"a": "no spare", "gone": "no spare", "unfit": "no FUSE", "c": "c:/one or c:/two", "10.0.0.3": "c:/one or c:/two",
	} {
		if _, err := findSpare(s, wanted); err == nil || !strings.Contains(err.Error(), refusal) {
			t.Errorf("%s: got %v, want %q", wanted, err, refusal)
		}
	}
}
