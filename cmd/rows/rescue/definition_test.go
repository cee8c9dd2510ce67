package rescue

import (
	"fmt"
	"strings"
	"testing"

	"everpage/deploy/test/recording"
)

func TestIncompleteDefinitions_Slow(t *testing.T) {
	r := recording.New(t, "create table t (id int primary key); create table c (id int references t)",
		"create schema s; create extension tcn schema s; create table s.own (n int); alter extension tcn add table s.own",
		"create database past template "+recording.Database)
	r.Primary.MustSQL(t, "past", "alter table t alter id type bigint") // the source now differs from the history
	r.Commit("drop table t cascade; drop schema s cascade")
	err := rescueFrom(t, r, "past", "partial", "t")
	if !strings.Contains(fmt.Sprint(err), "the type of column id of table public.t") {
		t.Errorf("the error is %v", err)
	}

	b, from, to := prepareBatch(t, r, "past", "partial", "t")
	b.Tables, b.Schemas = nil, []string{"s"}
	result, err := b.Into(t.Context(), from, to)
	succeed(t, err)
	if fmt.Sprint(result.Lacks) != "[table s.own, because its extension does not create it]" {
		t.Errorf("the rescue lacks %q", result.Lacks)
	}
}
