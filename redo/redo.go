// Package redo implements the replay of WAL records. For each resource manager it has two functions: extract determines
// everything that a record changes, including what no block reference names, and apply computes the new page from the
// old one.
//
// Redo is pure: a page's next version depends on its last version and the record alone, never on another page, a clock
// or a file.
package redo

import (
	"everpage/wal"
	"everpage/wal/pg"
)

// Delta is the part of a record that concerns one page. The page store keeps it encoded, and Apply replays it.
type Delta struct {
	Major pg.Major // a property of the lineage, not encoded
	LSN   pg.LSN   // the record's end; the version's LSN, not encoded

	Rmgr wal.Rmgr
	Info uint8
	XID  pg.TransactionID

	// Part is the page's role in the record: the ID of its block reference (0..32), or one of the Part constants where
	// no reference names it.
	Part uint8
	Key  pg.PageKey // the page itself; not encoded
	// HintLSN indicates that data checksums or wal_log_hints were on, so that a record that only sets hint bits moves
	// the page's LSN (XLogHintBitIsNeeded). Only Heap2/VISIBLE uses it.
	HintLSN bool
	Tags    []Tag  // the record's other block references, without their content
	Main    []byte // main data, or what the Part constant's comment says
	Data    []byte // the page's own block data
}

// Tag is a sibling block reference, which some records need to know (a btree split's right page, a gist right link, …).
type Tag struct {
	ID       uint8
	Fork     pg.ForkNumber
	Block    pg.BlockNumber
	HasImage bool // with an image that is applied
	WillInit bool
}

// Tag finds the sibling reference with this ID.
func (d *Delta) Tag(id uint8) (Tag, bool) {
	for _, t := range d.Tags {
		if t.ID == id {
			return t, true
		}
	}
	return Tag{}, false
}

// Parts that no block reference names. The numbers are part of the store's format.
const (
	// PartVMClear is a visibility map page. Main holds entries of {uint32 heap block, uint8 bits to clear}, merged if
	// the record clears several.
	PartVMClear    uint8 = 64
	PartVMTruncate uint8 = 65 // the last kept visibility map page; Main = {uint32 first heap block to forget}
	PartSLRU       uint8 = 66 // an SLRU page; Main as the SLRU's own file defines it
	PartFSMTrunc   uint8 = 67 // the last kept free space map leaf page; Main = {uint32 first heap block to forget}
	// PartRecord is a page of a record that redo could not handle. Main holds the parts of the record that the page may
	// need; see Contain.
	PartRecord uint8 = 68
)

// Kind describes how a page change depends on earlier versions.
type Kind uint8

// The kinds of page change.
const (
	KindDelta Kind = iota // needs the version before
	KindInit              // starts from a zero page (WILL_INIT)
	KindImage             // the whole page, in Image
)

// PageChange is one page that a record changes. Exactly one is emitted per page and record.
type PageChange struct {
	Kind  Kind
	Key   pg.PageKey
	Delta Delta // KindDelta, KindInit; borrows the record's and the Changes' memory
	// Image is the page for KindImage, borrowed from Changes. Its LSN is set as by XLogReadBufferForRedoExtended, and
	// the redo that hash and GiST perform after restoring an image is already done.
	Image []byte
	// Skipped is set if Changes.Skip selected the page. Image, Delta.Data and Delta.Tags are then omitted.
	Skipped bool
	// Optional makes the change a no-op instead of an invalid-page reference if the page is missing (beyond the fork's
	// end, or all zero). It is set for visibility map and FSM changes without a block reference.
	Optional bool
	// Zeroed treats a missing page as zeros, and extends the fork to hold it (RBM_ZERO_ON_ERROR). It is set for the
	// visibility map page of Heap2/VISIBLE.
	Zeroed bool
}

// SizeOp is what a record does to a relation fork as a whole.
type SizeOp uint8

// The size changes.
const (
	SizeCreate   SizeOp = iota // create an empty fork unless it exists (smgr create)
	SizeTruncate               // cut to Blocks; never grows
	SizeDrop                   // the fork is gone
)

// SizeChange is one change of a fork's existence or size. Growth is not emitted: it follows from PageChange keys (size
// = max(size, block+1)).
type SizeChange struct {
	Op     SizeOp
	Fork   pg.RelFork
	Blocks pg.BlockNumber
}

// Extract fills ch with all that rec changes. st is the control state just before rec; it is not modified
// (ControlState.Redo does that). An error means that redo cannot handle the record: it is malformed, or of a type or
// form that this release does not know. Contain then fills ch.
func Extract(rec *wal.Record, st *ControlState, ch *Changes) (err error) {
	done := false
	defer func() {
		if !done {
			err = panicError(recover())
		}
	}()
	ch.Reset()
	err = extract(rec, st, ch)
	done = true
	return err
}

// Apply replays d on page, which holds the previous version, as the resource manager's redo routine does, and sets its
// LSN.
//
// Like XLogReadBufferForRedo it leaves a page alone that already has d.LSN or a later one (changed is false then);
// parts that no block reference names and SLRU pages have no LSN and are applied always. A page of zeros is ErrNewPage,
// unless d starts from one. A delta that does not fit the page is an error, and the page's content is then undefined.
func Apply(page pg.Page, d *Delta, init bool) (changed bool, err error) {
	return apply(page, d, init)
}
