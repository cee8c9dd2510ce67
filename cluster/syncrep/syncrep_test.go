package syncrep

import (
	"testing"

	"everpage/cluster/command"
	"everpage/wal/stream"
)

func TestNeeds(t *testing.T) {
	for setting, want := range map[string]bool{
		"": false, "other": false, "absent": false, "node1": true, "NODE1": true, `"Node1"`: true,
		"node1, other": false, "node1, absent": true, "*": false, "ANY 4 (*)": false, "ANY 5 (*)": true,
		"ANY 1 (node1, node2)": true, "ANY 1 (node1, other)": false, "ANY 2 (node1, other, OTHER)": true,
		"FIRST 2 (node1, a, b)": false, "2 (node1, a)": true, "first 1 (a, node2)": false,
		`ANY 2 (node1, "a, b", other)`: false,
	} {
		if got := Parse(setting).Needs([]string{"node1", "node2"}, []string{"other", "a", "b", "a, b"}); got != want {
			t.Errorf("%q: %t", setting, got)
		}
	}
}

func TestStandbys(t *testing.T) {
	for setting, want := range map[string]command.Standbys{
		"": {}, "a": {Names: []string{"a"}}, "*": {Any: 1}, `"*"`: {Any: 1}, " first 3(*)": {Any: 3},
		"ANY 2 (a, *)": {Names: []string{"a"}, Any: 2}, `2 (a, "b""c")`: {Names: []string{"a", `b"c`}},
		`"x (y", node1`: {Names: []string{"x (y", "node1"}},
	} {
		if got := Parse(setting).Standbys(); !got.Equal(want) {
			t.Errorf("%q: %+v, want %+v", setting, got, want)
		}
	}
}

func TestBlocked(t *testing.T) {
	same := []stream.Standby{{Name: "stalled", Flushed: 5}, {Name: "idle", Flushed: 10}, {Name: "hidden"}}
	before := stream.Activity{Flushed: 10, Standbys: append(same, stream.Standby{Name: "slow", Flushed: 5})}
	now := stream.Activity{Flushed: 20, Standbys: append(same, stream.Standby{Name: "slow", Flushed: 6})}
	for setting, want := range map[string]bool{
		"": false, "idle": false, "slow": false, "hidden": false, "stalled": true, "absent": true, "absent, idle": false,
		"stalled, idle": true, "idle, stalled": false, "ANY 1 (stalled, idle)": false, "ANY 3 (*)": false, "ANY 4 (*)": true,
	} {
		now.SynchronousNames = setting
		if err := Blocked(before, now); (err != nil) != want {
			t.Errorf("%q: %v", setting, err)
		}
	}
}
