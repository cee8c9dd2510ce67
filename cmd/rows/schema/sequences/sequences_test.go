package sequences_test

import (
	"fmt"
	"strconv"
	"testing"

	"everpage/cmd/rows/schema/sequences"
	"everpage/deploy/test/recording"
	"everpage/wal/pg"
)

// In each case, table t gets three rows from sequence s. The WAL has logged 33 values by then.
func TestAdvance(t *testing.T) {
	const (
		restart, setval = "alter sequence s restart", "select setval('s', 1, false)"
		table           = "; create table t (id int default nextval('s'))"
		padded          = "create sequence s; create table t (id text default lpad(nextval('s')::text, 5, '0'))"
	)
	cases := []struct{ name, schema, accident, next string }{
		{"untouched", "create sequence s" + table, "", "4"},
		{"ahead", "create sequence s" + table, "select setval('s', 90)", "91"},
		{"identity", "create table t (id int generated always as identity (sequence name s))", restart, "4"},
		{"recreated", "create sequence s" + table, "drop sequence s cascade; create sequence s owned by t.id", "4"},
		{"descending", "create sequence s increment -2" + table, restart, "-7"},
		{"offset", "create sequence s increment 10" + table, restart + " 2", "32"},
		{"cycling", "create sequence s maxvalue 9 cycle" + table, restart, "4"},
		{"wrapped", "create sequence s start 7 maxvalue 9 cycle" + table, "select nextval('s')", "2"},
		{"shared", "create sequence s" + table + "; create table u (like t including defaults)", setval, "34"},
		{"domain", "create sequence s; create domain d int default nextval('s'); create table t (id d)", setval, "34"},
		{"inherited", "create sequence s; create table p (id int default nextval('s')); create table t () inherits (p)", restart, "4"},
		{"partition", "create sequence s" + table, restart + `; create table p (like t including defaults) partition by list (id);
			alter table t alter id drop default; alter table p attach partition t default`, "4"},
		{"prefix", "create sequence s; create table t (id text default 'INV-' || nextval('s'))", restart, "4"},
		{"padded", padded, restart, "34"},
		{"padded_untouched", padded, "", "4"},
		{"padded_used_again", padded, setval + ", nextval('s')", "4"},
		{"trigger", `create sequence s; create table t (id text); create function f() returns text language sql as $$select md5(nextval('s')::text)$$;
			create function g() returns trigger language plpgsql as 'begin new.id = f(); return new; end';
			create trigger g before insert on t for each row execute function g()`, setval, "34"},
	}
	r := recording.New(t)
	in := func(schema, sql string) [][]string {
		return r.Primary.MustSQL(t, recording.Database, fmt.Sprintf("set search_path = %q; %s", schema, sql))
	}
	for _, c := range cases {
		in(c.name, fmt.Sprintf("create schema %q; %s; insert into t select from generate_series(1, 3)", c.name, c.schema))
	}
	at := r.Commit("create table marker ()")
	db, _ := strconv.Atoi(in("public", "select oid from pg_database where datname = current_database()")[0][0])
	earlier, err := sequences.Read(t.Context(), r.Pages, at.Branch, pg.Oid(db), 0, at.LSN)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range cases {
		in(c.name, c.accident)
		advance := sequences.Advance([]sequences.Table{{Name: strconv.Quote(c.name) + ".t"}, {Name: "public.absent"}}, earlier)
		got := in(c.name, advance+"; select nextval('s'), count(*) from ("+sequences.Notes+") n")[0]
		if got[0] != c.next || c.accident == "" && got[1] != "0" {
			t.Errorf("%s: the next value is %s after %s notes, want %s", c.name, got[0], got[1], c.next)
		}
	}
}
