package rowchange

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"everpage/deploy/test/randtest"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

func rowText(values [][]byte) (text string) {
	for _, v := range values {
		if v == nil {
			text += "NULL "
		} else {
			text += fmt.Sprintf("%q ", v)
		}
	}
	return text
}

// The changes turn the old rows into the new ones; no row is both removed and added; unique keys are paired.
func TestMatcherFindsTheNetChanges(t *testing.T) {
	value := rapid.SampledFrom([][]byte{nil, {}, []byte("9"), []byte("10"), []byte("1a"), []byte("a")})
	rows := rapid.SliceOfN(rapid.SliceOfN(value, 2, 2), 0, 40)
	tables := []*Table{{OID: 1}, {OID: 2}}
	randtest.Rapid(t)
	rapid.Check(t, func(t *rapid.T) {
		key := rapid.SampledFrom([][]int{nil, {0}, {1, 0}}).Draw(t, "key")
		m := newMatcher(key, make([]Column, 2))
		defer m.close()
		m.deleted.memory = rapid.SampledFrom([]int{1, 700, matchMemory}).Draw(t, "memory")
		m.inserted.memory = m.deleted.memory
		before, after := rows.Draw(t, "before"), rows.Draw(t, "after")
		gained, keys := map[string]int{}, map[string]int{}
		for i, r := range slices.Concat(before, after) {
			tid := heap.TID{Block: pg.BlockNumber(i), Item: 3}
			c, sign := Change{Table: tables[i%2], Kind: Delete, Old: r, OldTID: tid}, -1
			if i >= len(before) {
				c, sign = Change{Table: tables[i%2], Kind: Insert, New: r, NewTID: tid}, 1
			}
			gained[rowText(r)] += sign
			keys[rowText(r[:1])]++
			if err := m.add(c); err != nil {
				t.Fatal(err)
			}
		}
		unpaired := map[string]Kind{}
		err := m.flush(func(c Change) error {
			if c.Kind != Insert {
				if gained[rowText(c.Old)]++; gained[rowText(c.Old)] > 0 || rowText(before[c.OldTID.Block]) != rowText(c.Old) {
					t.Fatalf("old row %s at %v was not removed", rowText(c.Old), c.OldTID)
				}
			}
			if c.Kind != Delete {
				if gained[rowText(c.New)]--; gained[rowText(c.New)] < 0 || c.Table != tables[c.NewTID.Block%2] {
					t.Fatalf("new row %s at %v was not added", rowText(c.New), c.NewTID)
				}
			}
			switch {
			case c.Kind == Update:
				if key == nil || compareColumns(key, c.Old, c.New) != 0 || (c.Moved != nil) != (c.OldTID.Block%2 != c.NewTID.Block%2) {
					t.Fatalf("wrong pair %+v", c)
				}
			case len(key) == 1:
				k := rowText(slices.Concat(c.Old, c.New)[:1])
				if kind, ok := unpaired[k]; ok && kind != c.Kind && keys[k] == 2 {
					t.Fatalf("unique key %s is both deleted and inserted", k)
				}
				unpaired[k] = c.Kind
			}
			return nil
		})
		maps.DeleteFunc(gained, func(_ string, n int) bool { return n == 0 })
		if err != nil || len(gained) > 0 {
			t.Fatalf("error %v; changes not reported: %v", err, gained)
		}
	})
}

func TestMatcherFailsWithoutItsTemporaryFile(t *testing.T) {
	m := newMatcher(nil, make([]Column, 1))
	m.deleted.memory = 1
	if err := m.add(Change{Table: &Table{}, Kind: Delete, Old: [][]byte{nil}}); err != nil {
		t.Fatal(err)
	}
	m.close()
	if err := m.flush(func(Change) error { return nil }); err == nil {
		t.Error("rows were lost without an error")
	}
}
