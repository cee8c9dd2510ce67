package succession

import (
	"strings"
	"testing"

	"everpage/cluster/command"
)

func TestQuorumsRisk(t *testing.T) {
	quorum := func(names string) (q command.Quorum) {
		for _, name := range names {
			q = append(q, command.Member{ID: string(name), Name: string(name)})
		}
		return q
	}
	for _, c := range []struct {
		quorums    []string // the last is the present one
		responding string
		isRisky    bool
	}{
		{[]string{"abc"}, "ab", false},
		{[]string{"abc"}, "ad", true},
		{[]string{"ab"}, "a", false},
		{[]string{"a"}, "bc", true},
		{[]string{"a", "abc"}, "bc", true},
		{[]string{"abc", "acd"}, "bd", true},
		{[]string{"abc", "acd"}, "ac", false},
		{[]string{"", "abc"}, "abc", true},
	} {
		var p command.Primary
		for _, names := range c.quorums {
			p.Former = append(p.Former, quorum(names))
		}
		p.Former, p.Quorum = p.Former[:len(p.Former)-1], p.Former[len(p.Former)-1]
		err := QuorumsRisk(p, func(m command.Member) bool { return strings.Contains(c.responding, m.ID) })
		if (err != nil) != c.isRisky {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}
