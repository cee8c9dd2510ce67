package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// older is a build of a release that does not know the records that its environment names.
var older = sync.OnceValues(func() (string, error) {
	dir := filepath.Join(filepath.Dir(everpage), "older")
	if err := os.Mkdir(dir, 0o700); err != nil {
		return "", err
	}
	return nodetest.Build(context.Background(), dir, "refuse")
})

// Records that a release can't redo stop nothing. Collection, another node that takes the shards over, and a recovery
// from the object store come before a newer release does; then every block is equal.
func TestRecordsOfALaterRelease_Slow(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		env     []string
		beyond  bool   // pages
		damaged string // the relation that is told
	}{
		"pages":               {[]string{"EVERPAGE_REFUSE=Heap/DELETE,Btree/INSERT_LEAF", "EVERPAGE_REFUSE_PAGES=Heap/LOCK"}, false, "public.t"},
		"sizes":               {[]string{"EVERPAGE_REFUSE=Storage/TRUNCATE"}, true, "public.cut"},
		"commits, multixacts": {[]string{"EVERPAGE_REFUSE=Transaction/COMMIT,MultiXact/CREATE_ID"}, true, "pg_xact"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			old, err := older()
			noError(t, err)
			args := []string{"--segment-blocks", "16", "--store", "file://" + t.TempDir(), "--backup-every", "1s", "--archive-every", "1s"}
			node := func(more ...string) *nodetest.Node {
				data := filepath.Join(t.TempDir(), "node")
				return nodetest.New(t, nodetest.Config{Binary: old, Env: c.env, Data: data, Args: append(append([]string{}, args...), more...)})
			}
			s := pgtest.New(t, pgtest.Config{Settings: primarySettings(map[string]string{"min_wal_size": "5MB"}), InitdbArgs: []string{"--wal-segsize=1"}})
			n := node("--shards", "4", "--wal-keep-size", "1")
			s.MustSQL(t, "postgres", "create table t (i int primary key, v text); create table cut (i int)")
			attach(t, n, s)
			whole := caughtUp(t, n, s)
			write(t, s, records)
			end := caughtUp(t, n, s)
			refused(t, n, 1, []string{c.damaged, "latest earlier LSN without damaged pages"}, "restore", filepath.Join(t.TempDir(), "refused"))
			outcome := "written with zeros"
			if c.damaged == "pg_xact" {
				outcome = "cannot be left out or salvaged"
			}
			refused(t, n, 1, []string{outcome}, "restore", filepath.Join(t.TempDir(), "salvaged"), "--salvage")
			n.Must(t, "restore", filepath.Join(t.TempDir(), "before"), "--lsn", whole.String(), "--quiet")
			if text := n.Must(t, "repair", "--dry-run"); !strings.Contains(text, "can't be redone") && !strings.Contains(text, "cannot be read") {
				t.Errorf("repair --dry-run tells nothing:\n%s", text)
			}
			if !c.beyond {
				path := s.MustSQL(t, "postgres", "select pg_relation_filepath('t')")[0][0]
				if r := n.Run(t.Context(), "page", "get", path, "0"); r.Code == 0 || !strings.Contains(r.Stderr, c.damaged) {
					t.Errorf("a damaged page is read, or its relation is not named: %s", r.Stderr)
				}
			}

			n.Must(t, "retention", "set", fmt.Sprintf("%dkB", 1+uint64(end-whole)/4096))
			n.Must(t, "gc")
			n.Must(t, "retention", "set", "forever")
			second := node("--node", "second", "--join", n.Address())
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			noError(t, (&nodetest.Cluster{Nodes: []*nodetest.Node{n, second}}).Settled(ctx, 2*4))
			write(t, s, records, healing)
			caughtUp(t, second, s)
			n.Must(t, "backup", "now")
			n.Kill9()
			second.Kill9()

			back := node("--node", "recovered", "--recover")
			write(t, s, records, healing)
			caughtUp(t, back, s)
			noError(t, back.Stop())
			back.SetBinary(everpage)
			back.SetArgs(append([]string{"--node", "recovered"}, args...)...)
			noError(t, back.StartAgain(t.Context()))
			if c.beyond {
				eventually(t, "the node begins to read WAL again", func() (bool, string) { return strings.Contains(back.Log(), "replaying WAL"), "" })
				back.Kill9()
				noError(t, back.StartAgain(t.Context()))
				eventually(t, "reading WAL again", func() (bool, string) {
					text := back.Run(t.Context(), "repair", "--dry-run")
					return strings.Contains(text.Stdout, "nothing is damaged"), text.Stdout + text.Stderr
				})
			}
			write(t, s, records, healing)
			caughtUp(t, back, s)
			back.Must(t, "restore", filepath.Join(t.TempDir(), "after"), "--quiet")
			back.Must(t, "check")
			back.Must(t, "backup", "now")
			back.Must(t, "verify")
			back.Kill9()

			// What was repaired stays so where only the object store is left.
			again := nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"), Args: append([]string{"--node", "again", "--recover"}, args...)})
			compareStopped(t, again, s)
		})
	}
}

// records makes a server write all records in question.
var records = []string{
	"insert into t select m + g, repeat('v', 100) from (select coalesce(max(i), 0) m from t) x, generate_series(1, 3000) g",
	"begin; select count(*) from (select 1 from t for update) x; commit",
	"delete from t where i % 3 = 0",
	"insert into cut select generate_series(1, 5000)", "delete from cut", "vacuum cut", "insert into cut values (1)",
	"begin; select 1 from t where i = 1 for key share; savepoint a; update t set v = 'w' where i = 1; commit",
}

// healing has some pages written whole.
var healing = []string{"checkpoint", "update t set v = v || 'x' where i % 5 = 1"}

func write(t *testing.T, s *pgtest.Server, lists ...[]string) {
	t.Helper()
	for _, sql := range slices.Concat(lists...) {
		s.MustSQL(t, "postgres", sql)
	}
}
