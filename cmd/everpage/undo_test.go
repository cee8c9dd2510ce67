package main

import (
	"strings"
	"testing"

	"everpage/cmd/internal/hint"
	"everpage/cmd/rows/incident/changelist"
	"everpage/cmd/rows/undo/report"
	"everpage/wal/pg"
)

func TestSuggestedUndoCommands(t *testing.T) {
	cmd, args, _ := newRoot().Find([]string{"undo", "-o", "json", "--database", "", "--merge", "--table", "a\x1b"})
	if err := cmd.ParseFlags(args); err != nil {
		t.Fatal(err)
	}
	var u undoFlags
	u.XIDs = []uint32{7}
	for _, c := range [][2]string{
		{u.repeat(cmd, u.Selection), "everpage undo --xid 7 --database '' --merge --table $'a\\033'"},
		{changelist.Selection{Touching: []string{"caf\xe9'\n"}}.String(), `--from 0/0 --to 0/0 --touching $'caf\351\047\012'`},
		{hint.QuoteName("café"), "'café'"},
		{psqlDatabase("my-shop"), "my-shop"},
		{psqlDatabase("a='b"), `dbname='a=\'b'`},
	} {
		if c[0] != c[1] {
			t.Errorf("got %s, want %s", c[0], c[1])
		}
	}
}

func TestSkippedConflictsAreLeftToUndo(t *testing.T) {
	for skipped, want := range []string{"Nothing is left to undo of transaction 7", "The undo of transaction 7 wrote nothing."} {
		result := &report.Report{AlreadyUndone: 1, ConflictCount: int64(skipped), Skipped: int64(skipped)}
		var u undoFlags
		var out strings.Builder
		if err := u.print(newRoot(), &globals{}, &out, undone{Mode: undoApplied, XIDs: []pg.TransactionID{7}, Report: result}); err != nil {
			t.Fatal(err)
		}
		if !strings.HasPrefix(out.String(), want) {
			t.Errorf("%d skipped: got %q, want %q", skipped, out.String(), want)
		}
	}
}
