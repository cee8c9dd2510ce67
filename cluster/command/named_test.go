package command

import (
	"strings"
	"testing"
)

func TestBranchID(t *testing.T) {
	for name, want := range map[string]string{
		"pr--17_": "pr--17_", "feature/JIRA-1.2": "feature-jira-1-2", "17": "", "a b": "", "a\n": "", strings.Repeat("a", 201): "",
		"PR-17": "pr-17",
		"dependabot/npm_and_yarn/@types/node-22.1.0": "dependabot-npm_and_yarn-types-n-d6f7d6aa",
	} {
		if id, err := BranchID(name); id != want || (err == nil) != (CheckBranchName(id) == nil) {
			t.Errorf("BranchID(%q) = %q, %v", name, id, err)
		}
	}
}
