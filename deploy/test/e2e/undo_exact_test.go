package e2e

import (
	"fmt"
	"strings"
)

// The text of some types changes its meaning with the system catalogs.
func (s undoScene) testTypes() {
	s.commit(`create type mood as enum ('ok', 'very "bad"', 'other'); create domain sure as mood; create type span as range (subtype = mood);
create type pair as (a int, b int); create type moods as (m sure[]); create type size as enum ('s', 'l');
create table x (); create table y (); create table z (); create role ann; create role bob;
create table plain (id mood primary key, m sure, price money, untouched mood[]);
insert into plain values ('ok', 'very "bad"', 1.23, '{ok}'), ('very "bad"', 'ok', -92233720368547758.08, null), ('other', null, 0, null);
create table nested (id int primary key, a mood[], r span_multirange, c moods, p pair[], t regclass[], g aclitem, s size, safe mood[], kept regclass);
insert into nested values (1, '{ok}', span_multirange(span('ok', 'other')), row(array['very "bad"']::sure[]), array[(1, 2)::pair], '{x}', 'ann=r/ann', 's', '{other}', 'z')`)
	plain := s.commit("update plain set m = 'ok', price = 5; update nested set safe = null, kept = null")
	cleared := map[string]string{}
	for column := range strings.FieldsSeq("a r c p t g s") {
		cleared[column] = s.commit("update nested set " + column + " = null")
	}
	swap := func(command, a, b, spare string) {
		s.commit(fmt.Sprintf(command+";"+command+";"+command, a, spare, b, a, spare, b))
	}
	refusedScript := func(file, text string) {
		s.Helper()
		if err := s.psql(file); err == nil || !strings.Contains(err.Error(), text) {
			s.Errorf("the script should fail with %q: %v", text, err)
		}
	}

	script := s.script(cleared["t"], "--merge")
	swap("alter table %s rename to %s", "x", "y", "spare")
	refusedScript(script, `refer to 'x', which has been renamed or dropped since`)
	script = s.script(plain, "--merge")
	swap("alter type mood rename value %s to %s", "'ok'", `'very "bad"'`, "'spare'")
	refusedScript(script, "definition of a type has changed")
	swap("alter role %s rename to %s", "ann", "bob", "spare")
	s.commit("alter type pair drop attribute a, add attribute a int")
	for column, text := range map[string]string{
		"a": "refer to 'ok'", "r": "refer to 'ok'", "c": `refer to 'very "bad"'`, "p": "public.pair, whose attributes have changed", "g": "refer to 'ann'",
	} {
		s.refused(cleared[column], text, s.into("--merge")...)
	}

	// Enum columns follow their labels, and values that name nothing renamed are no obstacle.
	s.undo(0, plain, s.into("--merge")...)
	s.wantRows("plain", `("very ""bad""",ok,$1.23,"{""very \\""bad\\""""}") (ok,"very ""bad""","-$92,233,720,368,547,758.08",) (other,,$0.00,)`)
	s.want("select concat(safe, kept) from nested", "{other}z")

	s.commit("insert into nested (id, s) values (99, 's')") // it shows that the label is kept
	s.commit("alter type size rename to old; create type size as enum ('l', 's'); alter table nested alter s type size using s::text::size")
	s.commit("delete from nested where id = 99")
	s.undo(0, cleared["s"], s.into("--merge")...)
	s.want("select s from nested", "s")
}

func (s undoScene) testUnlogged() {
	s.commit(`create table t (id int primary key); create unlogged table cache (id int);
create table split (id int) partition by list (id); create table kept partition of split for values in (1);
create unlogged table rest partition of split default; insert into t values (1); insert into split values (1)`)
	s.refused(s.commit("update split set id = 2"), "rows may have moved to or from partition public.rest", s.into()...)
	s.refused(s.commit("insert into cache values (0)"), "public.cache are not known", s.into()...)

	const omission = "the undo may be incomplete: the history cannot show changes to these tables, so any are not undone: public.cache (it is unlogged), public.rest"
	xid := s.commit("delete from t; insert into cache values (1)")
	file := s.TempDir() + "/undo.sql"
	r := s.node.Run(s.Context(), s.args(xid, "--file", file)...)
	if _, rest, _ := strings.Cut(r.Stdout, "\n"); r.Code != 0 || !strings.HasPrefix(rest, "note: "+omission) || strings.Count(rest, "note:") > 1 {
		s.Errorf("exit code %d\n%s%s", r.Code, r.Stdout, r.Stderr)
	}
	out, err := s.primary.Client(s.Context(), "psql", "-X", "-f", file, "-c", "select 1/0", s.database) // an error has psql's messages
	if !strings.Contains(fmt.Sprint(err), "NOTICE: the undo may be incomplete") || out != "Undid transaction "+xid+".\n" {
		s.Errorf("the script printed %s: %v", out, err)
	}
	s.wantRows("t", "(1)")

	// That the row is back does not silence the note.
	for _, format := range []string{"json", "csv"} {
		r := s.node.Run(s.Context(), s.args(xid, s.into("--skip-conflicts", "-o", format)...)...)
		if r.Code != 0 || !strings.Contains(r.Stderr, "note: "+omission) || (format == "json" && !strings.Contains(r.Stdout, `"table": "public.cache"`)) {
			s.Errorf("%s: exit code %d\n%s%s", format, r.Code, r.Stdout, r.Stderr)
		}
	}
	if v := s.undo(0, xid, s.into("--table", "t", "--database", s.database)...); len(v.Unreadable) > 0 {
		s.Errorf("with --table, the report has %+v", v.Unreadable)
	}
}

// Work between two undone transactions is a conflict, wherever the rows were stored; their own work is none.
func (s undoScene) testWorkInBetween() {
	s.commit("create table t (id int primary key, v int, w int) with (autovacuum_enabled = off); insert into t select i, i, i from generate_series(1, 6) i")
	first := s.commit("savepoint a; update t set v = 0; release a")
	s.primary.MustSQL(s, s.database, "vacuum full t")
	between := s.commit("update t set v = 0 where id in (1, 2, 3)")
	second := s.commit("update t set w = 0 where id in (1, 4); update t set v = 0 where id in (2, 5); delete from t where id in (3, 6)")
	v := s.undo(0, first, s.into("--xid", second, "--skip-conflicts")...)
	s.wantConflicts(v.Conflicts, "t 1 "+between, "t 2 "+between, "t 3 "+between)
	s.wantRows("t", "(1,0,0) (2,0,2) (4,4,4) (5,5,5) (6,6,6)")

	// The second transaction finds another one's version at the TID where the first left its own.
	s.commit("truncate t")
	first = s.commit("insert into t values (1, 1, 1)")
	between = s.commit("truncate t; insert into t values (1, 1, 1)")
	s.want("select ctid from t", "(0,1)")
	second = s.commit("update t set v = 2")
	s.wantConflicts(s.undo(7, first, s.into("--xid", second)...).Conflicts, "t 1 "+between)

	// Three transactions, with and without a key, of which the second changes nothing.
	s.commit("create table keyless (v int); insert into keyless values (1), (2)")
	before := s.content()
	first = s.commit("update keyless set v = 0; update t set v = 0")
	s.commit("alter table t alter w type bigint")
	second = s.commit("update keyless set v = 0; update t set v = 0")
	s.undo(0, first, s.into("--xid", second, "--xid", s.commit("delete from keyless; update t set v = 9"))...)
	s.wantContent(before)
}
