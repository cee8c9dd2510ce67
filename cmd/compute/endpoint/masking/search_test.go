package masking

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"everpage/cmd/internal/session"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

const people = `create table people (id int, email text, name text, state text);
	insert into people select g, 'secret' || g || '@example.com', 'Zoë "Secret" ' || g, 'confirmed' from generate_series(1, 50) g;`

func TestLeftoversAreNoted_Slow(t *testing.T) {
	for _, major := range []pg.Major{14, 18} {
		s := pgtest.New(t, pgtest.Config{Major: int(major), Settings: map[string]string{"log_statement": "all"}})
		for _, c := range leftoverCases {
			t.Run(fmt.Sprint(major, "/", c.name), func(t *testing.T) {
				s.MustSQL(t, "postgres", "drop schema public cascade; create schema public;"+people+c.setup)
				config := configOf(t, s, "postgres")
				config.RuntimeParams = session.Params(major)
				notes, err := Run(t.Context(), config, Options{Major: major, Script: c.script})
				if refused := errors.Is(err, ErrRefused); refused != (c.warning != "") || (err != nil && !refused) {
					t.Fatalf("want a refusal only with a warning, which is %q, got: %v", c.warning, err)
				}
				if strings.Contains(strings.ToLower(fmt.Sprint(err)), "secret") {
					t.Errorf("the refusal quotes a value: %v", err)
				}
				all := strings.ReplaceAll(strings.Join(notes, "\n"), "public.", "")
				warnings := slices.DeleteFunc(strings.Split(all, "\n"), func(note string) bool { return !IsWarning(note) })
				got := strings.TrimPrefix(strings.Join(warnings, "\n"), valuesLeft+": ")
				if got != c.warning || !strings.Contains(all, c.note) || strings.Contains(strings.ToLower(all), "secret") {
					t.Errorf("want the warning %q and the note %q, got:\n%s", c.warning, c.note, all)
				}
			})
		}
		content, err := os.ReadFile(s.LogFile())
		if err != nil {
			t.Fatal(err)
		}
		log := string(content)
		if !strings.Contains(log, "FROM ONLY public.people") || strings.Contains(log, "secret7@") {
			t.Error("the server's log must have the search's queries, and no value")
		}
	}
}

var leftoverCases = []struct{ name, setup, script, warning, note string }{
	{
		name: "kinds of copies",
		setup: `create domain list as varchar[];
			create table c as select jsonb_build_object('to', email) b, array[name]::list l, 'To <' || upper(email) || '>.' t,
				to_tsvector('simple', email) v, state from people;
			create table "J" ("a b" json) partition by list (("a b" is null)); create table j1 partition of "J" default;
			insert into "J" values ('["Zo\u00eb \"Secret\" 7"]');
			create materialized view refreshed as table people; create materialized view m as select t from c;
			create view w as table people`,
		script: "update w set email = id, name = null, state = ''",
		warning: `"J"."a b" (from people.name), c.b (from people.email), c.l (from people.name), c.t (from people.email), ` +
			`c.v (from people.email), m.t (from people.email)`,
		note: "copies of 100 of",
	},
	{
		name:   "kept values",
		setup:  "create table c as select * from people where id = 1",
		script: "update people set email = id where id > 1; alter table people rename name to n; alter table people rename to p",
		note:   "copies of 49 of",
	},
	{
		name:    "copies by the script",
		script:  "create table c as select name from people; alter table people drop name; update people set email = email || '.invalid'",
		warning: "c.name (from people.name), people.email (from people.email)",
	},
	{
		name:    "part of a document",
		setup:   "create table c as select jsonb_build_object('to', email, 'body', 'for ' || email, 'name', name) d from people",
		script:  "update c set d = d - 'to'",
		warning: "c.d (from c.d), people.email (from c.d)",
	},
	{
		name:    "deleted rows",
		setup:   "create table a as table people; create table b as select name from people; create table c as table b",
		script:  "delete from a where id > 1; truncate b; drop table c",
		warning: "people.email (from a.email)",
		note:    "deleted rows also occur in these columns: a.name (from b.name, c.name), people.name (from a.name, b.name, c.name)",
	},
	{
		name: "table created again, and an index that needs the search path",
		setup: `create table c as table people; create function g(int) returns int immutable language sql as 'select $1';
			create function f(int) returns int immutable language sql as 'select public.g($1)'; create index on c (f(id));
			create or replace function f(int) returns int immutable language sql as 'select g($1)'`,
		script:  "create table n as select email, '' as name from people; drop table people; alter table n rename to people; drop index c_f_idx; update c set email = ''",
		warning: "c.name (from people.name), people.email (from c.email)",
	},
	{
		name: "large tables",
		setup: `insert into people select g, 'secret' || g || '@example.com', md5(g::text) from generate_series(51, 30000) g;
			create table c as table people; create table long as select repeat('x', 2000000)`,
		script:  "update people set email = id",
		warning: "c.email (from people.email)",
		note:    "only in part, because of their size: long",
	},
	{
		name: "unreadable table",
		setup: `create table c as select email from people; create table broken (v text); alter table broken alter v set storage external;
			insert into broken values (repeat('x', 9000)); set allow_system_table_mods = on;
			do $$ declare toast regclass := (select reltoastrelid from pg_class where relname = 'broken'); begin
				update pg_class set relkind = 'r' where oid = toast;
				execute format('delete from %s', toast);
				update pg_class set relkind = 't' where oid = toast;
			end $$`,
		script:  "update people set email = id",
		warning: searchFailed + ": broken (SQLSTATE XX001)\n" + valuesLeft + ": c.email (from people.email)",
	},
}
