package rescue

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/change/rowchange"
	"everpage/deploy/test/recording"
)

// The database past is a copy with the same OIDs and TIDs. PostgreSQL 18 has NOT NULL constraints that are not valid.
func TestConflicts(t *testing.T) {
	const (
		schema = `create table a (id serial primary key, boss int references a, phone varchar(9));
			create table b (id serial primary key, a int references a); create table c (b int references b);
			insert into a (boss, phone) values (null, '111'), (1, '222'), (2, '333'), (null, '444');
			insert into b (a) select id from a; insert into c select id from b;
			create table n (id int unique, v int); insert into n values (null, 1); alter table n add not null id not valid`
		reuse  = "truncate a restart identity cascade; insert into a (phone) values ('new')"
		taken  = "truncate b, c; update a set boss = 1 where id = 3; delete from a where id = 4; insert into a values (4, 1, 'new');"
		readd  = "alter table a drop phone, add phone text default ''; update a set phone = 'new' where id = 2"
		result = "select concat(array(select phone from a order by id), array(select a from b order by 1), array(table c order by 1), nextval('a_id_seq'))"

		lookalike = taken + "insert into b values (4, 4); insert into b select id, id from a where id < 4"
	)
	cases := []struct {
		name, accident, tables, column string
		skip                           bool
		want                           string // the result, or a part of the error
	}{
		{"restarted", "truncate a restart identity cascade", "c b a", "", false, "{111,222,333,444}{1,2,3,4}{1,2,3,4}5"},
		{"reused", reuse, "c b a", "", true, "{new,444}{4}{4}5"},
		{"child_alone", reuse, "b", "", false, "1 rescued rows"},
		{"parent_updated", "truncate b, c; update a set phone = id", "b", "", false, "{1,2,3,4}{1,2,3,4}{}5"},
		{"parent_rewritten", "truncate b, c; update a set phone = id; cluster a using a_pkey", "b", "", false, "{1,2,3,4}{1,2,3,4}{}5"},
		{"parent_skipped", taken, "a b c", "", true, "{111,222,333,new}{1,2,3}{1,2,3}"},
		{"parent_taken", taken, "b", "", false, "1 rescued rows"},
		{"grandchild", lookalike, "a b c", "", true, "{1,2,3,4}{1,2,3}5"},
		{"grandchild_alone", lookalike, "c", "", false, "1 rescued rows"},
		{"grandchild_and_child", lookalike, "b c", "", false, "1 rescued rows"},
		{"descendants", reuse + "; insert into a (boss, phone) values (1, '222'), (2, '333'), (null, '444')", "b", "", true, "{4}{}"},
		{"grandparent_updated", "truncate b, c; update a set phone = id; insert into b select id, id from a", "c", "", false, "{1,2,3,4}5"},
		{"kept_parent", taken, "b", "", false, "--trust-keys"},
		{"kept_key", taken + "alter table a drop phone", "a", "phone", false, "--trust-keys"},
		{"kept_key_alone", taken + "alter table a drop phone, drop boss", "a", "phone", true, "{111,222,NULL,NULL}"},
		{"kept_trusted", taken + "alter table a drop phone", "a", "phone", false, "{111,222,333,444}"},
		{"key_taken", taken + "alter table a drop phone", "a", "phone", false, "1 rows of key_taken.a have taken"},
		{"key_skipped", taken + "alter table a drop phone", "a", "phone", true, "{111,222,333,NULL}"},
		{"key_changed", "truncate b, c; delete from a where id = 4; update a set id = 4 where id = 3; alter table a drop phone", "a", "phone", true, "{111,222,NULL}"},
		{"row_returned", taken + "update a set boss = null where id = 4; alter table a drop phone", "a", "phone", false, "{111,222,333,444}"},
		{"null_key", "update n set id = 1", "n", "", false, "have NULL in them"},
		{"null_key_column", "alter table n drop v", "n", "v", false, "had no primary key"},
		{"kept_successor_written", readd, "a", "phone", false, "1 rows have another value"},
		{"kept_successor", readd, "a", "phone", true, "{111,new,333,444}"},
		{"kept_narrow_successor", "alter table a drop phone, add phone varchar(2)", "a", "phone", true, "does not hold 4"},
		{"kept_unfit_successor", "alter table a drop phone, add phone uuid", "a", "phone", true, "rename that column"},
		{"kept_numeric_successor", "alter table a drop phone, add phone numeric(9, 2)", "a", "phone", true, "does not hold 4"},
		{"parent_missing", "truncate a cascade", "b", "", false, "name its table first"},
		{"parent_deleted", "truncate b, c; delete from a where id = 4", "b", "", true, "name its table first"},
	}
	var setup []string
	for _, c := range cases {
		setup = append(setup, fmt.Sprintf("create schema %s; set search_path = %[1]s; %s", c.name, schema))
	}
	r := recording.NewOf(t, 18, "", append(setup, "create database past template "+recording.Database)...)
	s := r.Primary
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			connect := func(database string) *pgconn.PgConn {
				conn, err := pgconn.Connect(t.Context(), s.URI(database))
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { conn.Close(t.Context()) })
				return conn
			}
			path, b := "set search_path = "+c.name+";", Batch{Columns: strings.Fields(c.column)}
			r.Commit(path + c.accident)
			for name := range strings.FieldsSeq(c.tables) {
				b.Tables = append(b.Tables, Request{Table: c.name + "." + name, As: name, Append: c.column == "", SkipConflicts: c.skip, TrustKeys: c.name == "kept_trusted"})
			}
			today := connect(recording.Database)
			if err := b.UseHistory(t.Context(), &rowchange.Source{Pages: r.Pages, Clone: r.Clone}, r.Start, today); err != nil {
				t.Fatal(err)
			}
			if strings.HasPrefix(c.name, "kept") { // the later history cannot be read
				b.history.target.LSN = 1
			}
			_, err := b.Into(t.Context(), connect("past"), today)
			got := fmt.Sprint(err)
			if err == nil {
				got = s.MustSQL(t, recording.Database, path+result)[0][0]
			}
			if !strings.Contains(got, c.want) {
				t.Errorf("got %s, want %s", got, c.want)
			}
		})
	}
}
