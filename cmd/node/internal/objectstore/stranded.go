package objectstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"everpage/backup/archive"
	"everpage/wal"
	"everpage/wal/pg"
)

// strandedFile, in the source's directory, outlasts lossesFile.
const strandedFile = "stranded-wal.json"

// consentFile, in the source's directory, allows the deletion of stranded WAL. The operator renames lossesFile to it. That
// lossesFile is missing does not suffice, since it may have been lost or tidied away.
const consentFile = "recovery-losses.accepted"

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

// StrandedRemedy says which steps remain until stranded WAL is deleted. It returns "" if this node knows of none.
func (o *Objects) StrandedRemedy() string {
	if _, err := os.Stat(filepath.Join(o.opt.Data, strandedFile)); err != nil || o.ReadOnly() {
		return ""
	}
	const fate = "the WAL beyond the gap at which the recovery stopped is deleted once a restore in place or a new history has replaced its lineage"
	consent := filepath.Join(o.opt.Data, consentFile)
	if len(o.Losses()) > 0 {
		return fmt.Sprintf("%s, if you accept its loss: on node %s, rename %s to %s", fate, o.opt.Node, filepath.Join(o.opt.Data, lossesFile), consent)
	}
	if _, err := os.Stat(consent); err != nil {
		return fmt.Sprintf("%s, if you accept its loss: on node %s, create the empty file %s", fate, o.opt.Node, consent)
	}
	return fate
}

// DiscardStranded deletes stranded WAL once the operator has consented, and main has left its lineage. Otherwise
// verify and every later recovery would report the gap again. It makes no request until then.
func (o *Objects) DiscardStranded(ctx context.Context) error {
	if err := o.repairs.discarding.LockContext(ctx); err != nil {
		return err
	}
	defer o.repairs.discarding.Unlock()
	text, err := os.ReadFile(filepath.Join(o.opt.Data, strandedFile))
	if errors.Is(err, fs.ErrNotExist) || o.ReadOnly() || len(o.Losses()) > 0 {
		return nil
	}
	if err != nil {
		return err
	}
	var list, left []StrandedWAL
	if err := json.Unmarshal(text, &list); err != nil {
		return err
	}
	_, err = os.Stat(filepath.Join(o.opt.Data, consentFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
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
		if err := o.deleteBeyond(ctx, systemOf(s, b.Number).ID, b.Timeline, w.Gap); err != nil {
			return err
		}
	}
	if len(left) == len(list) {
		return nil
	}
	return SaveStranded(o.opt.Data, left)
}

// deleteBeyond deletes the WAL of a timeline from a gap on, unless the missing WAL has been put back.
func (o *Objects) deleteBeyond(ctx context.Context, id archive.ID, tli pg.TimelineID, gap pg.LSN) error {
	if err := o.owns(ctx); err != nil {
		return err
	}
	inv, err := archive.List(ctx, o.Store, id)
	if err != nil {
		return err
	}
	download := archive.Download{Store: o.Store, Inventory: inv, Dir: o.opt.Pack}
	end, err := download.Copy(ctx, wal.History{Timeline: tli}, gap, gap+1, func(pg.LSN, []byte) error { return nil })
	if err != nil {
		return err
	}
	if end > gap {
		o.opt.Log.Warn("the WAL that the recovery lacked is back in the object store, so the WAL after it stays", "timeline", tli, "from", gap)
		return nil
	}
	o.opt.Log.Warn("deleting the archived WAL beyond a gap, whose loss was accepted", "timeline", tli, "from", gap)
	return archive.DeleteFrom(ctx, o.Store, id, tli, gap)
}
