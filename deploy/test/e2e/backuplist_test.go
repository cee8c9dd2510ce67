package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
)

func TestBackupListFailsWithTheStore_Slow(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "store")
	n := nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"),
		Args: []string{"--store", "file://" + dir, "--archive-every", "300ms", "--shards", "2"}})
	s := newPrimary(t)
	attach(t, n, s)
	n.Must(t, "backup", "now")
	n.Must(t, "backup", "list")

	noError(t, os.Rename(dir, dir+".away"))
	s.MustSQL(t, "postgres", "create table t ()")
	var list nodetest.Result
	eventually(t, "backup list shows an error", func() (bool, string) {
		list = n.Run(t.Context(), "backup", "list")
		return strings.Contains(list.Stdout, "error "), list.Stdout
	})
	if list.Code != 1 {
		t.Errorf("exit code %d:\n%s", list.Code, list.Stdout)
	}
}
