package main

import (
	"slices"
	"strings"
	"testing"
)

func TestAliasesOfCommands(t *testing.T) {
	root := newRoot()
	for alias, want := range map[string]string{"branch ls": "list", "branch delete": "rm", "node rm": "remove", "keep create": "add"} {
		if c, _, _ := root.Find(strings.Fields(alias)); c.Name() != want {
			t.Errorf("%s runs %s", alias, c.CommandPath())
		}
	}
	for _, c := range leaves(root) {
		for _, name := range slices.Concat(c.Aliases, []string{c.Name()}) {
			if found, _, _ := c.Parent().Find([]string{name}); found != c {
				t.Errorf("%s means both %s and %s", name, c.CommandPath(), found.CommandPath())
			}
		}
	}
}

func TestAliasesAreReadOnlyFromTheCommandLine(t *testing.T) {
	for _, c := range []struct{ command, alias, flag, value string }{
		{"changes", "since", "from", "1h"},
		{"wal stats", "until", "to", "1h"},
		{"rescue", "dbname", "database", "shop"},
		{"changes", "table", "table", "orders"},
		{"undo", "dry-run", "dry-run", "true"},
		{"page get", "xid", "xid", "7"},
		{"rel size", "name", "name", "audit"},
		{"rel list", "before", "before", "true"},
	} {
		t.Run(c.alias, func(t *testing.T) {
			isSet := func(more ...string) bool {
				flags, _, _ := parsed(t, append(strings.Fields(c.command), more...)...)
				return flags.Lookup(c.flag).Value.String() == c.value
			}
			if !isSet("--" + c.alias + "=" + c.value) {
				t.Error("the command line does not set the flag")
			}
			t.Setenv("EVERPAGE_"+strings.ToUpper(strings.ReplaceAll(c.alias, "-", "_")), c.value)
			if isSet("--config", configFile(t, c.alias+": "+c.value)) {
				t.Error("the environment or the file sets the flag")
			}
		})
	}
	if _, _, err := parsed(t, "changes", "--config", configFile(t, "since: 1h")); exitCode(err) != exitUsage {
		t.Errorf("an alias as a key of the file: %v", err)
	}
	if _, _, err := parsed(t, "changes", "--since", "1h", "--from", "2h"); exitCode(err) != exitUsage {
		t.Errorf("a flag and its alias with different values: %v", err)
	}
}
