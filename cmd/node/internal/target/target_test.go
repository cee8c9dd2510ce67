package target

import (
	"context"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/chunk"
	"everpage/cluster/fsm"
	"everpage/pageapi"
	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

func TestResolve(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	store, err := chunk.Open(chunk.Options{Dir: "store", FS: vfs.NewMem(), Redoer: redo.Redoer{Major: 15}, ReserveBytes: -1})
	must(err)
	defer store.Close()
	w, err := store.Writer(1)
	must(err)
	defer w.Close()
	progress := chunk.Progress{Start: 0x1000, Consistent: 0x2000, Readable: 0x9000, Resume: 0x9000}
	must(w.Transaction(redo.TransactionEnd{Commit: true, XID: 700, Time: 10}, 0x3000, 0x3028))
	must(w.RestorePoint("twice", 20, 0x4000, 0x4068))
	must(w.Transaction(redo.TransactionEnd{XID: 701, Time: 30}, 0x5000, 0x5028))
	must(w.RestorePoint("twice", 40, 0x6000, 0x6068))
	must(w.Commit(progress))
	rs := Resolver{
		Store: store,
		State: func() *fsm.State {
			return &fsm.State{Main: 1, Points: fsm.Points{{Name: "elsewhere", Branch: 2, LSN: 0x3500}, {Name: "kept", Branch: 1, LSN: 0x3500}}}
		},
		Locate: func(context.Context, pageapi.Target) (uint32, chunk.Progress, error) { return 1, progress, nil },
		Coded:  func(err error) error { return err },
	}
	for name, c := range map[string]struct {
		target pageapi.Target
		want   pg.LSN
		note   bool
		code   pageapi.Code
	}{
		"latest":                 {want: 0x9000},
		"LSN":                    {target: pageapi.Target{LSN: 0x3500}, want: 0x3500},
		"before an LSN":          {target: pageapi.Target{LSN: 0x3500, Before: true}, want: 0x34FF},
		"inconsistent LSN":       {target: pageapi.Target{LSN: 0x1FFF}, code: pageapi.OutOfWindow},
		"commit":                 {target: pageapi.Target{XID: new(pg.TransactionID(700))}, want: 0x3028},
		"before a commit":        {target: pageapi.Target{XID: new(pg.TransactionID(700)), Before: true}, want: 0x3000},
		"abort":                  {target: pageapi.Target{XID: new(pg.TransactionID(701))}, want: 0x5028, note: true},
		"unknown transaction":    {target: pageapi.Target{XID: new(pg.TransactionID(702))}, code: pageapi.NotFound},
		"first of two names":     {target: pageapi.Target{Name: "twice"}, want: 0x4068, note: true},
		"before a name":          {target: pageapi.Target{Name: "twice", Before: true}, want: 0x4000, note: true},
		"kept point":             {target: pageapi.Target{Name: "kept"}, want: 0x3500},
		"before a kept point":    {target: pageapi.Target{Name: "kept", Before: true}, code: pageapi.NotFound},
		"kept on another branch": {target: pageapi.Target{Name: "elsewhere"}, code: pageapi.NotFound},
		"unknown name":           {target: pageapi.Target{Name: "never"}, code: pageapi.NotFound},
	} {
		r, err := rs.Resolve(t.Context(), c.target)
		if pageapi.CodeOf(err) != c.code || err == nil && (r.Branch != 1 || r.LSN != c.want || (r.Note != "") != c.note) {
			t.Errorf("%s: got %+v, %v; want LSN %s, code %v, a note: %t", name, r, err, c.want, c.code, c.note)
		}
	}
}

func TestPointAfterAPageHeaderPrecedesAForkAtThatPage(t *testing.T) {
	const fork pg.LSN = 0x2000000
	const afterHeader = fork + wal.LongPageHeaderSize
	store, err := chunk.Open(chunk.Options{Dir: "store", FS: vfs.NewMem(), Redoer: redo.Redoer{Major: 15}, ReserveBytes: -1})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	w, err := store.Writer(1)
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	progress := chunk.Progress{Start: 0x1000, Consistent: 0x2000, Readable: fork + 0x100, Resume: fork + 0x100}
	if err := w.Commit(progress); err != nil {
		t.Fatal(err)
	}
	state := &fsm.State{
		Main:     2,
		Follow:   fsm.Follow{WALSegmentSize: wal.DefaultSegmentSize},
		Branches: []fsm.Branch{{Number: 1}, {Number: 2, Parent: 1, Fork: fork}},
		Points:   fsm.Points{{Name: "abandoned", Branch: 1, LSN: afterHeader + 24}, {Name: "shared", Branch: 1, LSN: afterHeader}},
	}
	rs := Resolver{
		Store:  store,
		State:  func() *fsm.State { return state },
		Locate: func(context.Context, pageapi.Target) (uint32, chunk.Progress, error) { return 1, progress, nil },
		Coded:  func(err error) error { return err },
	}
	r, err := rs.Resolve(t.Context(), pageapi.Target{Name: "shared"})
	if err != nil || r.LSN != afterHeader || r.Note != "" {
		t.Errorf("the point after the header: %+v, %v", r, err)
	}
	r, err = rs.Resolve(t.Context(), pageapi.Target{Name: "abandoned"})
	if pageapi.CodeOf(err) != pageapi.NotFound {
		t.Errorf("the point after a further record: %+v, %v", r, err)
	}
}
