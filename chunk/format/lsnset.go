package format

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"

	"everpage/wal/pg"
)

// After compaction a block holds the whole history of a few pages, so its LSN interval includes nearly every range of
// WAL. Each data block, index block and table therefore also records the set of LSNs of its page versions, rounded
// outward until it is small. Pebble ignores a filter for a table that lacks its property, and a property that no filter
// names, so tables with and without it can be mixed.
//
// The encoding is one byte, the base-2 logarithm of the unit in bytes of WAL, and then for each span of units a uvarint:
// twice the distance from the previous span's end, plus one if a second uvarint follows with the length minus one. Name
// and encoding are part of the store's format.
const lsnSetProperty = "everpage.lsnset"

const (
	finestUnit = 20 // 1 MiB

	// An index entry is read for every page read, so it must stay small. The other sets are rare.
	dataBlockSetBytes = 64
	upperSetBytes     = 256

	maxSpans = 512 // bounds a set while it is collected
)

// PairBounds returns bounds for the LSNs in a pair, from its key alone. They are exact for a single version.
func PairBounds(key []byte, newest pg.LSN) (lo, hi pg.LSN) {
	if len(key) == KeyLen {
		return newest, newest
	}
	return newest &^ (PackBucket - 1), newest
}

// span is an inclusive range of units.
type span struct{ lo, hi uint64 }

// lsnSet is a superset of some LSNs. Its spans are sorted, and neither overlap nor touch.
type lsnSet struct {
	coarser uint8 // how often the unit has been doubled
	spans   []span
}

func (s *lsnSet) shift() uint8 { return finestUnit + s.coarser }

func (s *lsnSet) reset() { s.coarser, s.spans = 0, s.spans[:0] }

// add includes the LSNs from lo to hi.
func (s *lsnSet) add(lo, hi uint64) {
	lo, hi = lo>>s.shift(), hi>>s.shift()
	first := 0 // the first span that touches lo or lies beyond it
	for end := len(s.spans); first < end; {
		if mid := (first + end) / 2; s.spans[mid].hi+1 < lo {
			first = mid + 1
		} else {
			end = mid
		}
	}
	end := first
	for ; end < len(s.spans) && s.spans[end].lo <= hi+1; end++ {
		lo, hi = min(lo, s.spans[end].lo), max(hi, s.spans[end].hi)
	}
	if end == first+1 {
		s.spans[first] = span{lo, hi}
		return
	}
	s.spans = slices.Replace(s.spans, first, end, span{lo, hi})
	for len(s.spans) > maxSpans {
		s.coarsen()
	}
}

func (s *lsnSet) addSet(other *lsnSet) {
	for _, x := range other.spans {
		s.add(x.lo<<other.shift(), (x.hi+1)<<other.shift()-1)
	}
}

// coarsen doubles the unit.
func (s *lsnSet) coarsen() {
	s.coarser++
	merged := s.spans[:0]
	for _, x := range s.spans {
		if n := len(merged); n > 0 && merged[n-1].hi+1 >= x.lo/2 {
			merged[n-1].hi = x.hi / 2
		} else {
			merged = append(merged, span{x.lo / 2, x.hi / 2})
		}
	}
	s.spans = merged
}

// encode appends at most limit bytes to buf, and coarsens the set as far as that takes.
func (s *lsnSet) encode(buf []byte, limit int) []byte {
	for start := len(buf); ; s.coarsen() {
		if len(s.spans) >= limit {
			continue
		}
		buf = append(buf[:start], s.shift())
		end := uint64(0)
		for _, x := range s.spans {
			if x.lo == x.hi {
				buf = binary.AppendUvarint(buf, (x.lo-end)*2)
			} else {
				buf = binary.AppendUvarint(binary.AppendUvarint(buf, (x.lo-end)*2+1), x.hi-x.lo)
			}
			end = x.hi
		}
		if len(buf)-start <= limit {
			return buf
		}
	}
}

// lsnSetCollector implements pebble.BlockPropertyCollector.
type lsnSetCollector struct{ block, index, table lsnSet }

// NewLSNSetCollector collects the property that ChangedIn filters by.
func NewLSNSetCollector() pebble.BlockPropertyCollector { return &lsnSetCollector{} }

func (*lsnSetCollector) Name() string                    { return lsnSetProperty }
func (*lsnSetCollector) AddRangeKeys(sstable.Span) error { return nil }
func (*lsnSetCollector) SupportsSuffixReplacement() bool { return false }

func (*lsnSetCollector) AddCollectedWithSuffixReplacement(_, _, _ []byte) error {
	return errors.ErrUnsupported
}

func (c *lsnSetCollector) AddPointKey(key sstable.InternalKey, _ []byte) error {
	switch k := key.UserKey; {
	case len(k) != KeyLen && len(k) != packKeyLen:
		c.block.add(0, ^uint64(0))
	case k[0] == ClassPage:
		lo, hi := PairBounds(k, pg.LSN(^binary.BigEndian.Uint64(k[PrefixLen:])))
		c.block.add(uint64(lo), uint64(hi))
	}
	return nil
}

func (c *lsnSetCollector) FinishDataBlock(buf []byte) ([]byte, error) {
	buf = c.block.encode(buf, dataBlockSetBytes)
	c.table.addSet(&c.block)
	return buf, nil
}

func (c *lsnSetCollector) AddPrevDataBlockToIndexBlock() {
	c.index.addSet(&c.block)
	c.block.reset()
}

func (c *lsnSetCollector) FinishIndexBlock(buf []byte) ([]byte, error) {
	defer c.index.reset()
	return c.index.encode(buf, upperSetBytes), nil
}

func (c *lsnSetCollector) FinishTable(buf []byte) ([]byte, error) {
	return c.table.encode(buf, upperSetBytes), nil
}

// lsnSetFilter implements pebble.BlockPropertyFilter for an inclusive range of LSNs.
type lsnSetFilter struct{ lo, hi uint64 }

func (lsnSetFilter) Name() string { return lsnSetProperty }

func (lsnSetFilter) SyntheticSuffixIntersects(_, _ []byte) (bool, error) { return true, nil }

func (f lsnSetFilter) Intersects(prop []byte) (bool, error) {
	if len(prop) == 0 {
		return true, nil
	}
	lo, hi, end := f.lo>>prop[0], f.hi>>prop[0], uint64(0)
	for prop = prop[1:]; len(prop) > 0; {
		gap, n := binary.Uvarint(prop)
		if n <= 0 {
			return false, ErrShape
		}
		prop = prop[n:]
		if end += gap / 2; end > hi {
			break
		}
		if gap%2 == 1 {
			length, n := binary.Uvarint(prop)
			if n <= 0 {
				return false, ErrShape
			}
			prop, end = prop[n:], end+length
		}
		if end >= lo {
			return true, nil
		}
	}
	return false, nil
}

// ChangedIn returns filters that may skip blocks and tables without a page version in (after, at].
func ChangedIn(after, at pg.LSN) []pebble.BlockPropertyFilter {
	return append(make([]pebble.BlockPropertyFilter, 0, 3), // Pebble appends one of its own
		// The interval is of each pair's newest version, which may be anywhere in the same bucket.
		sstable.NewBlockIntervalFilter(lsnProperty, uint64(after)+1, uint64(BucketEnd(at))+1, nil),
		lsnSetFilter{uint64(after) + 1, uint64(at)})
}

// HasVersionIn reports whether a pair holds a version in (after, at]. It calls value only if the key does not tell.
func HasVersionIn(key []byte, newest, after, at pg.LSN, value func() ([]byte, error)) (bool, error) {
	if lo, hi := PairBounds(key, newest); hi <= at || lo > at {
		return hi > after && hi <= at, nil
	}
	v, err := value()
	if err != nil {
		return false, err
	}
	pack, err := OpenPair(key, newest, v)
	if err != nil {
		return false, err
	}
	i := pack.Seek(at)
	return i < pack.N && pack.LSN(i) > after, nil
}
