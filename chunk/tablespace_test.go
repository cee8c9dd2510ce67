package chunk

import (
	"errors"
	"fmt"
	"testing"

	"everpage/redo"
	"everpage/wal/pg"
)

// Of a dropped tablespace nothing is listed that is older, also where only the drop itself was recorded, as older
// releases did; before the drop all is, and what a tablespace that is made anew gets is, too.
func TestDroppedTablespace(t *testing.T) {
	const spc = 2000
	for _, older := range []bool{false, true} {
		h := newHandmade(t)
		w := mustWriter(t, h.s, testBranch)
		id, left, fresh := [2]uint32{spc}, pageK, pageK
		left.Spc, fresh.Spc, fresh.Rel = spc, spc, 300
		errs := []error{
			w.Meta(redo.MetaTablespace, id, 0x110, []byte("/here")),
			w.Image(left, 0x120, Origin{}, image(0x120)), w.Meta(redo.MetaRelMap, [2]uint32{spc, 5}, 0x120, []byte("map")), w.Image(pageJ, 0x120, Origin{}, image(0x120)),
		}
		if !older {
			errs = append(errs, w.DropTablespace(spc, 0x130))
		}
		errs = append(errs, w.Meta(redo.MetaTablespace, id, 0x130, nil), w.Meta(redo.MetaTablespace, id, 0x140, []byte("/there")),
			w.Image(fresh, 0x150, Origin{}, image(0x150)), w.Commit(Progress{Start: 0x100, Consistent: 0x100, Readable: 0x150, Resume: 0x150}))
		w.Close()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
		for at, want := range map[pg.LSN]string{0x120: "[200 2000/100 map]", 0x130: "[200]", 0x140: "[200]", 0x150: "[200 2000/300]"} {
			var got []string
			err := h.s.Relations(t.Context(), testBranch, at, pg.RelFork{}, func(f pg.RelFork, _ uint32) error {
				name := fmt.Sprint(f.Rel)
				if f.Spc == spc {
					name = fmt.Sprintf("%d/%d", f.Spc, f.Rel)
				}
				got = append(got, name)
				return nil
			})
			err = errors.Join(err, h.s.MetaAll(testBranch, redo.MetaRelMap, at, func(_ [2]uint32, _ pg.LSN, value []byte) error {
				got = append(got, string(value))
				return nil
			}))
			if err != nil || fmt.Sprint(got) != want {
				t.Errorf("older %v, at %s: %v, %v, want %s", older, at, got, err, want)
			}
		}
		if !older {
			if _, ok, err := h.s.Size(testBranch, left.RelFork, 0x140); ok || err != nil {
				t.Errorf("the dropped relation has a size: %v", err)
			}
		}
	}
}
