package backup

import (
	"context"
	"errors"

	"everpage/backup/store"
	"everpage/wal/pg"
)

// Torn replaces the damaged layers and manifests of a root with those of earlier roots. It only reads the store. It
// remains for programs that were written for release 0.6; Contents.Reach says more.
type Torn struct {
	Store store.Store
	// HasWAL reports whether the archive lists all WAL of a lineage between two LSNs.
	HasWAL func(l BranchRecord, from, to pg.LSN) (bool, error)

	// Missing is a result of Run. It has the error of an object for each lineage or branch that got earlier layers.
	Missing map[uint32]error
}

// Run returns Reach.Root.
func (t *Torn) Run(ctx context.Context, newest *Root) (*Root, error) {
	contents, err := ReadContents(ctx, t.Store, newest, nil)
	if err != nil {
		return nil, err
	}
	var failure error
	contents.Archived = func(l BranchRecord, from pg.LSN) (end pg.LSN) {
		for _, root := range contents.Roots {
			to := root.LayersEnd(l.Branch)
			if to <= max(from, end) {
				continue
			}
			archived, err := t.HasWAL(l, from, to)
			failure = errors.Join(failure, err)
			if archived {
				end = to
			}
		}
		return end
	}
	reach, err := contents.Reach()
	if err != nil {
		return nil, err
	}
	t.Missing = map[uint32]error{}
	for _, family := range newest.families() {
		for _, branch := range family {
			if reach.Lineages[branch].Lender != nil {
				t.Missing[branch] = damageOf(reach.Needs, family...)
			}
		}
	}
	return reach.Root, failure
}
