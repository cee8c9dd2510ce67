package follow

import (
	"testing"

	"everpage/cluster/command"
)

func TestWaitsForUs(t *testing.T) {
	for setting, want := range map[string]bool{
		"": false, "other": false, "node1": true, "NODE1": true, `"node1"`: true, "node1, other": false, "*": true, "ANY 1 (node1, node2)": true, "ANY 1 (node1, other)": false,
		"ANY 2 (node1, other)": true, "FIRST 2 (node1, a, b)": false, "2 (node1, a)": true, "first 1 (a, node2)": false, `ANY 2 (node1, "a, b", c)`: false,
	} {
		if got := waitsForUs(setting, []string{"node1", "node2"}); got != want {
			t.Errorf("%q: %t", setting, got)
		}
	}
}

func TestParseStandbys(t *testing.T) {
	for setting, want := range map[string]command.Standbys{
		"": {}, "a": {Names: []string{"a"}}, "*": {Any: 1}, `"*"`: {Any: 1}, "ANY 2 (a, *)": {Names: []string{"a"}, Any: 2}, " first 3(*)": {Any: 3},
		`2 (a, "b""c")`: {Names: []string{"a", `b"c`}}, `"x (y", node1`: {Names: []string{"x (y", "node1"}},
	} {
		if got, _ := parseStandbys(setting); !got.Equal(want) {
			t.Errorf("%q: %+v, want %+v", setting, got, want)
		}
	}
}
