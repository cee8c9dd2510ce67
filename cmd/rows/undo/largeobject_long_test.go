//go:build long

package undo_test

import (
	"testing"

	"everpage/deploy/test/recording"
)

// As vacuumlo would, a later transaction deletes the object. Then the catalogs get other files.
func TestLargeObjectAfterLaterDDL(t *testing.T) {
	r := recording.New(t, "create table t (id int primary key, o oid[]); insert into t values (1, array[null, lo_from_bytea(99999, 'old')])")
	accident := r.Commit("delete from t")
	r.Primary.MustSQL(t, recording.Database, "select lo_put(99999, 0, 'new')", "vacuum full pg_largeobject", "select lo_unlink(99999)",
		"vacuum pg_largeobject, pg_largeobject_metadata", "vacuum full pg_largeobject_metadata")
	r.Primary.MustSQL(t, "template1", "set allow_in_place_tablespaces = on", "create tablespace other location ''",
		"alter database "+recording.Database+" set tablespace other")
	report, text := applyUndo(t, r, undoOptions{}, accident.XID)
	if got := r.Primary.MustSQL(t, recording.Database, "select encode(lo_get(o[2]), 'escape') from t")[0][0]; got != "new" || len(report.Restored) != 1 {
		t.Errorf("got %q, and\n%s", got, text)
	}
}
