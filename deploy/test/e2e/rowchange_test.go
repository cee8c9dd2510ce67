package e2e

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
)

// rowchangeSummary is the events and totals of a transaction in the JSON of everpage changes.
type rowchangeSummary struct {
	Events []struct{ Kind, Table string }
	Tables []struct {
		Table                      string
		Inserted, Updated, Deleted int
	}
	Unreadable []struct{ Table string }
}

func (s rowchangeSummary) String() string {
	var parts []string
	for _, e := range s.Events {
		parts = append(parts, e.Kind+" "+e.Table)
	}
	for _, n := range s.Tables {
		parts = append(parts, fmt.Sprintf("%s +%d ~%d -%d", n.Table, n.Inserted, n.Updated, n.Deleted))
	}
	for _, u := range s.Unreadable {
		parts = append(parts, "unreadable "+u.Table)
	}
	return strings.NewReplacer("public.", "", "pg_catalog.", "").Replace(strings.Join(parts, ", "))
}

// TestChangesFollowCatalogs_Slow covers what the row oracles do not: which catalog changes are events, and tables whose
// files, partitions, catalogs and database come and go.
func TestChangesFollowCatalogs_Slow(t *testing.T) {
	t.Parallel()
	s, n := newPrimary(t, map[string]string{"autovacuum": "off"}), newNode(t)
	attach(t, n, s)
	from := caughtUp(t, n, s).String()
	bin := binOf(t, s.Major())
	common := []string{"--clones", newCloneHome(t, n).Clones.Dir, "--pg-bin", bin, "-o", "json"}
	changes := func(into any, args ...string) {
		r := n.Run(t.Context(), append(append([]string{"changes"}, args...), common...)...)
		if err := json.Unmarshal([]byte(r.Stdout), into); err != nil {
			t.Errorf("changes %v: %v: %s", args, err, r.Stderr)
		}
	}
	s.MustSQL(t, "postgres", "create database shop encoding 'LATIN1' locale 'C' template template0")
	commit := func(sql string) string {
		rows := s.MustSQL(t, "shop", "set client_encoding = 'UTF8'", "begin", sql, "create temp table x as select txid_current()", "commit", "table x")
		return rows[len(rows)-1][0]
	}
	commit(`create table t (id int primary key, v text); insert into t select i, repeat('x', 500) from generate_series(1, 100) i;
		create function inner_f(int) returns int immutable language sql as 'select $1';
		create function outer_f(int) returns int immutable language sql as 'select inner_f($1)';
		create index on t (outer_f(id));
		create table p (id int) partition by list (id); create table café (id int);
		create table parent (id int); create table child () inherits (parent);
		create table k (id int, tenant int) partition by list (tenant);
		create table k1 partition of k (primary key (id)) for values in (1); create table k2 partition of k (primary key (id)) for values in (2);
		insert into k values (1, 1), (2, 1), (3, 1)`)
	commit("insert into child values (1)")
	wantOf := map[string]string{}
	for sql, want := range map[string]string{
		"analyze t":                   "",
		"grant select on t to public": "ddl pg_class",
		"do $$ begin perform lo_from_bytea(0, 'content'); end $$": "unreadable pg_largeobject, unreadable pg_largeobject_metadata",
	} {
		wantOf[commit(sql)] = want
	}
	wantOf[commit("update t set v = null where id = 1")] = "t +0 ~1 -0"
	// Rows 1 and 2 move; the two rows 3 have nothing to do with each other.
	wantOf[commit("update k set id = id where id = 2; update k set tenant = 2 where id < 3; delete from k where id = 3; insert into k values (3, 2)")] =
		"k1 +0 ~0 -1, k2 +1 ~2 -0"
	s.MustSQL(t, "shop", "vacuum full pg_class", "vacuum full pg_attribute")
	commit("delete from t where id in (2, 3, 4); insert into t values (2, 'other'), (3, repeat('x', 500)), (101, null)")
	commit("savepoint s; delete from t where id > 10")
	s.MustSQL(t, "shop", "vacuum t") // truncates the file
	commit("alter table t rename to u; insert into u values (0)")
	commit("create table p1 partition of p for values in (1); insert into p values (1), (1)")
	commit("insert into p values (1)")
	commit("drop table p1")
	commit("create table brief (); insert into brief default values")
	wantOf[commit("drop table brief")] = "drop brief, brief +0 ~0 -1"
	commit("insert into café values (1)")
	to := caughtUp(t, n, s).String()
	s.MustSQL(t, "postgres", "drop database shop")
	end := caughtUp(t, n, s).String()

	for xid, want := range wantOf {
		var got rowchangeSummary
		changes(&got, "--xid", xid)
		if got.String() != want {
			t.Errorf("transaction %s: got %q, want %q", xid, got, want)
		}
	}
	for _, c := range []struct{ table, to, want string }{
		{"u", to, "[create t, u +100 ~0 -0|u +0 ~1 -0|u +1 ~1 -1|u +0 ~0 -91|alter u, u +1 ~0 -0]"},
		{"p", to, "[create p|create p1, p1 +2 ~0 -0|p1 +1 ~0 -0|drop p1, p1 +0 ~0 -3]"},
		{"parent", to, "[create parent, create child|child +1 ~0 -0]"},
		{"brief", to, "[create brief, brief +1 ~0 -0|drop brief, brief +0 ~0 -1]"},
		{"café", to, `[create "café"|"café" +1 ~0 -0]`},
		{"shop.public.p", end, "[create p|create p1, p1 +2 ~0 -0|p1 +1 ~0 -0|drop p1, p1 +0 ~0 -3]"},
	} {
		var list struct{ Transactions []rowchangeSummary }
		changes(&list, c.table, "--from", from, "--to", c.to)
		var got []string
		for _, tx := range list.Transactions {
			got = append(got, tx.String())
		}
		if text := "[" + strings.Join(got, "|") + "]"; text != c.want {
			t.Errorf("changes %s: got %s, want %s", c.table, text, c.want)
		}
	}

	space := filepath.Join(filepath.Dir(s.DataDir()), "space")
	noError(t, s.MakeDir(space))
	s.MustSQL(t, "postgres", "create tablespace space location '"+space+"'", "create database moving")
	s.MustSQL(t, "moving", "create table m (id int)")
	s.MustSQL(t, "postgres", "alter database moving set tablespace space")
	moved := caughtUp(t, n, s).String()
	s.MustSQL(t, "moving", "insert into m values (1)")
	caughtUp(t, n, s)
	refused(t, n, 2, []string{"moved to another tablespace"}, append([]string{"changes", "m", "--from", end}, common...)...)
	var list struct{ Transactions []rowchangeSummary }
	changes(&list, "m", "--from", moved)
	if fmt.Sprint(list.Transactions) != "[m +1 ~0 -0]" {
		t.Errorf("after the move: %s", list.Transactions)
	}
}
