package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

func TestRestoreRefusesBeforeItStarts(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "PG_VERSION"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	fromStore := "--from-store file://" + t.TempDir()
	for flags, says := range map[string]string{
		"--in-place --mount --disk 20GB":    "--disk on a primary requires --take-over",
		"--standby --mount --keep-limit":    "--keep-limit requires",
		"--remount --disk 1GB --keep-limit": "--keep-limit requires",
		"--standby --mount --disk all":      "--disk all requires --remount",
		"--mount --unmount":                 "only one of",
		"--replace":                         "--replace requires --in-place",
		"--replace --in-place --mount":      "--replace cannot be used with --mount",
		"--compose-service db":              "--compose-service requires --replace",
		"--force":                           "--force requires --unmount",
		"--remount --lsn 0/1":               "cannot be used with a recovery target",
		"--standby --lsn 0/1":               "a standby starts at the last checkpoint",
		"--salvage --standby":               "a standby's pages must be those of its primary",
		"--salvage --mount":                 "a damaged state is mounted without it",
		"--salvage --unmount --force":       "--force gives it up",
		fromStore + " --in-place":           "a cluster must reserve the new timeline",
		fromStore + " --mount":              "a mount reads its pages from a node",
		fromStore + " --standby":            "a standby fetches WAL from a node",
		fromStore:                           "is not empty",
	} {
		root := newRoot()
		cmd := find(t, root, "restore")
		cmd.RunE = func(*cobra.Command, []string) error { return nil }
		root.SetOut(io.Discard)
		root.SetArgs(append([]string{"restore", dir}, strings.Fields(flags)...))
		if err := root.ExecuteContext(t.Context()); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("restore %s: %v, want %q", flags, err, says)
		}
	}
}
