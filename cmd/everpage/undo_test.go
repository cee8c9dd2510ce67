package main

import (
	"testing"

	"everpage/cmd/internal/hint"
	"everpage/cmd/rows/incident/changelist"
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
