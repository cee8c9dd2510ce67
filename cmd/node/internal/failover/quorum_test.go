package failover

import (
	"strings"
	"testing"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
)

func TestWantedQuorum(t *testing.T) {
	// Each letter is a node.
	for name, c := range map[string]struct{ hosts, members, down, dead, want string }{
		"the first one":                        {hosts: "abcde", down: "a", want: "bcd"},
		"it grows with the cluster":            {hosts: "abc", members: "b", want: "abc"},
		"a member that restarts stays":         {hosts: "abcde", members: "bcd", down: "c", want: "bcd"},
		"a dead member is replaced":            {hosts: "abcde", members: "abc", dead: "b", want: "acd"},
		"and so is the next":                   {hosts: "abcde", members: "acd", dead: "ab", want: "cde"},
		"but not by a node that is down":       {hosts: "abcd", members: "abc", down: "d", dead: "b", want: "abc"},
		"a node that returns displaces nobody": {hosts: "abcde", members: "cde", want: "cde"},
		"a removed member is replaced":         {hosts: "acd", members: "abc", want: "acd"},
	} {
		s := new(fsm.State)
		for id := range strings.SplitSeq(c.hosts, "") {
			s.Nodes = append(s.Nodes, fsm.Node{ID: id, Name: id, State: command.Active})
		}
		for _, id := range c.members {
			s.Primary.Quorum = append(s.Primary.Quorum, command.Member{ID: string(id), Name: string(id)})
		}
		healthOf := func(id string) health {
			switch {
			case strings.Contains(c.dead, id):
				return dead
			case strings.Contains(c.down, id):
				return down
			}
			return up
		}
		var got strings.Builder
		for _, m := range wantedQuorum(s, 3, healthOf) {
			got.WriteString(m.ID)
		}
		if got.String() != c.want {
			t.Errorf("%s: got %s, want %s", name, &got, c.want)
		}
	}
}
