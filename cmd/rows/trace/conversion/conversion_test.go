package conversion_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/trace/conversion"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/recording"
	"everpage/pageapi"
	"everpage/wal/pg"
)

func TestMatch(t *testing.T) {
	columns := func(names ...string) (list []conversion.Column) {
		for i, name := range names {
			if name != "" {
				list = append(list, conversion.Column{Number: i + 1, Names: strings.Fields(name)})
			}
		}
		return list
	}
	for name, c := range map[string]struct {
		old, today []conversion.Column
		sameTable  bool
		want       []int
	}{
		"names exchanged":    {columns("a", "b"), columns("b", "a"), true, []int{0, 1}},
		"in a successor":     {columns("a", "b"), columns("b", "a"), false, []int{1, 0}},
		"name of a survivor": {columns("a"), columns("b", "a"), true, []int{0, -1}},
		"added again":        {columns("a", "b"), columns("", "b", "a"), true, []int{1, 0}},
		"latest name first":  {columns("b a", "a"), columns("", "", "a"), true, []int{1}},
	} {
		if got := conversion.Match(c.old, c.today, c.sameTable); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

const (
	rows        = "; insert into t values (1, 10), (2, 20), (3, null);"
	empty       = "create table t (id int primary key, v int)"
	keyless     = "create table t (id int, v int)" + rows + rows
	partitioned = empty + ` partition by list (id); create table t0 partition of t for values in (0);
		create table t1 (v int, id int not null); alter table t attach partition t1 default` + rows
	zeros    = empty + "; insert into t values (1, 0), (2, 0)"
	labeled  = "create type e as enum ('a', 'b', 'c'); create table t as select unnest('{b,c}'::e[]) v"
	repeated = empty + "; insert into t select g, 1 + g % 2 from generate_series(1, 6) g"
	renamed  = "alter table t rename v to w"
	reuse    = "alter type e rename value 'a' to 'z'; alter type e add value 'a'"
	detach   = "alter table t detach partition t1;"
	attach   = "; alter table t attach partition t1 default"
	cents    = "update t set v = v * 100"
	rewrite  = "; cluster t using t_pkey;"
	swap     = "; drop table t; alter table n rename to t"
)

// migration is up to three transactions on table t, in a schema of its own.
type migration struct {
	setup, first, second, third string // by default, t has a key and three rows
	want                        string // as summarize prints it
	note                        string // a part of the note that it must cause
	unconfirmed                 string // unless empty, the column with unconfirmed values, and the values that are confirmed
	silent                      bool   // it must cause no note
}

// summarize lists the columns that need more than a cast: renames, initial values, and the verb of each doubt.
func summarize(mappings []conversion.Mapping) string {
	var parts []string
	for _, m := range mappings {
		switch {
		case len(m.Doubts) > 0:
			parts = append(parts, strings.Fields(m.Doubts[0].Reason)[2]+" "+m.Today)
			if m.Doubts[0].SparesNull {
				parts = append(parts, "not NULL")
			}
			if spared := m.Doubts[0].Spares; spared != nil {
				parts = append(parts, "not "+spared[0])
			}
		case m.Old == m.Today:
		case m.Old != "":
			parts = append(parts, m.Old+">"+m.Today)
		case !m.Initial.Known:
			parts = append(parts, m.Today+"=DEFAULT")
		case m.Initial.Value == nil:
			parts = append(parts, m.Today+"=NULL")
		default:
			parts = append(parts, fmt.Sprintf("%s=%s", m.Today, m.Initial.Value))
		}
	}
	return strings.Join(parts, ", ")
}

func summarizeUnconfirmed(mappings []conversion.Mapping) string {
	var parts []string
	for _, m := range mappings {
		for _, doubt := range m.Unconfirmed {
			parts = append(parts, m.Today+": "+strings.Join(doubt.Spares, " "))
		}
	}
	return strings.Join(parts, ", ")
}

// withoutClones are judged by the catalogs alone.
var withoutClones = map[string]migration{
	"untouched":   {},
	"maintained":  {first: "create index on t (v); alter table t alter v set default 1" + rewrite},
	"renamed":     {first: "alter table t rename v to w; alter table t add v int", second: "alter table t drop id", want: "v>w, v=NULL, id>"},
	"longer":      {setup: "create table t (id int, v varchar(2))" + rows, first: "alter table t alter v type text"},
	"vacant":      {setup: empty, first: "alter table t alter v type bigint", want: "rewrote v"},
	"vacant_same": {setup: empty, first: "alter table t alter v type int using v * 2", want: "rewrote v"},
	"vacant_key":  {setup: empty, first: "alter table t alter id type bigint", want: "rewrote id"},
	"vacant_both": {setup: empty, first: "alter table t alter v type int using 0, alter id type bigint", want: "rewrote id, rewrote v"},
	"vacant_kept": {setup: empty + "; alter table t add w int default 1", first: "alter table t alter v set not null" + rewrite},
	"truncated":   {setup: "create table t (id int, v varchar(2))" + rows, first: "truncate t; alter table t alter v type text"},
	"replayed":    {first: "drop table t; create table t (id int, v smallint)", second: "alter table t alter v type int"},
	"after_replay": {
		first: "drop table t; create table t (id int, v smallint)", second: "alter table t alter v type int",
		third: "alter table t alter id type int using 5 - id, alter v type int using v * 100", want: "rewrote id, rewrote v",
	},
	"exchanged": {
		first: "drop table t;" + empty, second: "alter table t rename v to w; alter table t rename id to v; alter table t rename w to id", want: "altered v, altered id",
	},
	"rolled_back": {first: "savepoint s; alter table t alter v type int using 0; rollback to s; alter table t alter v set default 1" + rewrite},
}

var withClones = map[string]migration{
	"wider":       {first: "alter table t alter v type numeric(9, 2), alter id type bigint", second: "alter table t alter v type numeric(9, 4)"},
	"cents":       {first: "alter table t alter v type bigint using v * 100", second: "alter table t rename v to c", want: "converted c"},
	"new_unit":    {first: "alter table t rename v to w; update t set w = w * 100", want: "converted w"},
	"same_type":   {first: "alter table t alter v type int using 30 - v", want: "converted v"},
	"second":      {first: "alter table t alter v type bigint", second: "alter table t alter v type int using v + 1", want: "converted v"},
	"updated":     {first: "alter table t alter v type bigint; update t set v = v * 100", want: "converted v"},
	"other_rows":  {first: "delete from t where id = 1; alter table t alter v type text; insert into t values (4, 'x')", want: "rewrote v, not NULL, not 20"},
	"nulls_set":   {first: "alter table t alter v type bigint using coalesce(v, 0)", want: "converted v"},
	"only_nulls":  {first: "delete from t where id < 3", second: "alter table t alter v type text", want: "rewrote v, not NULL"},
	"key":         {first: "alter table t alter id type int using 4 - id", want: "converted id"},
	"zeros":       {setup: zeros, first: "alter table t alter v type bigint using v * 100", want: "rewrote v, not 0"},
	"overwritten": {first: "update t set v = 0", second: "alter table t alter v type int using v + 1; update t set v = 0", want: "rewrote v"},
	"detour":      {first: "alter table t alter v type numeric(5, 1)", second: "alter table t alter v type text", want: "converted v"},
	"rounded":     {setup: "create table t as select 1 id, 2.4 v union values (2, 3)", first: "alter table t alter v type int"},
	"cleaned":     {setup: "create table t as select unnest('{1,2,x}'::text[]) v", first: "alter table t alter v type int using nullif(v, 'x')::int"},
	"one_of_many": {
		setup: empty + "; insert into t select g, g from generate_series(1, 5000) g",
		first: "alter table t alter v type bigint using nullif(v, 4321)", want: "converted v",
	},
	"new_enum": {
		setup: "create type e as enum ('10', '20'); create table t as select unnest('{10,20}'::e[]) v",
		first: "create type f as enum ('20', '10'); alter table t alter v type f using v::text::f; drop type e", want: "rewrote v, not 10",
	},
	"keyless":       {setup: keyless, first: "alter table t alter v type bigint, alter id type text"},
	"keyless_using": {setup: keyless, first: "alter table t alter v type int using 30 - v", want: "converted v"},
	"tree":          {setup: partitioned, first: "alter table t alter v type bigint, add w int default 7", want: "w=7"},
	"tree_using":    {setup: partitioned, first: "alter table t alter v type int using -v", want: "converted v"},

	"legacy":       {first: "alter table t add w text default 'old'", second: "alter table t alter w set default 'new'" + rewrite, want: "w=old"},
	"at_once":      {setup: empty, first: "alter table t add w text default ''; alter table t alter w drop default" + rewrite, want: "w="},
	"late_default": {first: "alter table t add w int", second: "alter table t alter w set default 7", want: "w=NULL"},
	"volatile":     {first: "alter table t add w float8 default random(), add n serial, add x int", want: "w=DEFAULT, n=DEFAULT, x=NULL"},
	"backfilled":   {first: "alter table t add w int; update t set w = v", want: "added w"},
	"by_default":   {first: "alter table t add w int; update t set w = 7; alter table t alter w set default 7", want: "w=7"},
	"in_steps":     {first: "alter table t add w int", second: "update t set w = 7; alter table t alter w set default 7", want: "w=7"},
	"other_value": {
		first: "alter table t add w int", second: "update t set w = 1; alter table t alter w set default 7, alter w set not null", want: "updated w",
	},
	"domain": {
		first:  "create domain d int default 7 check (value > 0); alter table t add w d",
		second: "alter table t alter w set default 8", want: "w=7",
	},
	"relabeled":   {first: "create type e as enum ('a'); alter table t add w e default 'a'", second: "alter type e rename value 'a' to 'b'", want: "w=b"},
	"added_wider": {first: "alter table t add w int default 7", second: "alter table t alter w type numeric(3, 1)", want: "w=7.0"},
	"added_using": {first: "alter table t add w int default 7", second: "alter table t alter w type int using w * 2", want: "converted w"},

	"added_again": {first: "alter table t drop v, add v bigint default 0"},
	"column_copy": {
		first: "alter table t add w bigint; update t set w = v", second: "alter table t drop v; alter table t rename w to v", unconfirmed: "v: 10 20",
	},
	"column_cents": {first: "alter table t add w int; update t set w = v * 100; alter table t drop v", second: "alter table t rename w to v", want: "replaced v"},
	"table_copy":   {first: "create table n as select v::bigint, id, null::int w from t" + swap, want: "w=NULL"},
	"table_cents":  {first: "create table n as select id, v * 100 v, v w from t", second: swap, want: "replaced v, added w"},

	"confirmed":       {first: "alter table t alter v type bigint", unconfirmed: "v: 10 20"},
	"needless":        {first: "alter table t alter v type int using abs(v)", want: "rewrote v, not NULL"},
	"zeros_renamed":   {setup: zeros, first: cents + "; alter table t rename v to w", want: "rewrote w, not 0"},
	"zeros_copied":    {setup: zeros, first: "create table n as select id, v * 100 v from t" + swap, want: "rewrote v, not NULL, not 0"},
	"keyless_copy":    {setup: keyless, first: "create table n as select distinct * from t" + swap},
	"keyless_both":    {setup: keyless, first: "create table n as select id * 9 id, v * 9 v from t where v > 0" + swap, want: "replaced id, replaced v"},
	"renumbered":      {first: "create table n as select id * 9 id, v * 9 v from t where v > 0" + swap, want: "replaced id, replaced v"},
	"seeded":          {first: "drop table t;" + empty + "; insert into t values (4, 40)", note: "only cast"},
	"recreated":       {first: "alter table t alter v type int using v * 100; drop table t;" + empty, want: "rewrote v"},
	"readded":         {first: "alter table t alter v type int using v * 100; alter table t drop v, add v int", want: "rewrote v"},
	"interim":         {first: "create table n as select id, v * 100 v from t" + swap, second: "drop table t;" + empty, want: "replaced v"},
	"default_dropped": {setup: empty + rows + "alter table t alter v set default 1, alter id add generated by default as identity", first: "drop table t;" + empty},

	"reattached":    {setup: partitioned, first: detach, second: attach},
	"archived":      {setup: partitioned, first: detach, second: "alter table t1 alter v type int using -v"},
	"detached":      {setup: partitioned, first: detach, second: "alter table t1 alter v type int using -v", third: attach, want: "converted v"},
	"detached_once": {setup: partitioned, first: detach + "alter table t1 alter v type int using -v" + attach, want: "converted v"},
	"detached_add": {
		setup: partitioned, first: detach, second: "alter table t add w int default 1; alter table t1 add w int default 2", third: attach, want: "altered w",
	},
	"leaf_copied": {
		setup: partitioned, want: "replaced v",
		first: "create table n (like t); insert into n select id, -v from t; drop table t1; alter table n rename to t1" + attach,
	},

	"swept_after":  {first: "alter table t alter v type bigint", second: cents, want: "updated v"},
	"swept_before": {first: cents, second: "alter table t rename v to w", want: "updated w"},
	"swept_other":  {first: "alter table t add w int", second: cents, want: "w=NULL"},
	"contracted":   {first: "alter table t add w int", second: "update t set w = v", third: "alter table t drop v", want: "updated w, v>"},
	"sparse":       {first: "alter table t add w int", second: "update t set w = v where id = 1", third: "alter table t drop v", want: "added w, v>"},
	"flagged":      {first: "alter table t add w bool default false", second: "update t set w = id = 1", want: "updated w"},
	"batches":      {first: "alter table t add w int", second: "update t set w = v where id = 1", third: "update t set w = v where id = 2", want: "added w"},
	"in_use":       {first: "alter table t add w int, alter v type bigint", second: "update t set w = 1, v = 1 where id = 1", want: "w=NULL", note: "repeat them"},

	"batched":        {setup: repeated, first: cents + " where id < 3", second: cents + " where id > 4", third: renamed, want: "ended w"},
	"batched_sparse": {setup: zeros + ", (3, null), (4, 4), (5, 5)", first: cents + " where id > 3", second: renamed, want: "ended w"},
	"busy_key":       {setup: repeated, first: "alter table t alter id type bigint", second: cents + " where id < 4", third: cents + " where id > 3"},

	"enum_case":   {setup: labeled, first: "alter table t alter v type text using replace(v::text, 'a', 'z')", want: "rewrote v, not b"},
	"enum_copied": {setup: labeled + ", generate_series(1, 2) id", first: "create table n as select v::text, id from t" + swap, want: "rewrote v, not NULL, not b"},
	"to_boolean":  {setup: zeros + ", (3, 1)", first: "alter table t alter v type bool using v = 1", want: "rewrote v, not 0"},
	"few_codes":   {setup: repeated, first: "alter table t alter v type text", want: "rewrote v, not 1"},
	"few_prices":  {setup: repeated, first: "alter table t alter v type numeric(9, 2)"},
	"dump":        {first: "drop table t;" + empty + rows, silent: true},
	"dump_enum":   {setup: labeled, first: "drop table t; drop type e;" + labeled, silent: true},

	"stable": {
		first: "set local my.x = 'then'; create domain d text check (value > ''); alter table t add w d default current_setting('my.x')", want: "w=then",
	},
	"stable_filled": {first: "alter table t add w date default now(); update t set w = date '2001-01-01' + id", want: "added w"},

	"label_left":    {setup: labeled, first: reuse, second: "alter table t alter v type text", want: "gave v"},
	"label_entered": {setup: labeled + "; alter table t alter v type text", first: "alter table t alter v type e using v::e", second: reuse, want: "gave v"},
	"label_initial": {setup: labeled, first: "alter table t add w e default 'a'", second: reuse, want: "gave w"},
	"attribute_left": {
		setup: "create type p as (a int, b int); create table t as select (g, g)::p v from generate_series(1, 2) g",
		first: "alter type p drop attribute a, add attribute c int", second: "alter table t alter v type text", want: "gave v",
	},
}

func TestMigrations_Slow(t *testing.T) { checkMigrations(t, pgtest.DefaultMajor) }

func checkMigrations(t *testing.T, major int) {
	phase := func(sql func(migration) string) (all string) {
		for _, group := range []map[string]migration{withoutClones, withClones} {
			for name, m := range group {
				all += fmt.Sprintf("create schema if not exists %[1]s; set local search_path = %[1]s; %s;\n", name, sql(m))
			}
		}
		return all
	}
	r := recording.NewOf(t, major, "")
	from := r.Commit(phase(func(m migration) string { return cmp.Or(m.setup, empty+rows) })).Position
	oids := readOIDs(t, r)
	r.Commit(phase(func(m migration) string { return m.first }))
	r.Commit(phase(func(m migration) string { return m.second }))
	until := r.Commit(phase(func(m migration) string { return m.third })).Position

	check := func(h conversion.History, migrations map[string]migration) {
		reader := conversion.NewReader(h)
		defer reader.Close()
		for name, m := range migrations {
			reader.Notes = nil
			mappings, err := reader.Map(t.Context(), oids[recording.Database], oids[name])
			if !strings.Contains(fmt.Sprint(reader.Notes), m.note) || (m.silent && len(reader.Notes) > 0) {
				t.Errorf("%s: got the notes %q", name, reader.Notes)
			}
			if got := summarizeUnconfirmed(mappings); got != m.unconfirmed && (m.silent || m.unconfirmed != "") {
				t.Errorf("%s: got the unconfirmed columns %q, want %q", name, got, m.unconfirmed)
			}
			if got := summarize(mappings); err != nil || got != m.want {
				t.Errorf("%s: got %q and %v, want %q", name, got, err, m.want)
			}
		}
	}
	check(conversion.History{Pages: r.Pages, Clone: r.Clone, From: from.LSN, Until: until}, withClones)
	refuse := func(context.Context, pageapi.Position, func(*pgconn.Config) error) error {
		return errors.New("no clone is needed")
	}
	check(conversion.History{Pages: r.Pages, Clone: refuse, From: from.LSN, Until: until}, withoutClones)
}

// readOIDs returns those of the databases by their names, and those of the tables t by their schemas.
func readOIDs(t *testing.T, r *recording.Recording) map[string]pg.Oid {
	const sql = "select relnamespace::regnamespace::name, oid from pg_class where relname = 't' union select datname, oid from pg_database"
	oids := map[string]pg.Oid{}
	for _, row := range r.Primary.MustSQL(t, recording.Database, sql) {
		oid, err := strconv.ParseUint(row[1], 10, 32)
		if err != nil {
			t.Fatal(err)
		}
		oids[row[0]] = pg.Oid(oid)
	}
	return oids
}
