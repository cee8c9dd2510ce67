package rescue

import (
	"fmt"
	"strings"
	"testing"

	"everpage/deploy/test/recording"
)

// The child and its two successive parents spell one key in three ways. The second parent must not get the child.
func TestKeysThatIgnoreCase_Slow(t *testing.T) {
	types := map[string]string{"operator": "other.citext", "collated": "text collate other.blind"}
	setup := []string{`create schema other; create extension citext schema other;
		create collation other.blind (provider = icu, locale = 'und-u-ks-level2', deterministic = false)`}
	for name, typ := range types {
		setup = append(setup, fmt.Sprintf(`create schema %s; set search_path = %[1]s;
			create table p (id %s primary key, n int); insert into p values ('ann', 1), ('bob', 2);
			create table c (id int primary key, p %[2]s references p); insert into c values (1, 'ANN'), (2, 'BOB')`, name, typ))
	}
	r := recording.New(t, append(setup, "create database past template postgres")...)
	for name := range types {
		path := "set search_path = " + name + ";"
		r.Commit(path + "delete from c; delete from p where n = 1")
		r.Commit(path + "insert into p values ('Ann', 3)")
		err := rescueFrom(t, r, "past", "append", name+".c")
		if !strings.Contains(fmt.Sprint(err), "1 rescued rows of") {
			t.Errorf("%s: the error is %v", name, err)
		}
	}
}

func TestForeignKeyOfOnePartition_Slow(t *testing.T) {
	r := recording.New(t, `create table p (id int primary key, name text); insert into p values (1, 'ann'), (2, 'bob');
		create table c (id int primary key, p int) partition by list (id);
		create table leaf partition of c (p references p) default; insert into c values (1, 1), (2, 2)`,
		"create database past template postgres")
	r.Commit("delete from c where id = 2; delete from p where id = 2")
	succeed(t, rescueFrom(t, r, "past", "append", "public.c", "public.p"))

	r.Commit("delete from c where id = 1; delete from p where id = 1")
	r.Commit("insert into p values (1, 'cy')")
	if err := rescueFrom(t, r, "past", "append", "public.c"); !strings.Contains(fmt.Sprint(err), "1 rescued rows of") {
		t.Errorf("the error is %v", err)
	}
}
