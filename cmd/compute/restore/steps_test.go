package restore

import (
	"os"
	"path/filepath"
	"testing"

	"everpage/wal/pg"
)

func TestDebianClusterIsFoundByItsDataDirectory(t *testing.T) {
	root, data := t.TempDir(), t.TempDir()
	for name, dir := range map[string]string{"15/main": t.TempDir(), "15/shop": data + "/", "16/other": data} {
		if err := os.MkdirAll(filepath.Join(root, name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(root, name, "postgresql.conf"), []byte(pg.SettingLine("data_directory", dir)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if got := debianCluster(root, 15, data); got != "shop" {
		t.Errorf("got %q, want shop", got)
	}
	if got := debianCluster(root, 17, data); got != "" {
		t.Errorf("got %q for a major without clusters", got)
	}
}
