package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"everpage/deploy/test/pgtest"
)

// TestSettingsOfTheMoment_Slow: settings change after the base backup, by ALTER SYSTEM, in a file, with and without a
// restart. A copy of each moment has those of that moment.
func TestSettingsOfTheMoment_Slow(t *testing.T) {
	t.Parallel()
	s := newPrimary(t)
	n := newNode(t)
	attach(t, n, s)
	// The time of a file has whole seconds: one that is changed within the second of the server's start passes for one that it has read.
	eventually(t, "the server started a second ago", func() (bool, string) {
		got := s.MustSQL(t, "postgres", "select date_trunc('second', clock_timestamp()) > pg_conf_load_time(), pg_conf_load_time()")
		return got[0][0] == "t", got[0][1]
	})
	s.MustSQL(t, "postgres", "create table t as select 1 i", "select pg_create_restore_point('before')",
		"alter system set work_mem = '77MB'", "alter system set cluster_name = 'it''s \\ 1'", "alter system set archive_command = 'PGPASSWORD=Unspeakable-3 false'",
		"create role reader replication login", "grant pg_read_all_settings to reader")
	hba := filepath.Join(s.DataDir(), "pg_hba.conf")
	appendTo(t, hba, "\nhost all app 10.0.0.0/8 ldap ldapserver=x ldapbasedn=\"dc=x\" ldapbinddn=y ldapbindpasswd=hidden\n")
	s.MustSQL(t, "postgres", "select pg_create_restore_point('unloaded')")
	caughtUp(t, n, s)

	copyOf := func(name, rows, workMem, notes string) *pgtest.Server {
		t.Helper()
		dir := filepath.Join(t.TempDir(), name)
		var r restoreResult
		noError(t, n.JSON(t.Context(), &r, "restore", dir, "--name", name))
		if all := strings.Join(r.Notes, "\n"); strings.Contains(all, "configuration files are those") || !strings.Contains(all, notes) {
			t.Errorf("%s: the notes are\n%s", name, all)
		}
		c := restoredServer(t, dir)
		if got := c.MustSQL(t, "postgres", "select count(*), current_setting('work_mem') from t"); got[0][0] != rows || got[0][1] != workMem {
			t.Errorf("%s: %v, want %s rows and work_mem = %s", name, got, rows, workMem)
		}
		return c
	}
	copyOf("unloaded", "1", "4MB", "") // the server has not read its changed files yet
	noError(t, s.Restart(t.Context()))
	s.MustSQL(t, "postgres", "insert into t select 2", "select pg_create_restore_point('after')")
	caughtUp(t, n, s)
	copyOf("before", "1", "4MB", "")
	c := copyOf("after", "2", "77MB", "")
	if got := c.MustSQL(t, "postgres", "show cluster_name"); got[0][0] != `it's \ 1` {
		t.Errorf("cluster_name is %q", got[0][0])
	}
	if b, err := os.ReadFile(filepath.Join(c.DataDir(), "pg_hba.conf")); err != nil || !strings.Contains(string(b), "host all app") || strings.Contains(string(b), "hidden") {
		t.Errorf("pg_hba.conf: %v\n%s", err, b)
	}
	if b, err := os.ReadFile(filepath.Join(c.DataDir(), "postgresql.auto.conf")); err != nil || !strings.Contains(string(b), "'PGPASSWORD=left_out false'") {
		t.Errorf("postgresql.auto.conf: %v\n%s", err, b)
	}
	nowhere(t, n.Data(), "Unspeakable")

	// A file is loaded and changed again before the node has read it.
	s.MustSQL(t, "postgres", "alter system set work_mem = '79MB'", "select pg_reload_conf()")
	eventually(t, "the server reloaded a second ago", func() (bool, string) {
		got := s.MustSQL(t, "postgres", "select current_setting('work_mem') = '79MB' and date_trunc('second', clock_timestamp() - '0.1s'::interval) > pg_conf_load_time()")
		return got[0][0] == "t", got[0][0]
	})
	s.MustSQL(t, "postgres", "alter system set work_mem = '80MB'", "select txid_current()", "select pg_create_restore_point('twice')")
	caughtUp(t, n, s)
	copyOf("twice", "2", "79MB", "had not loaded")

	// A role that may not read files is told settings at least.
	n.Must(t, "detach")
	n.Must(t, "attach", strings.Replace(s.URI("postgres"), "postgres@", "reader@", 1), "--wait", "--quiet")
	s.MustSQL(t, "postgres", "alter system set work_mem = '78MB'", "select pg_reload_conf()")
	s.MustSQL(t, "postgres", "insert into t select 3", "select pg_create_restore_point('told')")
	caughtUp(t, n, s)
	copyOf("told", "3", "78MB", "pg_hba.conf")
}

func appendTo(t *testing.T, path, text string) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
	noError(t, err)
	defer f.Close()
	if _, err := f.WriteString(text); err != nil {
		t.Fatal(err)
	}
}

// TestTablespacesWhereTheyWere_Slow: the primary's machine is lost, and all is restored to where it was, the tablespaces in their own, now empty directories.
func TestTablespacesWhereTheyWere_Slow(t *testing.T) {
	t.Parallel()
	s := newPrimary(t)
	space := filepath.Join(t.TempDir(), "fast")
	noError(t, s.MakeDir(space))
	s.MustSQL(t, "postgres", "create tablespace fast location '"+space+"'", "create table t tablespace fast as select generate_series(1, 1000) i")
	n := newNode(t)
	attach(t, n, s)
	caughtUp(t, n, s)
	noError(t, s.Kill9(t.Context()))
	entries, err := os.ReadDir(space)
	if err != nil || len(entries) == 0 {
		t.Fatal(len(entries), err)
	}
	for _, e := range entries {
		noError(t, os.RemoveAll(filepath.Join(space, e.Name())))
	}
	noError(t, os.RemoveAll(s.DataDir()))
	n.Must(t, "restore", s.DataDir(), "--tablespace-mapping", space+"="+space)
	c := restoredServer(t, s.DataDir())
	if got := c.MustSQL(t, "postgres", "select count(*), pg_tablespace_location((select oid from pg_tablespace where spcname = 'fast')) from t"); got[0][0] != "1000" || got[0][1] != space {
		t.Errorf("the copy has %v", got)
	}
}

// A role that may read neither files nor pg_file_settings still learns the current values of the custom settings that the
// base backup names, and restore says what may be missing and what it has pinned.
func TestSettingsOfAnUnprivilegedRole_Slow(t *testing.T) {
	t.Parallel()
	s := newPrimary(t, map[string]string{"app.tenant": "old"})
	s.MustSQL(t, "postgres", "create role follower replication login")
	n := newNode(t)
	n.Must(t, "attach", strings.Replace(s.URI("postgres"), "postgres@", "follower@", 1), "--wait", "--quiet")
	s.MustSQL(t, "postgres", "alter system set app.tenant = 'new'", "alter system set standard_conforming_strings = off", "select pg_reload_conf()")
	noError(t, s.WaitTrue(t.Context(), "select current_setting('app.tenant') = 'new'"))
	caughtUp(t, n, s)
	dir := filepath.Join(t.TempDir(), "copy")
	printed := n.Must(t, "restore", dir, "--in-place")
	wantText(t, printed, "pg_file_settings", "until ALTER SYSTEM RESET: app.tenant, ")
	want(t, restoredServer(t, dir).URI("postgres"), "select current_setting('app.tenant') || current_setting('standard_conforming_strings')", "newoff")
}
