package objectstore

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"everpage/backup/archive"
	"everpage/wal/pg"
)

// strandedFile, in the source's directory, outlasts lossesFile.
const strandedFile = "stranded-wal.json"

// StrandedWAL is the archived WAL of a lineage beyond the gap at which a recovery stopped.
type StrandedWAL struct {
	Branch  uint32 `json:"lineage"`
	Gap     pg.LSN `json:"gap"`     // where the gap begins
	Reached pg.LSN `json:"reached"` // the lineage passes this LSN only if the gap is filled
}

// SaveStranded replaces the record in a source's directory.
func SaveStranded(dir string, list []StrandedWAL) error {
	return saveList(filepath.Join(dir, strandedFile), list)
}

// DiscardStranded deletes stranded WAL once the operator has accepted its loss, and main has left its lineage. Otherwise
// verify and every later recovery would report the gap again. It makes no request until then.
func (o *Objects) DiscardStranded(ctx context.Context) error {
	if err := o.repairs.discarding.LockContext(ctx); err != nil {
		return err
	}
	defer o.repairs.discarding.Unlock()
	text, err := os.ReadFile(filepath.Join(o.opt.Data, strandedFile))
	if errors.Is(err, fs.ErrNotExist) || o.ReadOnly() || len(o.readLosses()) > 0 {
		return nil
	}
	if err != nil {
		return err
	}
	var list, left []StrandedWAL
	if err := json.Unmarshal(text, &list); err != nil {
		return err
	}
	s := o.cluster.State()
	for _, w := range list {
		b, main := s.Branch(w.Branch), s.Branch(0)
		p, here := o.store.Progress(w.Branch)
		if b == nil || main == nil || p.Resume > w.Reached {
			continue
		}
		if !here || (s.SameHistory(b.Number, main.Number) && b.Timeline == main.Timeline) {
			left = append(left, w)
			continue
		}
		if err := o.owns(ctx); err != nil {
			return err
		}
		o.opt.Log.Warn("deleting the archived WAL beyond a gap, whose loss was accepted", "timeline", b.Timeline, "from", w.Gap)
		if err := archive.DeleteFrom(ctx, o.Store, systemOf(s, b.Number).ID, b.Timeline, w.Gap); err != nil {
			return err
		}
	}
	if len(left) == len(list) {
		return nil
	}
	return SaveStranded(o.opt.Data, left)
}
