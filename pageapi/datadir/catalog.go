package datadir

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"everpage/wal/pg"
)

// OIDs of system catalogs and of the schema of TOAST tables.
const (
	oidPgClass     pg.Oid = 1259
	oidPgIndex     pg.Oid = 2610
	oidPgNamespace pg.Oid = 2615
	oidPgToast     pg.Oid = 99

	oidPgSubscription pg.Oid = 6100
)

// catalog reads a database's system catalogs from their heap pages, as a session that starts at the LSN would see them: what is not committed
// there is aborted.
type catalog struct {
	src   pageSource
	at    pg.LSN
	major pg.Major
	db    Database
	size  func(context.Context, pg.RelFileLocator) (pg.BlockNumber, error) // of a main fork
	clog  map[uint32]pg.Page
	maps  map[pg.Oid]pg.Oid // relation numbers of mapped catalogs
	// shared are those of the catalogs that all databases share.
	shared map[pg.Oid]pg.Oid
}

// pageSource is the part of a Source that catalogs are read from.
type pageSource interface {
	ReadBlocks(ctx context.Context, fork pg.RelFork, first pg.BlockNumber, at pg.LSN, dst []byte) error
}

// classRow is a row of pg_class.
type classRow struct {
	oid       pg.Oid
	name      string
	namespace pg.Oid
	node      pg.Oid // relation number, looked up where the relation is mapped; 0 without storage
	spc       pg.Oid
	method    pg.Oid // access method
	kind      byte
	partition bool
	rows      float32 // as the last VACUUM or ANALYZE estimated; below 0: there was none
}

// file is where the relation's pages are.
func (r *classRow) file(db pg.Oid) pg.RelFileLocator {
	if r.spc == pg.GlobalTablespace {
		db = 0
	}
	return pg.RelFileLocator{Spc: r.spc, DB: db, Rel: r.node}
}

// heapTuple is a tuple and where it stands.
type heapTuple struct {
	block      pg.BlockNumber
	item       pg.OffsetNumber
	offset     int // of its data in the page
	data       []byte
	nulls      []byte // a bit for each column that has a value; nil: all have one
	xmin, xmax pg.TransactionID
	infomask   uint16
	visible    bool
}

const mapMagic = 0x592717 // RELMAPPER_FILEMAGIC

// parseRelMap reads the mappings of pg_filenode.map: catalog OIDs to relation numbers (RelMapFile, relmapper.c).
func parseRelMap(b []byte) (map[pg.Oid]pg.Oid, error) {
	le := binary.LittleEndian
	if len(b) < 8 || le.Uint32(b) != mapMagic {
		return nil, fmt.Errorf("pg_filenode.map is damaged: no magic number")
	}
	n := le.Uint32(b[4:])
	if n > 64 || len(b) < 8+8*int(n) {
		return nil, fmt.Errorf("pg_filenode.map is damaged: %d mappings in %d bytes", n, len(b))
	}
	m := map[pg.Oid]pg.Oid{}
	for i := range int(n) {
		m[le.Uint32(b[8+8*i:])] = le.Uint32(b[12+8*i:])
	}
	return m, nil
}

// listed looks sizes up in a list of all relations of a database.
func listed(sizes map[pg.RelFileLocator]pg.BlockNumber) func(context.Context, pg.RelFileLocator) (pg.BlockNumber, error) {
	return func(_ context.Context, loc pg.RelFileLocator) (pg.BlockNumber, error) {
		blocks, ok := sizes[loc]
		if !ok {
			return 0, fmt.Errorf("catalog %s does not exist", loc)
		}
		return blocks, nil
	}
}

// openCatalog finds the catalogs of a database.
func openCatalog(src pageSource, at pg.LSN, c *Cluster, db pg.Oid, size func(context.Context, pg.RelFileLocator) (pg.BlockNumber, error)) (*catalog, error) {
	k := &catalog{src: src, at: at, major: c.Control.Major, size: size, clog: map[uint32]pg.Page{}}
	for _, m := range c.RelMaps {
		if m.Spc == pg.GlobalTablespace {
			var err error
			if k.shared, err = parseRelMap(m.Data); err != nil {
				return nil, err
			}
		}
	}
	for _, d := range c.Databases {
		for _, m := range c.RelMaps {
			if d.DB == db && m.DB == db && m.Spc == d.Spc {
				var err error
				k.db = d
				k.maps, err = parseRelMap(m.Data)
				return k, err
			}
		}
	}
	return nil, fmt.Errorf("database %d has no relation map", db)
}

// classes reads pg_class.
func (k *catalog) classes(ctx context.Context) ([]classRow, error) {
	var rows []classRow
	err := k.scan(ctx, k.mapped(oidPgClass), k.classSize(), func(t heapTuple) {
		if t.visible {
			rows = append(rows, k.classOf(t))
		}
	})
	return rows, err
}

// relAllFrozen is the size of the column relallfrozen, which 18 has put before some others.
func (k *catalog) relAllFrozen() int {
	if k.major >= 18 {
		return 4
	}
	return 0
}

// classSize is that of a row of pg_class up to the last column that is read, relispartition.
func (k *catalog) classSize() int { return 128 + k.relAllFrozen() }

func (k *catalog) classOf(t heapTuple) classRow {
	le, d, shift := binary.LittleEndian, t.data, k.relAllFrozen()
	r := classRow{
		oid: le.Uint32(d), name: nameAt(d[4:]), namespace: le.Uint32(d[68:]), node: le.Uint32(d[88:]), spc: le.Uint32(d[92:]), kind: d[115+shift],
		method: le.Uint32(d[84:]), partition: d[127+shift] != 0, rows: math.Float32frombits(le.Uint32(d[100:])),
	}
	maps := k.maps
	if r.spc == pg.GlobalTablespace {
		maps = k.shared
	}
	if r.node == 0 {
		r.node = maps[r.oid]
	}
	if r.spc == 0 {
		r.spc = k.db.Spc
	}
	return r
}

func oidAt(d []byte) pg.Oid { return binary.LittleEndian.Uint32(d) }

func nameAt(d []byte) string {
	n, _, _ := bytes.Cut(d[:64], []byte{0})
	return string(n)
}

// find returns the storage of a catalog that is not mapped.
func (k *catalog) find(rows []classRow, oid pg.Oid) (pg.RelFileLocator, error) {
	for _, r := range rows {
		if r.oid == oid && r.node != 0 {
			return pg.RelFileLocator{Spc: r.spc, DB: k.db.DB, Rel: r.node}, nil
		}
	}
	return pg.RelFileLocator{}, fmt.Errorf("pg_class of database %d has no row for catalog %d", k.db.DB, oid)
}

// schemas reads the names of pg_namespace.
func (k *catalog) schemas(ctx context.Context, rows []classRow) (map[pg.Oid]string, error) {
	loc, err := k.find(rows, oidPgNamespace)
	if err != nil {
		return nil, err
	}
	return k.schemasIn(ctx, loc)
}

func (k *catalog) schemasIn(ctx context.Context, loc pg.RelFileLocator) (map[pg.Oid]string, error) {
	names := map[pg.Oid]string{}
	return names, k.scan(ctx, loc, 68, func(t heapTuple) {
		if t.visible {
			names[oidAt(t.data)] = nameAt(t.data[4:])
		}
	})
}

// invalidate makes the patches that mark an index invalid and not ready, so that it is neither read nor written until REINDEX. All versions of its row
// are patched, since one that is not visible yet may become so by COMMIT PREPARED.
func (k *catalog) invalidate(ctx context.Context, rows []classRow, index pg.Oid) (pg.RelFork, []patch, error) {
	loc, err := k.find(rows, oidPgIndex)
	if err != nil {
		return pg.RelFork{}, nil, err
	}
	valid := 18
	if k.major < 15 {
		// Without indnullsnotdistinct.
		valid = 17
	}
	var patches []patch
	visible := false
	err = k.scan(ctx, loc, valid+5, func(t heapTuple) {
		if binary.LittleEndian.Uint32(t.data) == index {
			visible = visible || t.visible
			patches = append(patches, patch{block: t.block, offset: t.offset + valid}, patch{block: t.block, offset: t.offset + valid + 2})
		}
	})
	if err == nil && !visible {
		err = fmt.Errorf("pg_index of database %d has no row for index %d", k.db.DB, index)
	}
	return pg.RelFork{RelFileLocator: loc}, patches, err
}

// Bits of a heap tuple's t_infomask (htup_details.h).
const (
	heapHasNull       = 0x0001
	heapXmaxKeyShare  = 0x0010
	heapXmaxExclusive = 0x0040
	heapXmaxLockOnly  = 0x0080
	heapXminCommitted = 0x0100
	heapXminInvalid   = 0x0200
	heapXmaxCommitted = 0x0400
	heapXmaxInvalid   = 0x0800
	heapXmaxIsMulti   = 0x1000

	heapHeaderSize = 23
)

// scanBlocks are read by one call.
const scanBlocks = 64

// scan calls fn for every tuple of a heap that has at least least bytes of data, which those of its columns that are read take.
func (k *catalog) scan(ctx context.Context, loc pg.RelFileLocator, least int, fn func(heapTuple)) error {
	blocks, err := k.size(ctx, loc)
	if err != nil {
		return err
	}
	buf := make([]byte, min(blocks, scanBlocks)*pg.BlockSize)
	for first := pg.BlockNumber(0); first < blocks; first += scanBlocks {
		some := buf[:min(blocks-first, scanBlocks)*pg.BlockSize]
		if err := k.src.ReadBlocks(ctx, pg.RelFork{RelFileLocator: loc}, first, k.at, some); err != nil {
			return err
		}
		for i := 0; i < len(some); i += pg.BlockSize {
			if err := k.tuples(ctx, loc, first+pg.BlockNumber(i/pg.BlockSize), some[i:i+pg.BlockSize], least, fn); err != nil {
				return err
			}
		}
	}
	return nil
}

// tuples calls fn for every tuple of a page.
func (k *catalog) tuples(ctx context.Context, loc pg.RelFileLocator, block pg.BlockNumber, page pg.Page, least int, fn func(heapTuple)) error {
	if !page.Valid() {
		return fmt.Errorf("catalog %s block %d is damaged", loc, block)
	}
	for i := range page.ItemCount() {
		item := pg.OffsetNumber(i + 1)
		if page.Item(item).Flags() != pg.LPNormal {
			continue
		}
		t, err := k.tuple(ctx, page, item, least)
		if err != nil {
			return fmt.Errorf("catalog %s block %d item %d: %w", loc, block, item, err)
		}
		t.block = block
		fn(t)
	}
	return nil
}

// tuple reads one that a normal line pointer leads to.
func (k *catalog) tuple(ctx context.Context, page pg.Page, item pg.OffsetNumber, least int) (heapTuple, error) {
	id := page.Item(item)
	if id.Length() < heapHeaderSize || id.Offset()+id.Length() > pg.BlockSize {
		return heapTuple{}, errors.New("it is damaged")
	}
	d := page[id.Offset() : id.Offset()+id.Length()]
	hoff := int(d[22])
	if len(d) < hoff+least || hoff < heapHeaderSize {
		return heapTuple{}, fmt.Errorf("it is damaged: %d bytes", len(d))
	}
	le := binary.LittleEndian
	t := heapTuple{item: item, offset: id.Offset() + hoff, data: d[hoff:], xmin: le.Uint32(d), xmax: le.Uint32(d[4:]), infomask: le.Uint16(d[20:])}
	if t.infomask&heapHasNull != 0 {
		t.nulls = d[heapHeaderSize:hoff]
	}
	made, err := k.made(ctx, t)
	if err != nil || !made {
		return t, err
	}
	gone, err := k.gone(ctx, t)
	t.visible = !gone
	return t, err
}

// made and gone tell whether a session that starts when nothing else runs finds a tuple inserted, and deleted or replaced (HeapTupleSatisfiesMVCC).
func (k *catalog) made(ctx context.Context, t heapTuple) (bool, error) {
	switch t.infomask & (heapXminCommitted | heapXminInvalid) {
	case heapXminInvalid:
		return false, nil
	case 0:
		return k.committed(ctx, t.xmin)
	}
	return true, nil
}

func (k *catalog) gone(ctx context.Context, t heapTuple) (bool, error) {
	switch {
	case t.infomask&heapXmaxInvalid != 0, lockedOnly(t.infomask):
		return false, nil
	case t.infomask&heapXmaxIsMulti != 0:
		return false, fmt.Errorf("the row was changed while others locked it (multixact %d): whether it is there cannot be told", t.xmax)
	case t.infomask&heapXmaxCommitted != 0:
		return true, nil
	}
	return k.committed(ctx, t.xmax)
}

// lockedOnly tells that a tuple's xmax has locked it and not changed it (HEAP_XMAX_IS_LOCKED_ONLY).
func lockedOnly(infomask uint16) bool {
	return infomask&heapXmaxLockOnly != 0 || infomask&(heapXmaxIsMulti|heapXmaxExclusive|heapXmaxKeyShare) == heapXmaxExclusive
}

// Status of a transaction in pg_xact (clog.h).
const (
	xactRunning   = 0
	xactCommitted = 1
	xactAborted   = 2
)

// xactStatus is that of transaction number i in pages of pg_xact.
func xactStatus(pages []byte, i uint32) byte { return pages[i/4] >> (2 * (i % 4)) & 3 }

// committed asks pg_xact. A subtransaction that is only sub-committed has no committed parent (TransactionIdDidCommit), since commits are written
// to the whole tree at once.
func (k *catalog) committed(ctx context.Context, xid pg.TransactionID) (bool, error) {
	if xid < pg.FirstNormalXID {
		return xid != 0, nil
	}
	n := xid / pg.XactsPerPage
	page, ok := k.clog[n]
	if !ok {
		page = make(pg.Page, pg.BlockSize)
		key := pg.SLRUPage(pg.Xact, n)
		if err := k.src.ReadBlocks(ctx, key.RelFork, key.Block, k.at, page); err != nil {
			return false, err
		}
		k.clog[n] = page
	}
	return xactStatus(page, xid%pg.XactsPerPage) == xactCommitted, nil
}
