package undo_test

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/undo/plan"
	"everpage/deploy/test/recording"
)

// contents has a line for each value that a plan reaches, with its path from the nearest pointer.
type contents map[string]bool

func contentsOf(p *plan.Plan) contents {
	c := contents{}
	c.add("plan", reflect.ValueOf(p))
	return c
}

func (c contents) add(path string, v reflect.Value) {
	switch v.Kind() {
	case reflect.Interface:
		c.add(path, v.Elem())
	case reflect.Pointer:
		target := fmt.Sprintf("(%s %x)", v.Type(), v.Pointer())
		c[path+" = "+target] = true
		if !c[target] {
			c[target] = true
			c.add(target, v.Elem())
		}
	case reflect.Struct:
		// Files and connections have state of their own.
		if !strings.HasPrefix(v.Type().PkgPath(), "everpage/cmd/") || v.Type() == reflect.TypeFor[rowchange.Source]() {
			return
		}
		for i := range v.NumField() {
			c.add(path+"."+v.Type().Field(i).Name, v.Field(i))
		}
	case reflect.Slice:
		c[fmt.Sprintf("len(%s) = %d", path, v.Len())] = true
		whole := v.Slice(0, v.Cap()) // an append writes beyond the length
		for i := range whole.Len() {
			c.add(fmt.Sprintf("%s[%d]", path, i), whole.Index(i))
		}
	case reflect.Map:
		c[fmt.Sprintf("len(%s) = %d", path, v.Len())] = true
		for key, value := range v.Seq2() {
			c.add(fmt.Sprintf("%s[%v]", path, key), value)
		}
	default:
		c[fmt.Sprintf("%s = %v", path, v)] = true
	}
}

// The program of this scene has notes of its own, restores a table and a type, takes a batch of migration records out,
// reads past catalogs, and reads the references again because a parent is replaced after the plan.
func TestProgramsLeavePlanAsItWas_Slow(t *testing.T) {
	s := stage{t, recording.New(t, threeRows+children+`;
		create type mood as enum ('sad'); create type pair as (a int, b int);
		create table log as select 'sad'::mood, (1, 2)::pair;
		create table dropped as select 1 n;
		create table price (id int primary key, v numeric); insert into price values (1, 1.5);
		create table alembic_version (version_num text primary key); insert into alembic_version values ('a')`)}
	accident := s.Commit("delete from c; delete from log; delete from alembic_version; drop table dropped; alter table price alter v type int")
	s.Commit("insert into alembic_version values ('b'); alter type mood rename value 'sad' to 'blue'")
	p := s.plan(undoOptions{SkipConflicts: true}, accident)
	p.Outline.Set.Contains(accident.XID) // the set builds its index on first use
	before := contentsOf(p.Plan)

	var reports [2]strings.Builder
	for i := range reports {
		conn := s.connect("")
		program, err := p.Prepare(t.Context(), conn)
		s.must(err)
		result, err := program.Rehearse(t.Context(), conn)
		s.must(err)
		s.must(result.Print(&reports[i]))
		result.Close()
	}
	if reports[0].String() != reports[1].String() {
		t.Errorf("the first rehearsal reports\n%s\nand the second\n%s", &reports[0], &reports[1])
	}

	s.Commit("delete from t where id = 1; insert into t values (1, 99)")
	s.must(s.apply(p, s.connect("")))
	got := s.Primary.MustSQL(t, recording.Database, sortedRows("c, price, dropped, alembic_version, (select mood from log) l"))[0][0]
	if want := "(2,2,1,1.5,1,b,blue) (3,3,1,1.5,1,b,blue)"; got != want {
		t.Errorf("got the rows %s, want %s", got, want)
	}
	for line := range contentsOf(p.Plan) {
		if !before[line] {
			t.Errorf("the plan has changed: %.200s", line)
		}
	}
}
