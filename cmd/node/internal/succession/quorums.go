package succession

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"everpage/cluster/command"
)

// ErrRecovered is the risk while the quorum that has confirmed some commits is unknown.
var ErrRecovered = errors.New("the nodes were recovered from the object store, and the old primary alone may have the last commits")

// QuorumsRisk returns why the nodes that respond could lack a confirmed commit of "everpage primary", or nil. Each such commit
// is on a majority of one of the recorded quorums, so no silent members may be a majority.
func QuorumsRisk(p command.Primary, responds func(command.Member) bool) error {
	for _, q := range append(slices.Clone(p.Former), p.Quorum) {
		if len(q) == 0 {
			return ErrRecovered
		}
		var silent []string
		for _, m := range q {
			if !responds(m) {
				silent = append(silent, m.Name)
			}
		}
		if len(silent) >= q.Majority() {
			return fmt.Errorf("the last commits may be only on %s, which cannot be asked (%s)", strings.Join(silent, ", "), q)
		}
	}
	return nil
}

// Voters returns the condition that a member has reported, and does not abstain.
func Voters(reports []Report) func(command.Member) bool {
	return func(m command.Member) bool {
		return slices.ContainsFunc(reports, func(r Report) bool { return r.ID == m.ID && !r.Abstains })
	}
}

// HasMajority reports whether a quorum could confirm commits.
func HasMajority(q command.Quorum, responds func(command.Member) bool) bool {
	responding := 0
	for _, m := range q {
		if responds(m) {
			responding++
		}
	}
	return responding >= q.Majority()
}
