package undo_test

import (
	"fmt"
	"testing"

	"everpage/deploy/test/recording"
)

func TestRehearsalSaysWhoWaits_Slow(t *testing.T) {
	s := stage{t, recording.New(t, threeRows+children+"; create table d as table t; create table u (id int primary key)")}
	conn := s.connect("")
	program, err := s.plan(undoOptions{}, s.Commit("drop table c; alter table d drop v; insert into u values (1)")).Prepare(t.Context(), conn)
	s.must(err)
	report, err := program.Rehearse(t.Context(), conn)
	s.must(err)
	defer report.Close()
	if got := fmt.Sprint(report.Locks); got != "[{public.d reads} {public.t writes} {public.u rows}]" {
		t.Errorf("got %s", got)
	}
}
