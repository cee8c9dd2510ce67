package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

func configFile(t *testing.T, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "everpage.yaml")
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// parsed runs a command line up to the point where the command would begin its work.
func parsed(t *testing.T, args ...string) (flags *pflag.FlagSet, warnings string, err error) {
	t.Helper()
	root := newRoot()
	cmd := find(t, root, args...)
	cmd.PreRunE = nil
	cmd.Args, cmd.RunE = cobra.ArbitraryArgs, func(*cobra.Command, []string) error { return nil }
	var stderr strings.Builder
	root.SetErr(&stderr)
	root.SetArgs(args)
	err = root.ExecuteContext(t.Context())
	return cmd.Flags(), stderr.String(), err
}

func TestEmptyTargetsAreRefused(t *testing.T) {
	refused := func(source string, args ...string) {
		t.Helper()
		if _, _, err := parsed(t, args...); exitCode(err) != exitUsage || !strings.Contains(err.Error(), source+": the value is empty") {
			t.Errorf("%q: %v", args, err)
		}
	}
	for _, c := range leaves(newRoot()) {
		for _, name := range []string{"lsn", "time", "xid", "name", "branch", "from", "to"} {
			if c.Flags().Lookup(name) != nil {
				refused("--"+name, append(strings.Fields(c.CommandPath())[1:], "--"+name, "")...)
			}
		}
	}
	refused("--time", "rescue", "--time", " ")
	for _, content := range []string{"time:", "time: ''", "time: null", "time: []"} {
		refused(": time", "restore", "--config", configFile(t, content))
	}
	t.Setenv("EVERPAGE_XID", "")
	refused("EVERPAGE_XID", "clone", "create")
	if _, _, err := parsed(t, "serve", "--http", ""); err != nil {
		t.Errorf("an empty value that is no target: %v", err)
	}
}

func TestRepeatedFlags(t *testing.T) {
	for _, line := range []string{"rescue --database a --database b", "restore --time 1h --time 2h", "clone list --clones a --clones b", "rescue --into password=hidden --into x"} {
		_, _, err := parsed(t, strings.Fields(line)...)
		if exitCode(err) != exitUsage || !strings.Contains(err.Error(), "more than once") || strings.Contains(err.Error(), "hidden") {
			t.Errorf("%s: %v", line, err)
		}
	}
	if _, _, err := parsed(t, "rescue", "--config", configFile(t, "database: [a, b]")); exitCode(err) != exitUsage {
		t.Errorf("a list for a flag with one value: %v", err)
	}
	for _, c := range []struct {
		line, flag, want string
		warns            bool
	}{
		{"rescue --database a --database a", "database", "a", false},
		{"rescue --table a --table b", "table", "[a,b]", false},
		{"restore -T a=b -T c=d", "tablespace-mapping", "[a=b,c=d]", false},
		{"--server a:1 status --server b:1", "server", "b:1", true},
		{"serve --cache 1GB --cache 2GB", "cache", "2GB", true},
	} {
		flags, warnings, err := parsed(t, strings.Fields(c.line)...)
		if got := flags.Lookup(c.flag).Value.String(); err != nil || got != c.want || (warnings != "") != c.warns {
			t.Errorf("%s: %s, warnings %q, error %v", c.line, got, warnings, err)
		}
	}
}

func TestArgumentsInPlaceOfFlags(t *testing.T) {
	t.Setenv("EVERPAGE_XID", "9")
	for line, want := range map[string][2]string{
		"undo 735": {"xid", "735"}, "undo 735 736": {"xid", "735,736"}, "undo": {"xid", "9"}, "rescue a b": {"table", "[a,b]"},
		"rescue --table a --time 2026-03-01 12:00": {}, "undo 735 --into host=db password=hidden": {},
	} {
		root := newRoot()
		cmd, _, _ := root.Find(strings.Fields(line))
		cmd.RunE = func(*cobra.Command, []string) error { return nil }
		root.SetArgs(strings.Fields(line))
		if err := root.ExecuteContext(t.Context()); want[0] == "" {
			if exitCode(err) != exitUsage || !strings.Contains(err.Error(), "in quotes") || strings.Contains(err.Error(), "hidden") {
				t.Errorf("%s: %v", line, err)
			}
		} else if got := cmd.Flag(want[0]).Value.String(); err != nil || got != want[1] {
			t.Errorf("%s: --%s is %s, error %v", line, want[0], got, err)
		}
	}
}

func TestSpellingsOfValues(t *testing.T) {
	file := configFile(t, "\ufeffoutput: JSON\r\nquiet: on\r\nscan: Yes\r\nin-place: no\r\ntimeout: 2 Minutes\r\ntablespace-mapping: [a=b, c=d]\r\nserver: [a:1, b:2]\r\n")
	t.Setenv("EVERPAGE_JOBS", " 010 ")
	flags, _, err := parsed(t, "restore", "--config", file, "--xid", " 7\n", "--branch", "Main", "--before=ON")
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{
		"output": "json", "quiet": "true", "scan": "true", "in-place": "false", "timeout": "2m", "tablespace-mapping": "[a=b,c=d]",
		"server": "a:1,b:2", "jobs": "10", "xid": "7", "branch": "main", "before": "true",
	} {
		if got := flags.Lookup(name).Value.String(); got != want {
			t.Errorf("--%s is %q, want %q", name, got, want)
		}
	}
	for content, cause := range map[string]string{"quiet: maybe": "maybe", "timeout: 1M": "ambiguous", "quiet: on\n---\ntime: 1h": "more than one YAML document"} {
		if _, _, err := parsed(t, "restore", "--config", configFile(t, content)); exitCode(err) != exitUsage || !strings.Contains(err.Error(), cause) {
			t.Errorf("%q: %v", content, err)
		}
	}
}

func TestGossipKeyWithByteOrderMark(t *testing.T) {
	if key, err := gossipKey("", configFile(t, "\ufeff"+strings.Repeat("41", 16)+"\r\n")); err != nil || string(key) != strings.Repeat("A", 16) {
		t.Errorf("%q, %v", key, err)
	}
}

func TestFlagWithoutItsValue(t *testing.T) {
	for line, want := range map[string]string{
		"restore dir --from-store --config a.yaml": "--from-store needs its URL, but is followed by --config",
		"prove --from-store -o json":               "--from-store needs its URL, but is followed by -o",
		"undo --xid --into host=db":                "--xid needs its ID, but is followed by --into",
	} {
		if code, err := invoke(t, t.Context(), strings.Fields(line)...); code != exitUsage || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%s: %v", line, err)
		}
	}
}
