package node

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestLocalHistorySetting(t *testing.T) {
	for want, c := range map[string]Config{
		"--local-history requires --store": {Data: "data", LocalHistory: time.Hour},
		"invalid --local-history -1h":      {Data: "data", LocalHistory: -time.Hour, Store: "file:///objects"},
	} {
		if err, ok := errors.AsType[*ConfigError](c.complete()); !ok || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	c := Config{Data: "data", LocalHistory: 20 * time.Second, Store: "file:///objects"}
	if err := c.complete(); err != nil || c.BackupEvery != c.LocalHistory {
		t.Errorf("pages are uploaded every %s with a local history of %s: %v", c.BackupEvery, c.LocalHistory, err)
	}
}

func TestDataDirectoryIsMadeWithThoseAboveIt(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "a", "b", "c")
	for range 2 {
		if err := makeData(dir); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(dir, "file"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := makeData(filepath.Join(dir, "file", "d")); err == nil {
		t.Error("a directory was made below a file")
	}
}
