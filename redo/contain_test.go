package redo

import (
	"bytes"
	"errors"
	"testing"

	"everpage/wal"
	"everpage/wal/pg"
)

// contained is a record as it is kept: each of its pages is made from before by what Contain said of it, through the store's encoding.
func contained(t *testing.T, rec *wal.Record, st *ControlState, before map[pg.PageKey]pg.Page) (made map[pg.PageKey]pg.Page, errs map[pg.PageKey]error) {
	t.Helper()
	var ch Changes
	Contain(rec, st, errors.New("not known yet"), &ch)
	made, errs = map[pg.PageKey]pg.Page{}, map[pg.PageKey]error{}
	for i := range ch.Pages {
		c := &ch.Pages[i]
		if _, twice := made[c.Key]; twice {
			t.Errorf("%s has two versions", c.Key)
		}
		p := make(pg.Page, pg.BlockSize)
		if c.Kind != KindInit {
			copy(p, before[c.Key])
		}
		if c.Kind == KindDelta && c.Optional && p.IsNew() {
			made[c.Key] = p // as the store does
			continue
		}
		_, err := Redoer{rec.Major}.Redo(p, c.Key, rec.End, c.Kind == KindInit || c.Zeroed && p.IsNew(), AppendDelta(nil, &c.Delta))
		made[c.Key], errs[c.Key] = p, err
	}
	return made, errs
}

// What is kept of a record makes the same pages later as the record itself would have made at once: those that it names, and those that it does not.
func TestContainedRecordIsRedone(t *testing.T) {
	image := heapPage(t, rows(3)...)
	for name, rec := range map[string]*wal.Record{
		"delta and the map's bits": heapRecord(15, wal.RmHeap, 0x10, deleteMain(deleteAllVisibleCleared), heapBlockRef(0, heapKey(5), nil)),
		"delta alone":              heapRecord(15, wal.RmHeap, 0x10, deleteMain(0), heapBlockRef(0, heapKey(5), nil)),
		"image":                    heapRecord(15, wal.RmHeap, 0x10, deleteMain(0), imageBlock(0, heapKey(5), image, true)),
		"images of two pages":      heapRecord(15, wal.RmXLOG, 0xB0, nil, imageBlock(0, heapKey(5), image, true), imageBlock(1, heapKey(6), heapPage(t, rows(1)...), true)),
		"image of a check":         heapRecord(15, wal.RmHeap, 0x10, deleteMain(0), imageBlock(0, heapKey(5), image, false)),
		"init": heapRecord(15, wal.RmHeap, 0x80, le(uint16(1), uint8(0)), wal.Block{ID: 0, PageKey: heapKey(5), WillInit: true, HasData: true,
			Data: le(uint16(1), uint16(0x0802), uint8(24), uint8(0), []byte("row"))}),
	} {
		t.Run(name, func(t *testing.T) {
			for _, hints := range []bool{false, true} {
				st := ControlState{DataChecksums: hints}
				pages := func() map[pg.PageKey]pg.Page {
					vm := make(pg.Page, pg.BlockSize)
					vm.Init(0)
					vm[pg.PageHeaderSize+1] = 0xFF
					return map[pg.PageKey]pg.Page{heapKey(5): heapPage(t, rows(2)...), heapKey(6): heapPage(t, rows(2)...), vmKey(0): vm}
				}
				want := pages()
				redoAll(t, rec, st, want)
				made, errs := contained(t, rec, &st, pages())
				for key, p := range made {
					if errs[key] != nil || !bytes.Equal(p, want[key]) {
						t.Errorf("%s is made otherwise: %v", key, errs[key])
					}
				}
				for i := range rec.Blocks {
					if made[rec.Blocks[i].PageKey] == nil {
						t.Errorf("%s is not there", rec.Blocks[i].PageKey)
					}
				}
			}
		})
	}
}

// What redo still can't handle stays an error of the page, for ever again, and so does what is malformed.
func TestContainedRecordStaysUnknown(t *testing.T) {
	for name, rec := range map[string]*wal.Record{
		"unknown manager": heapRecord(15, 22, 0x00, nil, heapBlockRef(0, heapKey(5), nil)),
		"unknown type":    heapRecord(15, wal.RmHeap, 0x90, deleteMain(0), heapBlockRef(0, heapKey(5), nil)),
		"later major's":   heapRecord(15, wal.RmXLOG, 0xE0, nil, imageBlock(0, heapKey(5), heapPage(t), true)),
		"too short":       heapRecord(15, wal.RmHeap, 0x10, nil, heapBlockRef(0, heapKey(5), nil)),
		"a page twice":    heapRecord(15, wal.RmXLOG, 0xB0, nil, imageBlock(0, heapKey(5), heapPage(t), true), imageBlock(1, heapKey(5), heapPage(t), true)),
	} {
		var ch Changes
		if err := Extract(rec, &ControlState{}, &ch); err == nil {
			t.Errorf("%s: Extract takes it", name)
		}
		_, errs := contained(t, rec, &ControlState{}, map[pg.PageKey]pg.Page{heapKey(5): heapPage(t, rows(2)...)})
		if errs[heapKey(5)] == nil {
			t.Errorf("%s: the page is made", name)
		}
	}
	d := Delta{Major: 15, LSN: heapTestLSN, Rmgr: wal.RmHeap, Part: PartRecord, Key: heapKey(5)}
	for _, main := range [][]byte{nil, {2}, {1, 0, 0}, {1, 0, 0, 0, 0, 0, 0, 1, 0, 0}} {
		d.Main = main
		if _, err := Apply(heapPage(t), &d, false); err == nil {
			t.Errorf("a kept record of % x is taken", main)
		}
	}
}

// Pitfall: a custom resource manager's record damages what it names.
func TestContainedReach(t *testing.T) {
	rel := pg.RelFileLocator{Spc: 1663, DB: 5, Rel: 16384}
	undecoded := record(15, wal.RmHeap, 0x00, 9)
	undecoded.Undecoded = errors.New("invalid block ID 251")
	for name, c := range map[string]struct {
		rec   *wal.Record
		reach Reach
		lost  int
	}{
		"commit":               {record(15, wal.RmTransaction, 0x00, 9), ReachMetadata, 0},
		"multixact":            {record(15, wal.RmMultiXact, 0x20, 9), ReachMetadata, 0},
		"new XLOG type":        {record(15, wal.RmXLOG, 0xF0, 0), ReachMetadata, 0},
		"new manager":          {record(15, 22, 0x00, 0), ReachMetadata, 0},
		"truncation":           {record(15, wal.RmStorage, 0x20, 0, uint32(1), rel.Spc, rel.DB, rel.Rel, uint32(7), uint32(8)), ReachPages, 3},
		"creation":             {record(15, wal.RmStorage, 0x10, 0, rel.Spc, rel.DB, rel.Rel, uint32(2), uint32(8)), ReachPages, 1},
		"new storage type":     {record(15, wal.RmStorage, 0x30, 0, rel.Spc, rel.DB, rel.Rel), ReachAll, 0},
		"short truncation":     {record(15, wal.RmStorage, 0x20, 0, uint32(1), rel.Spc), ReachAll, 0},
		"could not be decoded": {undecoded, ReachAll, 0},
		"snapshot":             {record(15, wal.RmStandby, 0x70, 0), ReachPages, 0},
		"an extension's":       {record(15, 130, 0x00, 0), ReachPages, 0},
	} {
		var ch Changes
		Contain(c.rec, &ControlState{}, errors.New("no"), &ch)
		if ch.Reach != c.reach || len(ch.Lost) != c.lost || ch.Unredone == nil || len(ch.Pages)+len(ch.Damaged) != 0 {
			t.Errorf("%s: %+v", name, ch)
		}
		for _, f := range ch.Lost {
			if f.RelFileLocator != rel {
				t.Errorf("%s: %s", name, f)
			}
		}
	}
	custom := record(15, 130, 0x00, 0)
	custom.Blocks = []wal.Block{heapBlockRef(0, heapKey(5), nil)}
	var ch Changes
	Contain(custom, &ControlState{}, errors.New("no"), &ch)
	if len(ch.Damaged) != 1 || len(ch.Pages) != 0 {
		t.Errorf("an extension's page: %+v", ch)
	}
}

// A transaction id counts, whatever became of its record.
func TestRedoHeader(t *testing.T) {
	st := ControlState{NextXID: 700}
	if g := st.RedoHeader(record(15, wal.RmTransaction, 0x00, 750)); !g.Has(ControlXID) || st.NextXID != 751 {
		t.Errorf("%v %d", g, st.NextXID)
	}
	if g := st.RedoHeader(record(15, wal.RmTransaction, 0x00, 740)); g != 0 || st.NextXID != 751 {
		t.Errorf("%v %d", g, st.NextXID)
	}
}
