package blocking

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"everpage/cmd/rows/change/rowchange"
	"everpage/wal/pg"
)

// The table has the columns id, parent and n. parent refers to id.
var (
	table = &rowchange.Table{OID: 1, Columns: []rowchange.Column{{Number: 1}, {Number: 2}, {Number: 3}}}
	id    = Key{1, []int{1}}
)

// write takes versions such as "7 0 1", or "" for none.
func write(xid int, before, after string) rowchange.Write {
	parse := func(text string) [][]byte {
		if text == "" {
			return nil
		}
		return bytes.Fields([]byte(text))
	}
	return rowchange.Write{XID: pg.TransactionID(xid), Selected: true, Old: parse(before), New: parse(after)}
}

type testRow struct {
	verdict *Verdict // nil if the row is not among the findings
	writes  []rowchange.Write
}

func row(verdict *Verdict, writes ...rowchange.Write) testRow { return testRow{verdict, writes} }

var written = &Verdict{}

func conflictOf(xid int) testRow { return row(&Verdict{Conflict: Other}, write(xid, "c 0 0", "c 0 1")) }

// judge selects the transactions from 1 to n.
func judge(t *testing.T, n int, f Findings, rows ...testRow) Verdicts {
	f.Rows = map[rowchange.RowID]Verdict{}
	f.SelectsAll = func(*rowchange.Table) bool { return true }
	f.Unique = []Key{id}
	f.References = []Reference{{Child: Key{1, []int{2}}, Parent: id}}
	var xids []pg.TransactionID
	for i := range n {
		xids = append(xids, pg.TransactionID(i+1))
	}
	rowID := func(i int) rowchange.RowID { return rowchange.RowID{Xmin: pg.TransactionID(i)} }
	for i, r := range rows {
		if r.verdict != nil {
			f.Rows[rowID(i)] = *r.verdict
		}
	}
	v, err := Judge(xids, &f, func(add func(rowchange.WrittenRow)) error {
		for i, r := range rows {
			add(rowchange.WrittenRow{ID: rowID(i), Table: table, Writes: r.writes})
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return v
}

// Transaction 2 has a conflict in each case, so the question is whether it blocks 1. Nothing blocks 3.
func TestWhoBlocks(t *testing.T) {
	plain := Findings{}
	merge := Findings{Merge: true}
	addBack := Findings{Merge: true, Counters: []Key{{1, []int{3}}}}
	first := write(1, "7 0 0", "7 0 1")
	sameColumn := row(written, first, write(2, "7 0 1", "7 0 2"), write(3, "7 0 2", "7 0 3"))
	otherColumn := row(written, first, write(2, "7 0 1", "7 5 1"))
	for name, c := range map[string]struct {
		Findings
		rows   []testRow
		blocks bool
	}{
		"another column":          {plain, []testRow{otherColumn}, true},
		"another column, merged":  {merge, []testRow{otherColumn}, false},
		"the same column, merged": {merge, []testRow{sameColumn}, true},
		"one of two columns":      {merge, []testRow{row(written, write(1, "7 0 0", "7 5 1"), write(2, "7 5 1", "7 5 2"))}, true},
		"a counter":               {addBack, []testRow{sameColumn}, false},
		"a later equal update":    {merge, []testRow{row(written, first, write(2, "7 0 1", "7 0 1"))}, true},
		"an earlier equal update": {plain, []testRow{row(written, write(1, "7 0 1", "7 0 1"), write(2, "7 0 1", ""))}, false},
		"no net change":           {plain, []testRow{row(nil, first, write(2, "7 0 1", "7 0 0"))}, true},
		"a row that is left out":  {plain, []testRow{row(nil, sameColumn.writes...)}, false},
		"a finished job":          {plain, []testRow{row(nil, write(1, "", "7 0 0"), write(2, "7 0 0", ""))}, false},
		"a reused key":            {plain, []testRow{row(written, write(1, "7 0 0", "")), row(written, write(2, "", "7 0 1"))}, true},
		"a new child":             {plain, []testRow{row(written, write(1, "", "7 0 0")), row(written, write(2, "", "8 7 0"))}, true},
		"a deleted parent":        {plain, []testRow{row(written, write(1, "8 7 0", "")), row(written, write(2, "7 0 0", ""))}, true},
		"siblings":                {plain, []testRow{row(written, write(1, "", "8 7 0")), row(written, write(2, "", "9 7 0"))}, false},
	} {
		want := []pg.TransactionID{2}
		if c.blocks {
			want = []pg.TransactionID{1, 2}
		}
		if got := judge(t, 3, c.Findings, append(c.rows, conflictOf(2))...).Staying; !slices.Equal(got, want) {
			t.Errorf("%s: %v stay, want %v", name, got, want)
		}
	}
}

func TestWriterInBetween(t *testing.T) {
	contested := row(&Verdict{Updated, 9}, write(1, "7 0 0", "7 0 1"), rowchange.Write{XID: 9}, write(2, "7 0 5", "7 0 6"))
	v := judge(t, 2, Findings{}, contested, row(written, write(2, "", "8 0 0")))
	if got := fmt.Sprint(v.Staying, v.Split); got != "[1] [2]" {
		t.Errorf("the staying and the split transactions are %s", got)
	}
}

func TestChainsEndInOnePass(t *testing.T) {
	const n = 10_000
	version := func(id, parent, n int) string { return fmt.Sprint(id, parent, n) }
	for name, link := range map[string]func(i int) testRow{
		"rows": func(i int) testRow {
			return row(nil, write(i-1, version(i, 0, 0), version(i, 0, 1)), write(i, version(i, 0, 1), version(i, 0, 0)))
		},
		"references": func(i int) testRow { return row(written, write(i, "", version(i, i-1, 0))) },
		"one key": func(i int) testRow {
			return row(nil, write(i, "", version(1, 0, i)), write(i+1, version(1, 0, i), ""))
		},
	} {
		rows := []testRow{conflictOf(n), row(written, write(1, version(1, 0, 0), ""))}
		for i := 1; i <= n; i++ {
			rows = append(rows, link(i))
		}
		if got := len(judge(t, n, Findings{}, rows...).Staying); got != n {
			t.Errorf("%s: %d transactions stay", name, got)
		}
	}
}
