package rescue

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/deploy/pgtest"
)

// A copy of the database stands for the past: it has the same OIDs and file numbers.
func TestConflicts(t *testing.T) {
	const (
		schema = `create table a (id serial primary key, boss int references a, phone varchar(9));
			create table b (id serial primary key, a int references a); create table c (b int references b);
			insert into a (boss, phone) values (null, '111'), (1, '222'), (2, '333'), (null, '444');
			insert into b (a) select id from a; insert into c select id from b`
		reuse  = "truncate a restart identity cascade; insert into a (phone) values ('new')"
		readd  = "alter table a drop phone, add phone text default ''; update a set phone = 'new' where id = 2"
		result = "select concat(array(select phone from a order by id), array(select a from b order by 1), array(table c order by 1), nextval('a_id_seq'))"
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
		{"successor_written", readd, "a", "phone", false, "1 rows have another value"},
		{"successor", readd, "a", "phone", true, "{111,new,333,444}"},
		{"narrow_successor", "alter table a drop phone, add phone varchar(2)", "a", "phone", true, "does not hold 4"},
	}
	s := pgtest.New(t, pgtest.Config{})
	s.MustSQL(t, "postgres", "create database past")
	for _, c := range cases {
		s.MustSQL(t, "past", fmt.Sprintf("create schema %s; set search_path = %[1]s; %s", c.name, schema))
	}
	s.MustSQL(t, "postgres", "create database today template past")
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
			s.MustSQL(t, "today", path+c.accident)
			for name := range strings.FieldsSeq(c.tables) {
				b.Tables = append(b.Tables, Request{Table: c.name + "." + name, As: name, Append: c.column == "", SkipConflicts: c.skip})
			}
			_, err := b.Into(t.Context(), connect("past"), connect("today"))
			got := fmt.Sprint(err)
			if err == nil {
				got = s.MustSQL(t, "today", path+result)[0][0]
			}
			if !strings.Contains(got, c.want) {
				t.Errorf("got %s, want %s", got, c.want)
			}
		})
	}
}
