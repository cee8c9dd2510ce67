package rowout

import (
	"strings"
	"testing"

	"everpage/cmd/rows/change/rowchange"
	"everpage/deploy/test/recording"
)

func TestEvents(t *testing.T) {
	r := recording.New(t, `create type pair as (a int, b int); create table t (a int not null unique, b int not null unique, c varchar(2), d pair);
		alter table t replica identity using index t_a_key; create table p (a int) partition by list (a); create table p1 partition of p for values in (1);
		create schema _timescaledb_catalog; create table m (); create table m1 () inherits (m);
		create table _timescaledb_catalog.hypertable as select 1 as id, name 'public' as schema_name, name 'm' as table_name;
		create table _timescaledb_catalog.chunk as select 1 as hypertable_id, 1 as status`)
	source := &rowchange.Source{Pages: r.Pages, Clone: r.Clone}
	for _, c := range []struct{ sql, want string }{
		{"alter type pair drop attribute b", "ddl: columns"},
		{"alter table t replica identity using index t_b_key", "ddl: indexes"},
		{"alter table t alter c type varchar(3), drop d, add d int; alter table t rename a to z",
			"No other values changed.\n\nalter: postgres.public.t (rename column a to z, retype column c, drop column d, add column d)"},
		{"update pg_inherits set inhdetachpending = true where inhrelid = 'p1'::regclass", "detach: postgres.public.p1"},
		{"drop table m1", "unreadable: postgres.public.m: extension timescaledb"},
	} {
		tx, err := source.Find(t.Context(), 0, r.Commit(c.sql).XID)
		if err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		w := NewWriter(&out, Options{Decoder: &Decoder{}})
		report, err := source.Changes(t.Context(), tx, rowchange.Filter{}, w.WriteChange)
		if err == nil {
			err = w.FinishReport(report)
		}
		if !strings.Contains(out.String(), c.want) {
			t.Errorf("%s: got %q, %v; want %q", c.sql, &out, err, c.want)
		}
	}
}
