package main

import (
	"strings"
	"testing"
)

func TestCommandsThatRequireLinux(t *testing.T) {
	root := newRoot()
	check := func(path, goos string) error {
		t.Helper()
		cmd, rest, err := root.Find(strings.Fields(path))
		if err != nil || len(rest) > 0 {
			t.Fatalf("command %q does not exist: %v", path, err)
		}
		return checkPlatform(cmd, goos)
	}
	for path := range linuxOnly {
		if err := check(path, "linux"); err != nil {
			t.Errorf("%s on Linux: %v", path, err)
		}
	}
	for _, path := range []string{"serve", "restore", "clone create", "clone list", "sql", "rescue", "wal verify"} {
		if err := check(path, "darwin"); err == nil || !strings.Contains(err.Error(), `"everpage `+path+`" requires Linux`) {
			t.Errorf("%s on macOS: got %v, want a refusal", path, err)
		}
	}
	for _, path := range []string{"", "clone", "status", "attach", "page get", "cert issue", "wal fetch", "bench getpage"} {
		if err := check(path, "darwin"); err != nil {
			t.Errorf("%s on macOS: %v", path, err)
		}
	}
}
