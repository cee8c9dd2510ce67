package undo_test

import (
	"bytes"
	"encoding/json"
	"maps"
	"testing"

	"everpage/deploy/test/recording"
)

// Each table is named after the code of its conflict.
func TestConflictCodes(t *testing.T) {
	setup := []string{"create table parent (id int primary key, v int); insert into parent values (1), (2), (3)"}
	want := map[string]string{}
	for _, code := range []string{"updated", "gone", "misfit", "duplicate", "missing_parent", "referenced", "reused_key"} {
		setup = append(setup, "create table "+code+" (id int primary key, v int references parent); insert into "+code+" values (1)")
		want["public."+code] = code
	}
	r := recording.New(t, append(setup, "update missing_parent set v = 2; update reused_key set v = 3; create table child (id int references referenced)")...)
	accident := r.Commit(`update updated set v = 1; update gone set v = 1; insert into referenced values (2);
		delete from misfit; delete from duplicate; delete from missing_parent; delete from reused_key`)
	r.Commit(`update updated set v = 1; delete from gone; insert into child values (2); alter table misfit alter v set not null;
		insert into duplicate values (1, 1); delete from parent where id > 1; insert into parent values (3, 9)`)

	var out bytes.Buffer
	report, _ := applyUndo(t, r, undoOptions{}, accident.XID)
	if err := report.PrintJSON(&out, "rehearsal", nil); err != nil {
		t.Fatal(err)
	}
	var printed struct {
		Conflicts []struct{ Table, Code string }
	}
	if err := json.Unmarshal(out.Bytes(), &printed); err != nil {
		t.Fatal(err)
	}
	got := map[string]string{}
	for _, c := range printed.Conflicts {
		got[c.Table] = c.Code
	}
	if !maps.Equal(got, want) {
		t.Errorf("the codes are %v", got)
	}
}
