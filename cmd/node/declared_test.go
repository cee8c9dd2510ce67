package node

import (
	"strings"
	"testing"
	"time"

	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
)

func TestDeclaredAppliesOnlyToANewSource(t *testing.T) {
	for name, c := range map[string]struct {
		config Config
		state  fsm.State
		want   bool
	}{
		"new":                         {want: true},
		"crashed after the retention": {state: fsm.State{Retention: time.Hour}, want: true},
		"recovering":                  {config: Config{Recover: true}},
		"recovered earlier":           {state: fsm.State{Former: []string{"old"}}},
		"joining":                     {config: Config{Join: []string{"node1:5430"}}},
		"with history":                {state: fsm.State{Branches: []fsm.Branch{{Number: 1}}}},
		"detached before the import":  {state: fsm.State{Follow: fsm.Follow{Epoch: 2}}},
	} {
		if got := c.config.appliesDeclared(&c.state); got != c.want {
			t.Errorf("%s: applies is %t, want %t", name, got, c.want)
		}
	}
}

func TestDeclaredRetentionShortensNoLimit(t *testing.T) {
	var forever Retention
	hour, day, size := Retention{Duration: time.Hour}, Retention{Duration: 24 * time.Hour}, Retention{WALBytes: 1 << 30}
	for _, c := range []struct {
		declared, current Retention
		want              bool
	}{
		{hour, forever, true}, {size, forever, true}, {day, hour, true}, {forever, day, true},
		{hour, day, false}, {size, hour, false}, {day, size, false},
	} {
		if got := c.declared.mayReplace(&fsm.State{Retention: c.current.Duration, RetentionBytes: c.current.WALBytes}); got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
	if day.mayReplace(&fsm.State{RetentionSet: true}) {
		t.Error("a declared limit replaces the operator's choice to keep everything")
	}
}

func TestDifferenceOfThePrimaryHasNoPassword(t *testing.T) {
	declared := Declared{Primary: "postgresql://r:hidden1@db/postgres"}
	same := &fsm.State{Follow: fsm.Follow{Conninfo: "user=r host=db dbname=postgres password=hidden1"}}
	if err := declared.primaryDifference(same); err != nil {
		t.Errorf("another spelling counts as a difference: %v", err)
	}
	for attached, want := range map[string]string{
		"":                                    "no primary is attached",
		"postgresql://r:hidden2@db2/postgres": `change attach-primary to "dbname=postgres host=db2 user=r"`,
		"postgresql://r:hidden2@db/postgres":  "the password in the settings",
	} {
		err := declared.primaryDifference(&fsm.State{Follow: fsm.Follow{Conninfo: attached}})
		if err == nil {
			t.Fatalf("%q is no difference", attached)
		}
		text := err.Error() + duty.State{Err: err}.Remedy()
		if !strings.Contains(text, want) || strings.Contains(text, "hidden") {
			t.Errorf("got %q, want %q and no password", text, want)
		}
	}
}

func TestPasswordGoesOnlyToTheDeclaredServer(t *testing.T) {
	declared := Declared{Primary: "postgresql://r:new@db/postgres"}
	for attached, want := range map[string]bool{
		"host=db user=r dbname=postgres password=old":                 true,
		"host=db user=r dbname=postgres password=new":                 false,
		"host=db user=r dbname=postgres":                              false, // after a recovery
		"host=db2 user=r dbname=postgres password=old":                false,
		"host=db hostaddr=10.0.0.9 user=r dbname=postgres password=x": false,
		"host=db user=other dbname=postgres password=old":             false,
		"": false,
	} {
		renewed, ok := declared.withOwnPassword(attached)
		if ok != want || (ok && passwordOf(renewed) != "new") {
			t.Errorf("%q: got %q, %t", attached, renewed, ok)
		}
	}
}
