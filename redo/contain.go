package redo

import (
	"encoding/binary"
	"errors"

	"everpage/wal"
	"everpage/wal/pg"
)

// Reach bounds the possible effects of a record that redo cannot handle.
type Reach uint8

// Each Reach includes the preceding ones.
const (
	ReachPages    Reach = iota // only Changes.Pages and the forks in Changes.Lost
	ReachMetadata              // sizes, metadata, SLRUs and control state; no data directory can be built
	ReachAll                   // any page
)

// maxKeptMain is the most main data that is kept beside a page: no record that names pages has nearly as much.
const maxKeptMain = 16 << 20

// Contain fills ch with what is known of a record that Extract could not handle for the reason cause.
//
// Each page that the record names, and each that it may change without naming it, gets a delta that keeps the record
// itself (PartRecord). Redo tries again whenever such a page is read, so upgrading to a release that supports the
// record repairs the page. Until then the page cannot be read, unless a later record replaces it. No release will ever
// know the records of an extension's resource manager: their pages are damaged, and nothing is kept for them.
func Contain(rec *wal.Record, st *ControlState, cause error, ch *Changes) {
	ch.Reset()
	ch.Unredone = cause
	if rec.Rmgr >= wal.FirstCustomRmgr || len(rec.Main) > maxKeptMain {
		if rec.Rmgr < wal.FirstCustomRmgr {
			ch.Reach = ch.reach(rec)
		}
		for i := range rec.Blocks {
			ch.Damaged = append(ch.Damaged, DamagedPage{Key: rec.Blocks[i].PageKey, Err: cause})
		}
		return
	}
	ch.Reach = ch.reach(rec)
	seen := map[pg.PageKey]bool{}
	for i := range rec.Blocks {
		if b := &rec.Blocks[i]; !seen[b.PageKey] && b.PageKey.Block != pg.InvalidBlock && b.Spc != 0 {
			seen[b.PageKey] = true
			ch.keepRecord(rec, st, b)
		}
	}
	if rec.Rmgr != wal.RmHeap && rec.Rmgr != wal.RmHeap2 {
		return
	}
	for i := range rec.Blocks { // heap records of older minor releases clear bits of the map without naming its page
		b := wal.Block{PageKey: rec.Blocks[i].PageKey}
		if b.Fork != pg.MainFork {
			continue
		}
		b.Fork, b.PageKey.Block = pg.VMFork, b.PageKey.Block/vmBlocksPerPage
		if !seen[b.PageKey] {
			seen[b.PageKey] = true
			ch.keepRecord(rec, st, &b)
			c := &ch.Pages[len(ch.Pages)-1]
			c.Optional, c.Zeroed = true, false
		}
	}
}

// reach tells how far a record may reach by its resource manager, and notes the forks whose sizes it changes.
func (c *Changes) reach(rec *wal.Record) Reach {
	if rec.Undecoded != nil {
		return ReachAll
	}
	switch rec.Rmgr {
	case wal.RmHeap, wal.RmHeap2, wal.RmBtree, wal.RmHash, wal.RmGin, wal.RmGist, wal.RmSPGist, wal.RmBRIN, wal.RmGeneric, wal.RmSequence,
		wal.RmStandby, wal.RmLogicalMessage:
		return ReachPages
	case wal.RmStorage:
		at, forks := 0, []pg.ForkNumber{pg.MainFork}
		switch rec.Op() {
		case smgrCreate: // {relation, fork}
			if len(rec.Main) >= 16 && binary.LittleEndian.Uint32(rec.Main[12:]) <= uint32(pg.InitFork) {
				forks[0] = pg.ForkNumber(rec.Main[12])
			}
		case smgrTruncate: // {block, relation, flags}
			at, forks = 4, []pg.ForkNumber{pg.MainFork, pg.FSMFork, pg.VMFork}
		default:
			return ReachAll
		}
		r := bodyReader{b: rec.Main}
		r.bytes(at)
		rel := r.relFileLocator()
		if r.short || rel.Spc == 0 || rel.Rel == 0 {
			return ReachAll
		}
		for _, f := range forks {
			c.Lost = append(c.Lost, pg.RelFork{RelFileLocator: rel, Fork: f})
		}
		return ReachPages
	}
	if known := managerOf(rec.Rmgr) != nil && rec.Rmgr != wal.RmXLOG; !known && len(rec.Blocks) > 0 {
		return ReachPages
	}
	return ReachMetadata // also where a manager of small objects names pages: it does more than that
}

// keepRecord adds a change of a page that keeps the record. What the reference says holds for all resource managers (XLogReadBufferForRedoExtended): an image or
// WILL_INIT replaces the page, and makes its fork hold it.
func (c *Changes) keepRecord(rec *wal.Record, st *ControlState, own *wal.Block) {
	p := c.addPage(rec, own.Spc, own.DB, own.Rel, own.Fork, own.PageKey.Block)
	if own.WillInit || own.HasImage && own.Image.Apply {
		p.Kind = KindInit
	}
	p.Zeroed = own.Fork == pg.VMFork || own.Fork == pg.FSMFork // their pages may be made without being initialised (RBM_ZERO_ON_ERROR)
	p.Skipped = c.Skip != nil && c.Skip(p.Key)
	d := &p.Delta
	d.XID, d.Part, d.HintLSN = rec.XID, PartRecord, st.DataChecksums || st.WALLogHints
	if !p.Skipped {
		start := len(c.arena)
		c.arena = appendRecord(c.arena, rec, own)
		d.Main = c.arena[start:len(c.arena):len(c.arena)]
	}
}

// A kept record is part of the store's format. rmgr, info and xid stand in the delta; all numbers are little-endian:
//
//	recordFormat             one byte
//	origin, top-level xid    2 and 4 bytes
//	blocks                   their number in a byte, then for each: ID, fork, flags (one byte each), tablespace, database, relation, block (4 each),
//	                         if keptImage: bimg_info, compression (one byte each), hole offset, hole length, length (2 each), if keptData: length (2)
//	image and data           of the page itself; those of the other blocks are left out, with their lengths 0
//	main data                the rest
const recordFormat = 1

const (
	keptInit  = 1 << iota
	keptImage // that is applied: those of consistency checks never enter the store
	keptData

	keptFlags = keptInit | keptImage | keptData
)

func appendRecord(b []byte, rec *wal.Record, own *wal.Block) []byte {
	le := binary.LittleEndian
	b = append(b, recordFormat)
	b = le.AppendUint16(b, rec.Origin)
	b = le.AppendUint32(b, rec.TopLevelXID)
	b = append(b, uint8(len(rec.Blocks)))
	var image, data []byte
	for i := range rec.Blocks {
		blk := &rec.Blocks[i]
		applied := blk.HasImage && blk.Image.Apply
		b = append(b, blk.ID, uint8(blk.Fork), bit(blk.WillInit, keptInit)|bit(applied, keptImage)|bit(blk.HasData, keptData))
		for _, n := range [...]uint32{blk.Spc, blk.DB, blk.Rel, blk.PageKey.Block} {
			b = le.AppendUint32(b, n)
		}
		var img, d []byte
		if blk.PageKey == own.PageKey {
			img, d = blk.Image.Data, blk.Data
		}
		if applied {
			b = append(b, blk.Image.Info, uint8(blk.Image.Compression))
			for _, n := range [...]uint16{blk.Image.HoleOffset, blk.Image.HoleLength, uint16(len(img))} {
				b = le.AppendUint16(b, n)
			}
		}
		if blk.HasData {
			b = le.AppendUint16(b, uint16(len(d)))
		}
		if applied {
			image = append(image, img...)
		}
		data = append(data, d...)
	}
	b = append(append(b, image...), data...)
	return append(b, rec.Main...)
}

var errKeptRecord = errors.New("the stored record is malformed, or was written by a later release")

// decodeRecord reads what appendRecord wrote. It borrows d.Main.
func decodeRecord(d *Delta) (*wal.Record, error) {
	r := bodyReader{b: d.Main}
	if r.u8() != recordFormat {
		return nil, errKeptRecord
	}
	rec := &wal.Record{Major: d.Major, Start: d.LSN, End: d.LSN, Rmgr: d.Rmgr, Info: d.Info, XID: d.XID, Origin: r.u16(), TopLevelXID: r.u32()}
	rec.Blocks = make([]wal.Block, r.u8())
	images, datas := make([]int, len(rec.Blocks)), make([]int, len(rec.Blocks))
	for i := range rec.Blocks {
		b := &rec.Blocks[i]
		b.ID, b.Fork = r.u8(), pg.ForkNumber(r.u8())
		flags := r.u8()
		if flags&^keptFlags != 0 || b.ID > wal.MaxBlockID {
			return nil, errKeptRecord
		}
		b.WillInit, b.HasImage, b.HasData = flags&keptInit != 0, flags&keptImage != 0, flags&keptData != 0
		b.RelFileLocator, b.PageKey.Block = r.relFileLocator(), r.u32()
		if b.HasImage {
			b.Image = wal.Image{Apply: true, Info: r.u8(), Compression: wal.Compression(r.u8()), HoleOffset: r.u16(), HoleLength: r.u16()}
			images[i] = int(r.u16())
		}
		if b.HasData {
			datas[i] = int(r.u16())
		}
	}
	for i, n := range images {
		rec.Blocks[i].Image.Data = r.bytes(n)
	}
	for i, n := range datas {
		rec.Blocks[i].Data = r.bytes(n)
	}
	if r.short {
		return nil, errKeptRecord
	}
	rec.Main = r.b
	return rec, nil
}

// redoRecord tries again what could not be done when the record was ingested. changed is false also where the record does not concern the page after all.
func redoRecord(page pg.Page, d *Delta, init bool) (changed bool, err error) {
	rec, err := decodeRecord(d)
	if err != nil {
		return false, err
	}
	ch := Changes{Skip: func(key pg.PageKey) bool { return key != d.Key }}
	if err := Extract(rec, &ControlState{WALLogHints: d.HintLSN}, &ch); err != nil {
		return false, err
	}
	for i := range ch.Pages {
		c := &ch.Pages[i]
		switch {
		case c.Key != d.Key:
			continue
		case c.Kind == KindImage:
			return true, copyPage(page, c.Image)
		case c.Kind != KindInit && !c.Zeroed && page.IsNew():
			if c.Optional {
				return false, nil
			}
			return false, ErrNewPage
		}
		return Apply(page, &c.Delta, c.Kind == KindInit || c.Zeroed && page.IsNew())
	}
	if init {
		return false, errors.New("the record replaces the page, but is not known to change it")
	}
	return false, nil
}

func copyPage(dst, src pg.Page) error {
	if copy(dst, src) != pg.BlockSize {
		return errKeptRecord
	}
	return nil
}
