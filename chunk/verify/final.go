package verify

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"

	"everpage/chunk"
	"everpage/chunk/offline"
	"everpage/redo"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// Pages is the state at one LSN that Final compares with a data directory. It may be a local store or a remote node.
type Pages interface {
	// Control returns pg_control as a restore would write it.
	Control(ctx context.Context) (pg.ControlFile, error)
	// Size returns the number of blocks of a fork, and whether it exists.
	Size(ctx context.Context, fork pg.RelFork) (blocks uint32, exists bool, err error)
	// Page reads a relation or SLRU page. It returns a *chunk.DamagedError for a damaged page.
	Page(ctx context.Context, key pg.PageKey, dst pg.Page) error
	// Relations calls fn for every fork of every relation, until fn fails.
	Relations(ctx context.Context, fn func(fork pg.RelFork, blocks uint32) error) error
	// SLRUSegments returns the number of pages in each segment of an SLRU.
	SLRUSegments(ctx context.Context, slru pg.SLRU) (map[uint32]uint32, error)
	// Objects calls fn for every metadata object of a kind, until fn fails. fn must not keep value.
	Objects(ctx context.Context, kind redo.MetaKind, fn func(id [2]uint32, value []byte) error) error
	// Lost reports whether a database copy explains the missing visibility map bits.
	Lost(ctx context.Context, key pg.PageKey, missing []redo.VMBits) (bool, error)
	// Leftover reports whether the file is orphaned: no relation in the catalogs uses it.
	Leftover(ctx context.Context, file pg.RelFileLocator) (bool, error)
}

// Final compares pages with a data directory that was shut down cleanly at the given LSN. Mismatches are listed in the
// report and are not errors. After an error, the report has the results so far.
func Final(ctx context.Context, dir string, at pg.LSN, pages Pages) (*Report, error) {
	report := &Report{Types: map[string]*TypeReport{}, End: at}
	f := &final{ctx: ctx, dir: dir, at: at, pages: pages, report: report}
	return report, f.compare()
}

// final is the state of one comparison. "Ours" refers to Pages, and "theirs" to the directory.
type final struct {
	ctx    context.Context
	dir    string
	at     pg.LSN
	pages  Pages
	report *Report

	rep      *FinalReport
	control  pg.ControlFile // the directory's
	ourCtl   pg.ControlFile
	theirs   map[pg.RelFork]uint32 // blocks of each fork, as far as files were seen
	unlogged map[pg.RelFileLocator]bool
	slrus    map[slruSegment]bool
	sizes    map[pg.SLRU]map[uint32]uint32
	objects  map[objectKey]bool
	values   map[objectKey][]byte // ours
	ours     [pg.BlockSize]byte
	buf      []byte
	scratch  redo.CheckScratch
}

type slruSegment struct {
	slru    pg.SLRU
	segment uint32
}

type objectKey struct {
	kind redo.MetaKind
	id   [2]uint32
}

// Tolerated differences, in state that WAL does not define.
const (
	tolLSN       = "page LSN, checksum and hint bits only"
	tolZero      = "a new page on one side"
	tolVMEmpty   = "empty visibility map page on one side"
	tolVMMissing = "visibility bits lost by CREATE DATABASE"
	tolSequence  = "sequence values logged ahead"
	tolSPGist    = "SP-GiST metapage cache"
	tolBloomInit = "bloom metapage of an unlogged table, which 16 and later do not log"
	tolBeyond    = "SLRU bytes beyond the next id"
	tolObsolete  = "obsolete SLRU segment that the primary has yet to delete"
	tolMoved     = "tablespace in another place, as in a copied directory"
	tolLeftover  = "files of a transaction that a crash ended before its WAL was written"
	tolUnwritten = "pages of a transaction that a crash ended before its WAL was written"
	tolOrigin    = "replication origin that nothing was replayed from"
)

func (f *final) compare() error {
	f.rep = &FinalReport{Tolerated: map[string]uint64{}}
	f.report.Final = f.rep
	f.theirs, f.slrus, f.objects = map[pg.RelFork]uint32{}, map[slruSegment]bool{}, map[objectKey]bool{}
	f.unlogged, f.buf = map[pg.RelFileLocator]bool{}, make([]byte, pg.BlockSize)
	var err error
	if f.control, err = offline.ReadControl(f.dir); err != nil {
		return fmt.Errorf("final: %w", err)
	}
	if f.ourCtl, err = f.pages.Control(f.ctx); err != nil {
		return err
	}
	if f.control.SystemID != f.ourCtl.SystemID {
		return fmt.Errorf("final %s has system identifier %d, but the base has %d", f.dir, f.control.SystemID, f.ourCtl.SystemID)
	}
	if f.control.State != pg.DBShutdowned {
		return fmt.Errorf("final %s was not shut down cleanly", f.dir)
	}
	if err := f.load(); err != nil {
		return err
	}
	if err := f.controlState(); err != nil {
		return err
	}
	info, err := stream.Directory(f.ctx, f.dir, f.file)
	if err != nil {
		return err
	}
	f.tablespaces(info.Tablespaces)
	return f.onlyOurs()
}

// load reads our SLRU sizes and metadata objects.
func (f *final) load() error {
	f.sizes, f.values = map[pg.SLRU]map[uint32]uint32{}, map[objectKey][]byte{}
	for _, slru := range pg.SLRUs() {
		segments, err := f.pages.SLRUSegments(f.ctx, slru)
		if err != nil {
			return err
		}
		f.sizes[slru] = segments
	}
	for _, kind := range []redo.MetaKind{redo.MetaRelMap, redo.MetaTwoPhase, redo.MetaDatabase, redo.MetaTablespace, redo.MetaOrigin} {
		if err := f.pages.Objects(f.ctx, kind, func(id [2]uint32, value []byte) error {
			f.values[objectKey{kind, id}] = bytes.Clone(value)
			return nil
		}); err != nil {
			return err
		}
	}
	return nil
}

func (f *final) differs(what, text string) {
	f.report.mismatch(Mismatch{LSN: f.at, Record: "final", Page: what, Text: text})
}

func (f *final) file(b stream.BackupFile) error {
	kind, err := pg.Classify(b.Name)
	if err != nil {
		return err
	}
	switch kind.Kind {
	case pg.FileRelation:
		err = f.relation(b, kind)
	case pg.FileSLRU:
		err = f.slru(b, kind)
	case pg.FileRelMap:
		err = f.object(b, redo.MetaRelMap, [2]uint32{kind.Spc, kind.DB})
	case pg.FileTwoPhase:
		err = f.object(b, redo.MetaTwoPhase, [2]uint32{kind.XID.XID()})
	case pg.FileOrigins:
		err = f.origins(b)
	case pg.FileVersion:
		if kind.DB != 0 {
			err = f.object(b, redo.MetaDatabase, [2]uint32{kind.Spc, kind.DB})
		}
	}
	if err != nil {
		return fmt.Errorf("final: %s: %w", b.Name, err)
	}
	return f.ctx.Err()
}

// relation compares one segment file of a fork, block by block.
func (f *final) relation(b stream.BackupFile, kind pg.File) error {
	first := kind.Segment * pg.SegmentBlocks
	blocks := uint32(b.Size / pg.BlockSize)
	f.theirs[kind.Rel] = max(f.theirs[kind.Rel], first+blocks)
	if kind.Rel.Fork == pg.InitFork {
		f.unlogged[kind.Rel.RelFileLocator] = true
	}
	if kind.Rel.Fork == pg.FSMFork {
		return nil // free space maps are not logged
	}
	size, exists, err := f.pages.Size(f.ctx, kind.Rel)
	if err != nil {
		return err
	}
	if !exists {
		return f.unknownRelation(b, kind, blocks)
	}
	for i := range blocks {
		if _, err := io.ReadFull(b.Reader, f.buf); err != nil {
			return err
		}
		if err := f.block(pg.PageKey{RelFork: kind.Rel, Block: first + i}, size, f.buf); err != nil {
			return err
		}
	}
	return nil
}

// unknownRelation checks a fork that only the primary has. That is a mismatch unless it is empty or was orphaned by a
// crash. PostgreSQL writes the first pages of an index without waiting for their WAL (smgr_bulk_finish; _bt_blwritepage
// before 17).
func (f *final) unknownRelation(b stream.BackupFile, kind pg.File, blocks uint32) error {
	for range blocks {
		if _, err := io.ReadFull(b.Reader, f.buf); err != nil {
			return err
		}
		page := pg.Page(f.buf)
		switch {
		case page.IsZero():
			f.rep.Tolerated[tolZero]++
		case kind.Rel.Fork == pg.VMFork && emptyMap(page):
			f.rep.Tolerated[tolVMEmpty]++
		default:
			leftover, err := f.pages.Leftover(f.ctx, kind.Rel.RelFileLocator)
			if leftover {
				f.rep.Tolerated[tolLeftover]++
			} else if err == nil {
				f.differs(kind.Rel.String(), fmt.Sprintf("only the primary has it, with %d blocks", blocks))
			}
			return err
		}
	}
	return nil
}

func emptyMap(p pg.Page) bool { return pg.Page(p[pg.PageHeaderSize:]).IsZero() }

// block compares one page.
func (f *final) block(key pg.PageKey, size uint32, theirs pg.Page) error {
	f.rep.Pages++
	ours := pg.Page(f.ours[:])
	if key.Block >= size {
		clear(ours)
	} else if err := f.pages.Page(f.ctx, key, ours); err != nil {
		if _, ok := errors.AsType[*chunk.DamagedError](err); ok {
			f.report.Damaged++
			return nil
		}
		f.differs(key.String(), err.Error())
		return nil
	}
	if key.Fork == pg.VMFork {
		return f.visibilityMap(key, ours, theirs)
	}
	switch {
	case bytes.Equal(ours, theirs):
		f.rep.Identical++
		return nil
	case theirs.IsZero() && key.Block >= size, ours.IsZero() && theirs.IsNew():
		f.rep.Tolerated[tolZero]++
		return nil
	case f.control.Major >= 16 && key.Block >= size && unloggedBloom(key, theirs):
		f.rep.Tolerated[tolBloomInit]++
		return nil
	case ours.IsZero():
		// As in unknownRelation, but the crash came after the file's creation was flushed to WAL.
		leftover, err := f.pages.Leftover(f.ctx, key.RelFileLocator)
		if err != nil {
			return err
		}
		if leftover {
			f.rep.Tolerated[tolUnwritten]++
			return nil
		}
	}
	f.contents(key, ours, theirs)
	return nil
}

// contents compares two versions of a page as far as WAL defines them.
func (f *final) contents(key pg.PageKey, ours, theirs pg.Page) {
	switch redo.ComparePages(key, ours, theirs, &f.scratch) {
	case redo.PagesAgree:
		f.rep.Tolerated[tolLSN]++
	case redo.PagesAgreeButSequence:
		f.rep.Tolerated[tolSequence]++
	case redo.PagesAgreeButCache:
		f.rep.Tolerated[tolSPGist]++
	case redo.PagesUnknown:
		f.differs(key.String(), fmt.Sprintf("unknown page type (special space at %d)", theirs.Special()))
	case redo.PagesDifferInVisibility:
		f.differs(key.String(), "the page is marked all-visible in Everpage, but not on the primary")
	case redo.PagesDiffer:
		maskedOurs, maskedTheirs := f.scratch.Ours[:], f.scratch.Image[:]
		at := firstDiff(maskedOurs, maskedTheirs)
		f.report.mismatch(Mismatch{
			LSN: f.at, Record: "final", Page: key.String(), Offset: at,
			Ours: firstBytes(maskedOurs, at), Theirs: firstBytes(maskedTheirs, at),
			Text: fmt.Sprintf("%s page with LSN %s", redo.MethodOf(theirs), theirs.LSN()),
		})
	}
}

func firstDiff(a, b []byte) int {
	for i := range a {
		if a[i] != b[i] {
			return i
		}
	}
	return -1
}

// visibilityMap compares the bits of a visibility map page, ignoring its header.
func (f *final) visibilityMap(key pg.PageKey, ours, theirs pg.Page) error {
	at := firstDiff(ours[pg.PageHeaderSize:], theirs[pg.PageHeaderSize:])
	if at < 0 {
		f.rep.Identical++
		return nil
	}
	at += pg.PageHeaderSize
	bits := redo.CompareVM(key.Block, ours, theirs, &f.scratch)
	m := Mismatch{LSN: f.at, Record: "final", Page: key.String(), Offset: at, Ours: firstBytes(ours, at), Theirs: firstBytes(theirs, at)}
	if len(bits.Extra) > 0 {
		m.Text = fmt.Sprintf("heap block %d has visibility bits that the primary does not have", bits.Extra[0].Heap)
		f.report.mismatch(m)
		return nil
	}
	ok, err := f.pages.Lost(f.ctx, key, bits.Missing)
	if err != nil {
		return err
	}
	if !ok {
		m.Text = fmt.Sprintf("heap block %d has visibility bits only on the primary, and no database copy record explains them", bits.Missing[0].Heap)
		f.report.mismatch(m)
		return nil
	}
	f.rep.Tolerated[tolVMMissing]++
	return nil
}

// onlyOurs reports the blocks, segments and objects that the primary lacks.
func (f *final) onlyOurs() error {
	err := f.pages.Relations(f.ctx, func(fork pg.RelFork, blocks uint32) error {
		theirs, ok := f.theirs[fork]
		if fork.Fork == pg.FSMFork || f.unlogged[fork.RelFileLocator] && fork.Fork != pg.InitFork {
			return nil
		}
		if !ok && blocks > 0 || blocks > theirs {
			return f.surplus(fork, theirs, blocks)
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, slru := range pg.SLRUs() {
		for segment := range f.sizes[slru] {
			if !f.slrus[slruSegment{slru, segment}] {
				f.differs(f.control.Major.SLRUPath(slru, segment), "the primary does not have this segment")
			}
		}
	}
	for key := range f.values {
		if !f.objects[key] {
			f.differs(objectName(key.kind, key.id), "the primary does not have it")
		}
	}
	return nil
}

// surplus checks that the blocks beyond the primary's fork are zero, or empty visibility map pages.
func (f *final) surplus(fork pg.RelFork, theirs, ours uint32) error {
	page := pg.Page(f.ours[:])
	for b := theirs; b < ours; b++ {
		key := pg.PageKey{RelFork: fork, Block: b}
		if err := f.pages.Page(f.ctx, key, page); err != nil {
			if _, ok := errors.AsType[*chunk.DamagedError](err); ok {
				f.report.Damaged++
				continue
			}
			return err
		}
		switch {
		case page.IsZero():
			f.rep.Tolerated[tolZero]++
		case fork.Fork == pg.VMFork && emptyMap(page):
			f.rep.Tolerated[tolVMEmpty]++
		default:
			f.differs(key.String(), fmt.Sprintf("only Everpage has it: the primary's fork has %d blocks", theirs))
			return nil
		}
	}
	return nil
}
