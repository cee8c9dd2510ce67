package rescue

import (
	"fmt"
	"strings"
	"testing"

	"everpage/deploy/test/recording"
)

func TestIncompleteDefinitions_Slow(t *testing.T) {
	r := recording.New(t, "create table t (id int primary key); create table c (id int references t)", "create database past template "+recording.Database)
	r.Primary.MustSQL(t, "past", "alter table t alter id type bigint") // the source now differs from the history
	r.Commit("drop table t cascade")
	err := rescueFrom(t, r, "past", "partial", "t")
	if !strings.Contains(fmt.Sprint(err), "the type of column id of table public.t") {
		t.Errorf("the error is %v", err)
	}
}
