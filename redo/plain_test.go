package redo

import (
	"bytes"
	"reflect"
	"testing"

	"everpage/deploy/test/randtest"
	"everpage/wal"
	"everpage/wal/pg"
)

// Plain says of a record what Extract and ControlState.Redo say, or nothing.
func TestPlainEqualsExtract(t *testing.T) {
	r := randtest.New(t)
	seldom := func(usual, other uint32) uint32 {
		if r.IntN(16) == 0 {
			return other
		}
		return usual
	}
	plain := 0
	for range 1_000_000 {
		rec := &wal.Record{
			Major: pg.MajorFirst + pg.Major(r.IntN(int(pg.MajorLast-pg.MajorFirst+1))), Rmgr: wal.Rmgr(r.IntN(Managers)), Info: uint8(r.Uint32()), XID: r.Uint32(),
			Main: make([]byte, r.IntN(24)), Blocks: make([]wal.Block, seldom(1, 2)),
		}
		for i := range rec.Main {
			rec.Main[i] = byte(r.Uint32())
		}
		b := &rec.Blocks[0]
		b.ID, b.WillInit, b.HasImage, b.Image.Apply, b.Data = uint8(seldom(0, 1)), seldom(0, 1) == 1, seldom(0, 1) == 1, r.IntN(2) == 0, []byte("tuple")
		b.Spc, b.Fork, b.PageKey.Block = seldom(seldom(pg.DefaultTablespace, pg.GlobalTablespace), 0), pg.ForkNumber(seldom(0, r.Uint32N(4))), seldom(7, pg.InvalidBlock)
		main, ok := Plain(rec)
		if !ok {
			continue
		}
		plain++
		var ch Changes
		st := ControlState{DataChecksums: true}
		if err := Extract(rec, &st, &ch); err != nil || len(ch.Pages) != 1 || st.concerns(rec) {
			t.Fatalf("%+v is plain, and changes %+v; error: %v", rec, ch, err)
		}
		d := ch.Pages[0].Delta
		if want := (Changes{Pages: []PageChange{{Key: b.PageKey, Delta: d}}}); !reflect.DeepEqual(ch, want) || !bytes.Equal(AppendPlain(nil, rec, main), AppendDelta(nil, &d)) {
			t.Fatalf("%+v is plain with the main data %x, and changes %+v", rec, main, ch)
		}
	}
	if plain < 1000 {
		t.Errorf("only %d records were plain", plain)
	}
}
