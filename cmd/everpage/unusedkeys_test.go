package main

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

// unusedKeys describes what serve does not use of a file, one line for each reason.
func unusedKeys(t *testing.T, file string, args ...string) string {
	t.Helper()
	g := &globals{}
	root := g.newRoot()
	serve := find(t, root, "serve")
	serve.RunE = func(*cobra.Command, []string) error { return nil }
	root.SetArgs(append([]string{"serve", "--config", configFile(t, file)}, args...))
	if err := root.ExecuteContext(t.Context()); err != nil {
		t.Fatal(err)
	}
	var lines []string
	for _, u := range (nodeFile{serve: serve, values: g.file, typed: g.typed}).unused() {
		lines = append(lines, fmt.Sprintf("%s: %s => %s", u.Keys, u.Reason, u.Remedy))
	}
	return strings.Join(lines, "\n")
}

func TestUnusedKeysAreExplained(t *testing.T) {
	t.Setenv("EVERPAGE_ZONE", "a")
	for file, want := range map[string]string{
		"data: d\nwal-keep-size: 1GB\ninsecure: true\nsql: :5433\nhba: rules": "",

		"daily: 30\nmonthly: 12": `[daily monthly]: a flag of "everpage retention set", read only from the command line => ` +
			"no key of a node does this, so remove it from the file, and run: everpage retention set --daily 30 --monthly 12 --source default",
		"primary: host=db": `[primary]: a setting of "everpage clone create" and other commands => ` +
			"if you meant attach-primary, use that key instead, and restart the node",
		"only: sql": "[only]: read only from the command line => remove the key, or give it as a flag",

		"accept-risk: no-store": `[accept-risk]: a setting of "everpage doctor" => `,
		"server: db:5430":       "[server]: for the commands that connect to a node => ",
		"hba: rules":            "[hba]: requires the key sql => ",
		"node: b":               "[node]: overridden on the command line => ",
		"zone: b":               "[zone]: overridden by EVERPAGE_ZONE => ",
	} {
		if got := unusedKeys(t, file, "--node", "a"); got != want {
			t.Errorf("%q:\n got %s\nwant %s", file, got, want)
		}
	}
}

func TestSampleFileHasNoUnusedKey(t *testing.T) {
	sample, err := os.ReadFile("../../deploy/systemd/everpage.yaml")
	if err != nil {
		t.Fatal(err)
	}
	all := regexp.MustCompile(`(?m)^#([a-z-]+: )`).ReplaceAllString(string(sample), "$1")
	if got := unusedKeys(t, all); got != "" {
		t.Error(got)
	}
}

func TestLookalikesAreFlags(t *testing.T) {
	root := newRoot()
	serve := find(t, root, "serve")
	for key, meant := range lookalikes {
		if !knownFlag(root, key) || knownFlag(serve, key) || !knownFlag(serve, meant.key) {
			t.Errorf("%s must be a flag of another command, and %s one of serve", key, meant.key)
		}
	}
}

func TestUnknownKeysHaveSuggestions(t *testing.T) {
	for key, want := range map[string]string{"retention": "attach-retention", "Disk_Budget": "disk-budget", "stroe": "store"} {
		_, _, err := parsed(t, "serve", "--config", configFile(t, key+": 1"))
		if exitCode(err) != exitUsage || !strings.HasSuffix(err.Error(), `did you mean "`+want+`"?`) {
			t.Errorf("%s: %v", key, err)
		}
	}
}
