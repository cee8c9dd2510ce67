package rescue

import (
	"fmt"
	"strings"
	"testing"

	"everpage/deploy/test/recording"
)

// Rows return into tables that have been written and migrated since. A case whose name begins with "kept" has no later
// history, as at a kept point.
func TestLaterChanges_Slow(t *testing.T) {
	const (
		rows        = "insert into a values (1, 1, 10), (2, 1, 20), (3, 1, 30);"
		plain       = "create table a (id int primary key, x int, y int);" + rows
		partitioned = `create table a (id int, x int, y int, primary key (id, x)) partition by list (x);
			create table a1 partition of a for values in (1); create table a2 partition of a default;` + rows
		family = `create table p (id int primary key, name text) partition by list (id); create table p1 partition of p default;
			insert into p values (1, 'Ann');` + plain + "alter table a add foreign key (x) references p"
		labeled = "create type e as enum ('pro'); create table a (v e[]); insert into a values ('{pro}')"

		loss   = "delete from a where id = 3;"
		move   = "update a set x = 2 where id = 1;"
		swap   = "alter table a rename x to z; alter table a rename y to x; alter table a rename z to y;"
		cents  = "alter table a alter y type bigint using y * 100;"
		reuse  = "delete from a; delete from p; insert into p values (1, 'Bob');"
		intact = "(1,1,10) (2,1,20) (3,1,30)"

		livesOn = "1 rescued rows may live on"
		orphans = "3 rescued rows of"
	)
	cases := []struct {
		name, setup, later, how, table string
		want, refusal                  string // the rows of a, or a part of the error
	}{
		{"moved", partitioned, loss + move, "append", "a", "", livesOn},
		{"moved_skipped", partitioned, loss + move, "skip", "a", "(1,2,10) (2,1,20) (3,1,30)", ""},
		{"moved_out", partitioned, move + "delete from a1", "skip", "a1", "(1,2,10) (2,1,20) (3,1,30)", ""},
		{"moved_deleted", partitioned, move + "delete from a2", "append", "a", intact, ""},
		{"moved_dropped", partitioned, move + "drop table a1", "skip", "a", "(1,2,10) (2,1,20) (3,1,30)", ""},
		{"rekeyed", plain, loss + "update a set id = 9 where id = 1", "append", "a", "", livesOn},
		{"rekeyed_as_lost", plain, loss + "update a set id = 3, y = 30 where id = 1", "append", "a", "", livesOn},
		{"moved_as_lost", partitioned + "insert into a values (1, 2, 10)", "delete from a2;" + loss + move, "skip", "a", "(1,2,10) (2,1,20) (3,1,30)", ""},
		{"new_key", plain, "alter table a drop constraint a_pkey, add primary key (y); update a set y = 0 where id = 1", "append", "a", "", livesOn},
		{"recreated", plain, "drop table a; create table a (id int primary key, x int, y int); insert into a values (4)", "append", "a", intact + " (4,,)", ""},
		{"kept_moved", partitioned, loss + move, "skip", "a", "", "--trust-keys"},
		{"kept_deleted", partitioned, loss, "append", "a", intact, ""},
		{"kept_inserted", plain, loss + "insert into a values (4)", "append", "a", intact + " (4,,)", ""},

		{"swapped", plain, "delete from a;" + swap, "append", "a", intact, ""},
		{"kept_swapped", plain, loss + swap, "skip", "a", intact, ""},
		{"swapped_partitions", partitioned, loss + swap, "skip", "a", intact, ""},
		{"name_reused", plain, loss + "alter table a rename y to z; alter table a add y int", "skip", "a", "(1,1,10,) (2,1,20,) (3,1,30,)", ""},
		{"key_renamed", plain, "alter table a drop y; alter table a rename id to old; alter table a add id int; update a set id = 4 - old", "y", "a", "", "renamed"},

		{"widened", plain, loss + "alter table a alter y type bigint", "append", "a", intact, ""},
		{"converted", plain, loss + cents, "skip", "a", "(1,1,1000) (2,1,2000)", ""},
		{"converted_in_type", plain, loss + "alter table a alter y type int using y * 100", "skip", "a", "(1,1,1000) (2,1,2000)", ""},
		{"zeros", plain + "update a set y = 0 where id < 3", "delete from a where id > 1;" + cents, "skip", "a", "(1,1,0) (2,1,0)", ""},
		{"kept_zeros", plain + "update a set y = 0 where id < 3", loss + cents, "skip", "a", "", "cannot be converted"},
		{"unwitnessed", plain, "delete from a;" + cents, "append", "a", "", "cannot be converted"},
		{"kept_widened", plain, loss + "alter table a alter y type bigint", "append", "a", intact, ""},
		{"kept_converted", plain, loss + cents, "skip", "a", "", "cannot be converted"},
		{"converted_copy", plain, loss + `create table b as select id, x, y * 100::bigint as y from a; alter table b add primary key (id);
			alter table a rename to old; alter table b rename to a`, "skip", "a", "", "cannot be converted"},
		{"label_reused", labeled, "delete from a; alter type e rename value 'pro' to 'legacy'; alter type e add value 'pro'", "append", "a", "", "'pro' of type"},
		{"label_added", labeled, "delete from a; alter type e add value 'free'", "append", "a", "({pro})", ""},
		{"added", plain, loss + "alter table a add z int default 5; alter table a alter z set default 6", "append", "a", "(1,1,10,5) (2,1,20,5) (3,1,30,5)", ""},
		{"added_rewritten", plain, loss + "alter table a add z int default 5; alter table a alter z set default 6; cluster a using a_pkey", "append", "a",
			"(1,1,10,5) (2,1,20,5) (3,1,30,5)", ""},

		{"inserted_alike", plain, loss + "insert into a values (4, 1, 30)", "append", "a", intact + " (4,1,30)", ""},
		{"column_converted", plain, cents + "update a set y = null", "y", "a", "", "converted column"},
		{"column_replaced", plain, "alter table a drop y, add y bigint default 0", "y", "a", intact, ""},
		{"kept_column_converted", plain, cents + "update a set y = null where id = 3", "y", "a", "", "cannot be converted"},

		{"parent_renamed", family, reuse + "alter table p rename to q", "append", "a", "", orphans},
		{"parent_key_renamed", family, reuse + swap + "alter table p rename id to n", "append", "a", "", orphans},
		{"parent_detached", family, "delete from a; alter table p detach partition p1; create table p2 partition of p default; insert into p values (1, 'Bob')",
			"append", "a", "", orphans},
		{"parent_replaced", family, `delete from a; alter table p rename to q; create table p (id int unique, name text); insert into p values (1, 'Bob');
			alter table a drop constraint a_x_fkey, add foreign key (x) references p (id)`, "append", "a", "", orphans},
		{"parent_returned", family, "delete from a; delete from p; insert into p values (1, 'Ann'); update p set name = 'Anne'", "append", "a", intact, ""},
	}
	var setup []string
	for _, c := range cases {
		setup = append(setup, fmt.Sprintf("create schema %s; set search_path = %[1]s; %s", c.name, c.setup))
	}
	r := recording.New(t, append(setup, "create database past template postgres")...)
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			path := "set search_path = " + c.name + ";"
			for transaction := range strings.SplitSeq(strings.TrimSuffix(c.later, ";"), ";") {
				r.Commit(path + transaction)
			}
			b, from, to := prepareBatch(t, r, "past", c.how, c.name+"."+c.table)
			if strings.HasPrefix(c.name, "kept") {
				b.history.target.LSN = 1
			}
			result, err := b.Into(t.Context(), from, to)
			if c.refusal != "" {
				if !strings.Contains(fmt.Sprint(err), c.refusal) {
					t.Errorf("the error is %v, want %q", err, c.refusal)
				}
				return
			}
			succeed(t, err)
			// No other row had the value of row 3.
			if warned := strings.Contains(fmt.Sprint(result.Warnings), "among them (3):"); warned != strings.HasSuffix(c.name, "widened") {
				t.Errorf("the warnings are %q", result.Warnings)
			}
			got := r.Primary.MustSQL(t, recording.Database, path+"select string_agg(a::text, ' ' order by a) from a")[0][0]
			if got != c.want {
				t.Errorf("got %s, want %s", got, c.want)
			}
		})
	}
}

// The rows that were written since are identified in several batches.
func TestSurvivorsAmongManyRows_Slow(t *testing.T) {
	r := recording.New(t, "create table a (id int primary key); insert into a select generate_series(1, 70000)", "create database past template postgres")
	r.Commit("update a set id = -id where id in (1, 70000); delete from a where id > 0")
	if err := rescueFrom(t, r, "past", "append", "a"); !strings.HasPrefix(fmt.Sprint(err), "2 rescued rows may live on") {
		t.Errorf("the error is %v", err)
	}
}
