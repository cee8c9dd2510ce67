package verify

import (
	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

// filtered is a WAL reader that applies Options.Strip and Options.FaultRecord.
type filtered struct {
	*wal.Reader
	o Options
}

// Next returns the next record. Stripping consistency-check images here guarantees that no later stage uses them.
func (f *filtered) Next() (*wal.Record, error) {
	rec, err := f.Reader.Next()
	if err != nil {
		return nil, err
	}
	if f.o.Strip {
		for i := range rec.Blocks {
			if b := &rec.Blocks[i]; b.HasImage && !b.Image.Apply {
				b.HasImage, b.Image = false, wal.Image{}
			}
		}
	}
	if f.o.FaultRecord != nil {
		f.o.FaultRecord(rec)
	}
	return rec, nil
}

// extract is redo.Extract with a deliberate fault.
func (r *run) extract(rec *wal.Record, st *redo.ControlState, ch *redo.Changes) error {
	if err := redo.Extract(rec, st, ch); err != nil {
		return err
	}
	r.o.FaultChanges(rec, ch)
	return nil
}

// faulty is redo with a deliberate fault, if there is one.
type faulty struct {
	redo.Redoer
	fault func(d *redo.Delta)
}

func (f *faulty) Redo(page pg.Page, key pg.PageKey, lsn pg.LSN, init bool, delta []byte) (bool, error) {
	if f.fault == nil {
		return f.Redoer.Redo(page, key, lsn, init, delta)
	}
	var d redo.Delta
	if err := redo.DecodeDelta(delta, &d); err != nil {
		return false, err
	}
	d.Major, d.LSN, d.Key = f.Major, lsn, key
	f.fault(&d)
	return redo.Apply(page, &d, init)
}
