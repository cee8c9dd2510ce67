package e2e

import (
	"fmt"
	"path/filepath"
	"testing"

	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// inPlace starts a restored directory at the address of a primary, which it ends.
func inPlace(t *testing.T, s *pgtest.Server, dir string) *pgtest.Server {
	t.Helper()
	port := s.Port()
	noError(t, s.Close())
	return openServer(t, dir, pgtest.Config{Dir: dir + ".server", Port: port, Settings: primarySettings()})
}

// The primary is replaced by what was restored from before an accident, and then, since that was too early, by a later
// state of the history that it had left. Each is followed without a base backup, and a stock standby that is behind the
// switch crosses it, too.
func TestRestoredInPlace(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	p := newPair(t, 0, nil)
	s := p.primary
	s.MustSQL(t, "postgres", "create table log (i int)")
	n := newNode(t)
	attach(t, n, s)
	s.MustSQL(t, "postgres", "insert into log select generate_series(1, 100)")
	p.cut()
	early := caughtUp(t, n, s)
	s.MustSQL(t, "postgres", "insert into log select generate_series(1, 1000)")
	late := caughtUp(t, n, s)
	s.MustSQL(t, "postgres", "delete from log")
	caughtUp(t, n, s)

	rows := func(s *pgtest.Server) string { return s.MustSQL(t, "postgres", "select count(*) from log")[0][0] }
	dir := filepath.Join(t.TempDir(), "early")
	n.Must(t, "restore", dir, "--in-place", "--lsn", early.String(), "--quiet")
	s = inPlace(t, s, dir)
	if got := rows(s); got != "101" {
		t.Errorf("the early state has %s rows, want 101", got)
	}
	onBranch(t, n, 2, 2)
	s.MustSQL(t, "postgres", "insert into log select generate_series(1, 10)")
	caughtUp(t, n, s)

	dir = filepath.Join(t.TempDir(), "late")
	n.Must(t, "restore", dir, "--in-place", "--branch", "1", "--lsn", late.String(), "--quiet")
	s = inPlace(t, s, dir)
	if got := rows(s); got != "1101" {
		t.Errorf("the late state has %s rows, want 1101", got)
	}
	onBranch(t, n, 3, 3)

	p.standby.MustSQL(t, "postgres", fmt.Sprintf("alter system set primary_conninfo = 'host=127.0.0.1 port=%d user=postgres'", s.Port()), "select pg_reload_conf()")
	s.MustSQL(t, "postgres", "insert into log values (-1)")
	end := caughtUp(t, n, s)
	noError(t, p.standby.WaitReplayed(ctx, flushed(t, s).String()))
	if got := rows(p.standby); got != "1102" {
		t.Errorf("the standby has %s rows, want 1102", got)
	}
	var v branches
	noError(t, n.JSON(ctx, &v, "info"))
	list := v.Branches
	if len(list) != 3 || list[0].Parent != 0 || list[1].Parent != 1 || list[2].Parent != 1 || len(list[0].Holes)+len(list[1].Holes)+len(list[2].Holes) != 0 {
		t.Errorf("the branches are %+v, want two that forked off the first, and no hole", list)
	}
	for _, x := range []struct {
		branch, want string
		at           pg.LSN
	}{{"1", "1101", late}, {"2", "111", 0}, {"main", "1102", end}} {
		dir := filepath.Join(t.TempDir(), "branch"+x.branch)
		args := []string{"restore", dir, "--branch", x.branch, "--quiet"}
		if x.at != 0 {
			args = append(args, "--lsn", x.at.String())
		}
		n.Must(t, args...)
		copied := restoredServer(t, dir)
		if got := rows(copied); got != x.want {
			t.Errorf("branch %s has %s rows, want %s", x.branch, got, x.want)
		}
		if err := copied.Close(); err != nil {
			t.Error(err)
		}
	}
	compareStopped(t, n, s)
}
