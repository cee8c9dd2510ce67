package rowpair

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/rowlife"
	"everpage/wal/pg"
)

// hold takes the names of a table's columns, of which the first is the key, and then its rows.
func hold(t *testing.T, oid pg.Oid, kind rowchange.Kind, text string) *Rows {
	file, err := NewFile()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { file.Close() })
	lines := strings.Fields(text)
	table := &rowchange.Table{OID: oid, Key: []int{0}}
	for i, name := range strings.Split(lines[0], ",") {
		table.Columns = append(table.Columns, rowchange.Column{Number: i + 1, Name: name})
	}
	rows := &Rows{}
	for _, line := range lines[1:] {
		c := rowchange.Change{Table: table, Kind: kind, Steps: []rowchange.Step{{Event: rowlife.Event{Kind: kind}}}}
		values := bytes.Split([]byte(line), []byte(","))
		if kind == rowchange.Insert {
			c.New = values
		} else {
			c.Old = values
		}
		if err := rows.Add(file, c, &rowchange.Transaction{}); err != nil {
			t.Fatal(err)
		}
	}
	return rows
}

func TestPair(t *testing.T) {
	for _, c := range []struct {
		lost, loaded string
		trustKeys    bool
		want         string
	}{
		{"id,code,name 1,A,Ann", "id,name,code 1,Ann,A", false, "[]"},
		{"id,code,name 1,A,Ann", "id,code,name 1,A,Bob", false, "[insert delete]"},
		{"id,code,name 1,A,Ann", "id,code,name 1,A,Bob", true, "[update]"},
		{"id,code,name 1,A,Ann", "id,name 1,Ann", false, "[update]"},
		{"id,name 1,Ann", "id,title 1,Emma", false, "[insert delete]"},
		{"id 1 2", "id 1", false, "[delete]"},
	} {
		p, err := Pair(hold(t, 1, rowchange.Delete, c.lost), hold(t, 2, rowchange.Insert, c.loaded), c.trustKeys)
		if err != nil {
			t.Fatal(err)
		}
		var got []rowchange.Kind
		err = p.Each(func(change rowchange.Change) error {
			got = append(got, change.Kind)
			return nil
		})
		if err != nil || fmt.Sprint(got) != c.want {
			t.Errorf("%+v: got %v (%v)", c, got, err)
		}
	}
}
