package rescue

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/recording"
)

// Rows return into tables whose changes the history does not show: it has expired, or they are on another cluster.
func TestWithoutHistory_Slow(t *testing.T) {
	const (
		schema = `create table a (id int primary key, v int); insert into a values (1, 0), (2, 20), (3, 30), (4, 40), (5, 20)`
		added  = "alter table a add z int default 5;"
		reset  = "alter table a alter z set default 6;"
		repack = "cluster a using a_pkey;"

		returned = "(4,40) (5,20)"
		refused  = "cannot be converted"
	)
	// Rows 4 and 5 are deleted first. want has them as they return, or is a part of the error.
	cases := []struct{ name, later, how, want string }{
		{"rekeyed", "update a set id = 9 where id = 3", "append", "1 rescued rows may live on"},
		{"rekeyed_skipped", "insert into a values (9, 40)", "skip", "[(5,20)]"},
		{"trusted", "insert into a values (9, 40)", "append", returned},
		{"renumbered", "alter table a alter id type int using id + 10", "append", "may live on"},
		{"common_value", "insert into a values (9, 20)", "append", returned},
		{"updated", "update a set v = 1 where id = 2;" + repack, "skip", returned},
		{"widened", "alter table a alter id type bigint", "skip", returned},
		{"widened_and_updated", "alter table a alter id type bigint; update a set v = 1 where id = 2", "skip", returned},
		{"converted", "alter table a alter v type bigint using least(v, 25)", "skip", refused},
		{"converted_in_type", "alter table a alter v type int using v * 100", "skip", refused},
		{"category", "alter table a alter v type text using replace(v::text, '40', 'done')", "append", refused},
		{"replaced", "alter table a add w int; update a set w = v * 100; alter table a drop v; alter table a rename w to v", "skip", refused},
		{"added", added + reset + "update a set z = 6 where id > 2", "append", "(4,40,5) (5,20,5)"},
		{"added_to_empty", "delete from a; alter table a add z text[] default '{''}'; alter table a alter z drop default", "append", "(4,40,{'})"},
		{"added_null", "alter table a add z int;" + reset, "append", "(4,40,) (5,20,)"},
		{"null_or_default", "alter table a add z int;" + reset + "update a set z = 6 where id > 1", "append", refused},
		{"default_or_null", added + repack + "update a set z = null where id > 1", "append", refused},
		{"added_rewritten", added + repack + "update a set z = 0 where id = 1", "append", "(4,40,5) (5,20,5)"},
		{"added_unrecorded", added + reset + repack, "append", refused},
		{"added_serial", "alter table a add z serial", "append", "(4,40,4) (5,20,5)"},
		{"filled_by_default", added + reset + "update a set z = default", "append", "(4,40,6) (5,20,6)"},
		{"filled", "alter table a add z int; update a set z = v", "append", refused},
		{"filled_in_part", "alter table a add z int; update a set z = v where id > 2", "append", "(4,40,) (5,20,)"},
		{"filled_mostly", "alter table a add z int; update a set z = v where id > 1", "append", refused},
	}
	setup := []string{schema}
	for _, c := range cases {
		setup = append(setup, fmt.Sprintf("create schema %s; set search_path = %[1]s; %s", c.name, schema))
	}
	setup = append(setup, "create type level as enum ('0', '20', '30', '40'); alter table category.a alter v type level using v::text::level")
	other := pgtest.New(t, pgtest.Config{})
	other.MustSQL(t, recording.Database, setup...)
	r := recording.New(t, append(setup, "create database past template postgres")...)
	t.Run("renamed and converted", func(t *testing.T) {
		r.Commit("delete from a where id = 5; alter table a rename v to cents; update a set cents = cents * 100")
		b, from, to := prepareBatch(t, r, "past", "skip", "a")
		b.history.target.LSN = 1
		if _, err := b.Into(t.Context(), from, to); !strings.Contains(fmt.Sprint(err), refused) {
			t.Errorf("the error is %v", err)
		}
	})
	for place, server := range map[string]*pgtest.Server{"expired": r.Primary, "elsewhere": other} {
		for _, c := range cases {
			t.Run(place+"/"+c.name, func(t *testing.T) {
				path := "set search_path = " + c.name + ";"
				server.MustSQL(t, recording.Database, path+"delete from a where id > 3;"+c.later)
				b, from, _ := prepareBatch(t, r, "past", c.how, c.name+".a")
				b.Tables[0].TrustKeys = c.name == "trusted"
				if place == "expired" {
					b.history.target.LSN = 1
				}
				to, err := pgconn.Connect(t.Context(), server.URI(recording.Database))
				succeed(t, err)
				defer to.Close(t.Context())
				_, err = b.Into(t.Context(), from, to)
				got := fmt.Sprint(err)
				if err == nil {
					got = fmt.Sprint(server.MustSQL(t, recording.Database, path+"select string_agg(a::text, ' ' order by id) from a where id in (4, 5)"))
				}
				want := c.want
				if place == "expired" && c.name == "widened_and_updated" && altersFollowingColumns(t, server) {
					want = refused // the catalogs cannot tell whether v was converted, too
				}
				if !strings.Contains(got, want) {
					t.Errorf("got %s, want %s", got, want)
				}
			})
		}
	}
}

// altersFollowingColumns reports whether ALTER COLUMN TYPE also writes the catalog rows of the following columns, as in
// newer minor releases of PostgreSQL.
func altersFollowingColumns(t *testing.T, server *pgtest.Server) bool {
	rows := server.MustSQL(t, recording.Database, "create temporary table probe (a int, b int)", "alter table probe alter a type bigint",
		"select count(distinct xmin::text) from pg_attribute where attrelid = 'probe'::regclass and attnum > 0")
	return rows[0][0] == "1"
}
