package main

import (
	"os"
	"strings"
	"testing"
)

func TestHomeDirectoryInPaths(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("HOME", "/home/ann")
	t.Setenv("EVERPAGE_TLS_CA", "~/ca.pem")
	config := configFile(t, "data: ~/everpage\nallow-read: [~/a, b~]\nwhere: ~/x")
	expect := func(command, flag, want string) {
		t.Helper()
		flags, _, err := parsed(t, command, "--config", config)
		if got := flags.Lookup(flag).Value.String(); err != nil || got != want {
			t.Errorf("--%s is %q, want %q: %v", flag, got, want, err)
		}
	}
	expect("serve", "data", "/home/ann/everpage")
	expect("undo", "tls-ca", "/home/ann/ca.pem")
	expect("undo", "allow-read", "[/home/ann/a,b~]")
	expect("undo", "where", "~/x")
	if err := os.MkdirAll("~/everpage", 0o700); err != nil { // as an earlier release did
		t.Fatal(err)
	}
	expect("serve", "data", "./~/everpage")
}

func TestSettingsInAnotherSyntax(t *testing.T) {
	for _, line := range []string{"timeout = 20s", "timeout:20s", "--timeout=20s", "timeout 20s"} {
		for _, first := range []string{"# a comment\n", "quiet: true\n"} {
			_, _, err := parsed(t, "status", "--config", configFile(t, first+line))
			if exitCode(err) != exitUsage || !strings.Contains(err.Error(), `line 2: the file is YAML, so write "timeout: VALUE"`) {
				t.Errorf("%q: %v", first+line, err)
			}
		}
	}
}

func TestHugeFilesAreRefused(t *testing.T) {
	t.Chdir(t.TempDir())
	huge := configFile(t, "")
	if err := os.Truncate(huge, 64<<20); err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{
		"status --config", "status --tls-cert", "sql --clones c --hba", "branch create dev --init",
		"serve --data d --gossip-key-file", "serve --data d --store file:///s --store-key-file",
	} {
		if _, err := invoke(t, t.Context(), append(strings.Fields(line), huge)...); err == nil || !strings.Contains(err.Error(), "is larger than") {
			t.Errorf("%s: %.200v", line, err)
		}
	}
}
