package redo

import (
	"bytes"

	"everpage/wal/heap"
	"everpage/wal/pg"
)

// Agreement is the result of ComparePages.
type Agreement uint8

// The results of ComparePages.
const (
	PagesDiffer             Agreement = iota // in something that WAL defines
	PagesDifferInVisibility                  // only in that redo's heap page is marked all-visible
	PagesUnknown                             // the access method is unknown, so nothing was compared
	PagesAgree                               // apart from the LSN, the checksum, hints and unused space
	PagesAgreeButSequence                    // also apart from a sequence's value, which is logged ahead
	PagesAgreeButCache                       // also apart from the cache in an SP-GiST metapage, which is not logged
)

// ComparePages compares redo's version of a table or index page with a server's, as far as WAL defines it. It modifies
// neither, and leaves their masked copies in s.
func ComparePages(key pg.PageKey, ours, theirs pg.Page, s *CheckScratch) Agreement {
	method := MethodOf(theirs)
	if method == MethodUnknown {
		return PagesUnknown
	}
	copy(s.Ours[:], ours)
	copy(s.Image[:], theirs)
	maskUnlogged(method, s.Ours[:], key)
	maskUnlogged(method, s.Image[:], key)
	equal := bytes.Equal(s.Ours[:], s.Image[:])
	switch {
	case !equal && method == MethodSPGist && key.Block == 0 && spgistCacheOnly(s.Ours[:], s.Image[:]):
		return PagesAgreeButCache
	case !equal:
		return PagesDiffer
	case method == MethodHeap && ours.Flags()&^theirs.Flags()&pg.PageAllVisible != 0:
		return PagesDifferInVisibility
	case method == MethodSequence:
		return PagesAgreeButSequence
	}
	return PagesAgree
}

// maskUnlogged is Mask, extended by what a server changes between records.
func maskUnlogged(method AccessMethod, p pg.Page, key pg.PageKey) {
	switch method {
	case MethodHeap:
		maskComboFlags(p)
	case MethodBtree:
		maskVacuumCounters(p)
	case MethodSequence:
		maskSequenceValue(p)
	}
	managerOf(methodRmgrs[method]).mask(p, key)
}

// maskComboFlags clears HEAP_COMBOCID, which heap_mask leaves in frozen tuples. Redo of a row lock clears the flag, but
// the primary does not.
func maskComboFlags(p pg.Page) {
	if !p.Valid() {
		return
	}
	for i := range p.ItemCount() {
		item := pg.OffsetNumber(i + 1)
		if p.Item(item).Flags() != pg.LPNormal {
			continue
		}
		if t, err := heap.TupleAt(p, item); err == nil {
			t.SetInfomask(t.Infomask() &^ heap.ComboCid)
		}
	}
}

// maskVacuumCounters clears btm_last_cleanup_num_delpages and the tuple count in a B-tree's metapage.
func maskVacuumCounters(p pg.Page) {
	const offset, length = pg.PageHeaderSize + 28, 16
	if o, err := btreeOpaqueOf(p); err == nil && o.flags()&btpMeta != 0 {
		clear(p[offset : offset+length])
	}
}

// maskSequenceValue clears the fields of a sequence's tuple, which are logged 32 values ahead.
func maskSequenceValue(p pg.Page) {
	const length = 17 // last_value, log_cnt, is_called
	t, err := heap.TupleAt(p, 1)
	if err != nil {
		return
	}
	if data, err := t.Data(); err == nil && len(data) >= length {
		clear(data[:length])
	}
}

// spgistCacheOnly reports whether two SP-GiST metapages differ only in the cache of last used pages.
func spgistCacheOnly(a, b pg.Page) bool {
	const magicEnd = pg.PageHeaderSize + 4
	lower := int(a.Lower())
	return lower >= magicEnd && bytes.Equal(a[:magicEnd], b[:magicEnd]) && bytes.Equal(a[lower:], b[lower:])
}
