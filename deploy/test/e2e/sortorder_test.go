package e2e

import (
	"path/filepath"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// Keys and indexes on text return with their table, although this machine has another version of their collation.
func TestUndoDropWithAnotherCollationVersion(t *testing.T) {
	t.Parallel()
	s := undoScene{T: t, node: newNode(t), primary: newPrimary(t), database: "postgres"}
	s.common = []string{"--clones", newCloneHome(t, s.node).Dir}
	s.commit(`create table words (id text collate "und-x-icu" primary key, name text collate "und-x-icu");
		create index on words (name);
		insert into words values ('a', 'b');
		update pg_collation set collversion = 'older' where collname = 'und-x-icu'`)
	attach(t, s.node, s.primary)
	s.undo(0, s.commit("drop table words"), s.into()...)
	s.want("select string_agg(indexname, ' ' order by indexname) from pg_indexes where tablename = 'words'", "words_name_idx words_pkey")

	t.Run("restore marks the indexes", func(t *testing.T) {
		s.commit("create table numbers (i int primary key)")
		caughtUp(t, s.node, s.primary)
		result := restoreSorted(t, s.node)
		restored := openServer(t, result.Dir, pgtest.Config{})
		const invalid = "select string_agg(indexrelid::regclass::text, ' ' order by indisprimary) from pg_index where not indisvalid"
		want(t, restored.URI("postgres"), invalid, "words_name_idx words_pkey")
		for _, step := range result.SortOrder.Steps {
			for _, statement := range step.Statements {
				restored.MustSQL(t, step.Database, statement)
			}
		}
		want(t, restored.URI("postgres"), "select count(*) from pg_index where not indisvalid", "0")
	})
	t.Run("restore refuses if it cannot find the indexes", func(t *testing.T) {
		s.primary.MustSQL(t, "postgres", "create database damaged")
		defer s.primary.MustSQL(t, "postgres", "drop database damaged")
		s.primary.MustSQL(t, "damaged", `create table words (id text collate "und-x-icu" primary key)`)
		s.primary.MustSQL(t, "damaged", "update pg_class set relfilenode = 999999 where oid = 'pg_opclass'::regclass")
		caughtUp(t, s.node, s.primary)
		refused(t, s.node, 1, []string{"could not read the collations", "Try again"}, "restore", filepath.Join(t.TempDir(), "new"))
	})
	t.Run("restore refuses another order", func(t *testing.T) {
		// This stamp says that the indexes were built where "b" sorts before "a": the order is words 2 and 0, in base64.
		const stamp = `{"timeline": 1, "samples": [{"locale": {"provider": "i", "name": "und"}, "order": "AgA="}]}`
		s.primary.MustSQL(t, "postgres", "comment on tablespace pg_global is 'everpage sort order: "+stamp+"'")
		s.primary.MustSQL(t, "postgres", "checkpoint") // where a standby can start
		caughtUp(t, s.node, s.primary)
		texts := []string{`puts "b" before "a" on the source`, "--allow-different-sort-order"}
		for _, mode := range []string{"--in-place", "--standby"} {
			refused(t, s.node, 1, texts, "restore", filepath.Join(t.TempDir(), "new"), mode)
		}
	})
}

// sortedRestore is what restore says of the sort order.
type sortedRestore struct {
	Dir       string
	SortOrder struct {
		Verdict, Message string
		Steps            []struct {
			Database   string
			Statements []string
		}
	} `json:"sort_order"`
}

func restoreSorted(t *testing.T, n *nodetest.Node, flags ...string) (v sortedRestore) {
	t.Helper()
	args := append([]string{"restore", filepath.Join(t.TempDir(), "new")}, flags...)
	noError(t, n.JSON(t.Context(), &v, args...))
	return v
}

// waitTrial waits until the latest state has a trial of the sort order, which "attach --wait" does not wait for.
func waitTrial(t *testing.T, n *nodetest.Node) {
	t.Helper()
	client, err := n.Client()
	noError(t, err)
	defer client.Close()
	eventually(t, "the primary has had its trial", func() (bool, string) {
		latest, err := client.Snapshot(t.Context(), pageapi.Position{})
		if err != nil {
			return false, err.Error()
		}
		cluster, err := latest.Cluster(t.Context(), latest.LSN())
		if err != nil {
			return false, err.Error()
		}
		for _, f := range cluster.Files {
			if f.Path == pg.ReportFile {
				return pg.ParseReport(f.Content).SortOrder != "", string(f.Content)
			}
		}
		return false, "there is no report"
	})
}

// C.UTF-8 has no version, so only a trial can tell. That takes a role that can run SQL.
func TestSortOrderOnTheSameMachine_Slow(t *testing.T) {
	t.Parallel()
	for role, verdict := range map[string]string{"plain": "", "nosql": "cannot_tell"} {
		t.Run(role, func(t *testing.T) {
			// The nodes have the same slot name, so each needs its own primary.
			s := pgtest.New(t, pgtest.Config{
				Settings: primarySettings(), InitdbArgs: []string{"--lc-collate=C.UTF-8"}, HBA: []string{"host all nosql all reject"},
			})
			s.MustSQL(t, "postgres", "create role "+role+" login replication",
				`create table words (a text primary key, b text collate "de-x-icu" unique)`)
			n := newNode(t)
			r := n.Run(t.Context(), "attach", s.ConnString("postgres")+" user="+role, "--wait")
			if r.Code != 0 || strings.Contains(r.Stderr, "sort order") {
				t.Fatalf("attach: %+v", r)
			}
			waitState(t, n, "streaming", "")
			if role == "plain" {
				waitTrial(t, n)
			}
			if v := restoreSorted(t, n, "--in-place"); v.SortOrder.Verdict != verdict {
				t.Errorf("restore says %+v", v)
			}
			c := newCloneHome(t, n).create(t, "a")
			if len(c.Unsorted) > 0 || (c.SortOrder == "") != (verdict == "") {
				t.Errorf("the clone says %q of %q", c.SortOrder, c.Unsorted)
			}
		})
	}
}
