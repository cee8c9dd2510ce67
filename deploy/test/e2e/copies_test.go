package e2e

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"everpage/deploy/test/pgtest"
)

// A database that was replaced by its own snapshots again and again is restored, and so is a cluster that lost a tablespace whose last file a crash had left:
// somebody removed that file, of which no record tells.
func TestSnapshotsByTemplateAndADroppedTablespace_Slow(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	s := newPrimary(t, map[string]string{"autovacuum": "off"})
	n := newNode(t)
	attach(t, n, s)
	location := filepath.Join(t.TempDir(), "space")
	noError(t, s.MakeDir(location))
	s.MustSQL(t, "postgres", "create database db strategy file_copy", fmt.Sprintf("create tablespace space location '%s'", location))
	s.MustSQL(t, "db", "create table kept as select g from generate_series(1, 1000) g")
	noError(t, s.WaitTrue(ctx, "select not exists (select from pg_stat_activity where datname = 'db')"))
	for range 17 {
		s.MustSQL(t, "postgres", "create database snap template db strategy file_copy", "drop database db", "create database db template snap strategy file_copy",
			"drop database snap")
	}

	c, err := s.Conn(ctx, "postgres")
	noError(t, err)
	for _, sql := range []string{"begin", "create table lost tablespace space as select g from generate_series(1, 1000) g"} {
		if _, err := c.Exec(ctx, sql); err != nil {
			t.Fatal(err)
		}
	}
	s.MustSQL(t, "postgres", "checkpoint")
	noError(t, s.Stop(ctx, pgtest.Immediate))
	c.Close(ctx)
	noError(t, s.StartAgain(ctx))
	before := caughtUp(t, n, s)
	if _, err := s.SQL(ctx, "postgres", "drop tablespace space"); err == nil {
		t.Fatal("the crash left no file in the tablespace")
	}
	if err := filepath.WalkDir(location, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		return os.Remove(path)
	}); err != nil {
		t.Fatal(err)
	}
	s.MustSQL(t, "postgres", "drop tablespace space")
	caughtUp(t, n, s)

	dir := filepath.Join(t.TempDir(), "restored")
	n.Must(t, "restore", dir, "--quiet")
	if got := fmt.Sprint(restoredServer(t, dir).MustSQL(t, "db", "select count(*), sum(g), (select count(*) from pg_tablespace) from kept")); got != "[[1000 500500 2]]" {
		t.Errorf("the restored server answers %s", got)
	}
	dir = filepath.Join(t.TempDir(), "before")
	n.Must(t, "restore", dir, "--quiet", "--lsn", before.String())
	files, err := filepath.Glob(filepath.Join(dir+".tablespaces", "*", "PG_*", "*", "*"))
	if err != nil || len(files) == 0 {
		t.Errorf("before it was dropped the tablespace has the files %q; %v", files, err)
	}
	compareStopped(t, n, s)
}
