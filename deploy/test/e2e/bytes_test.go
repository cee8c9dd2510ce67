package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Everything that a server can name is named in LATIN1: a role, a tablespace's directory, a file of the configuration,
// a restore point, and a link that the server warns of. Nothing of that is UTF-8.
func TestNamesInAnyEncoding_Slow(t *testing.T) {
	t.Parallel()
	const cafe = "caf\xe9"
	s := newPrimary(t)
	space := filepath.Join(t.TempDir(), cafe)
	noError(t, s.MakeDir(space))
	noError(t, os.Symlink("/srv/elsewhere", filepath.Join(s.DataDir(), cafe)))
	noError(t, os.WriteFile(filepath.Join(s.DataDir(), cafe+".conf"), []byte("work_mem = '7MB'\n"), 0o644))
	appendTo(t, filepath.Join(s.DataDir(), "postgresql.conf"), "\ninclude '"+cafe+".conf'\n")
	s.MustSQL(t, "postgres", "create database old encoding 'LATIN1' template template0 lc_collate 'C' lc_ctype 'C'")
	s.MustSQL(t, "old", "create role "+cafe+" superuser replication login", "create tablespace "+cafe+" location '"+space+"'",
		"create table t tablespace "+cafe+" as select generate_series(1, 500) i")
	n := newNode(t)
	n.Must(t, "attach", fmt.Sprintf("host=127.0.0.1 port=%d user=%s dbname=postgres", s.Port(), cafe), "--wait", "--quiet")
	for _, args := range [][]string{{"status"}, {"status", "-o", "json"}, {"info"}, {"node", "list"}} {
		if out := n.Must(t, args...); args[0] == "status" && !strings.Contains(out, `caf\`) {
			t.Errorf("%v doesn't name the role and the link:\n%s", args, out)
		}
	}
	s.MustSQL(t, "old", "insert into t select 0", "select pg_create_restore_point('"+cafe+"')", "insert into t select 0")
	caughtUp(t, n, s)
	n.Must(t, "lsn", "--name", cafe)
	refused(t, n, 3, []string{`"caf\xe8"`, "byte by byte"}, "lsn", "--name", "caf\xe8")

	n.Kill9() // what nodes agreed on is read again
	noError(t, n.StartAgain(t.Context()))
	s.MustSQL(t, "old", "insert into t select 0")
	caughtUp(t, n, s)
	dir := filepath.Join(t.TempDir(), cafe)
	var restored struct{ Dir string }
	noError(t, n.JSON(t.Context(), &restored, "restore", dir, "--name", cafe))
	if !strings.HasSuffix(restored.Dir, `/caf\xe9`) {
		t.Errorf("the directory is %q", restored.Dir)
	}
	r := restoredServer(t, dir)
	if rows := r.MustSQL(t, "old", "select count(*), current_setting('work_mem') from t"); rows[0][0] != "501" || rows[0][1] != "7MB" {
		t.Errorf("the copy has %v", rows)
	}
}
