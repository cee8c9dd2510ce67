package overlay

import (
	"bytes"
	"maps"
	"slices"
	"testing"

	"everpage/cluster/mountmode"
	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

// lateKernel has the last version of a page, whose halves it writes back in any order. It may have dropped either from its cache.
type lateKernel struct {
	page     pg.Page
	isCached [2]bool
}

func (k *lateKernel) Peek(_ *File, dst []byte, offset int64) (bool, error) {
	copy(dst, k.page[offset:])
	return k.isCached[offset/halfPage], nil
}

// Eviction meets a page of a disposable overlay while a later version of it is on its way.
func TestEvictionBesideLateHalves(t *testing.T) {
	var evicted int64
	for round := range 200 {
		s := newCheckScene(t)
		for range round { // each scene has the same seed
			s.r.Uint64()
		}
		s.control.DataChecksumVersion = pg.ChecksumVersion
		s.checkpoint(checkedRedo)
		lower := int(s.local.Lower())
		scramble(s.r, s.local[lower:checkedTuple]) // as after a vacuum
		s.local.SetChecksum(0)
		kernel := &lateKernel{isCached: [2]bool{s.r.IntN(2) == 0, s.r.IntN(2) == 0}}
		s.dir.origin.Registration = &Registration{Stored: mountmode.Disposable.Stored()}
		s.dir.o.Cache = kernel
		s.writePage()
		_, held, err := s.dir.Lookup(checkedFile) // as by the kernel, while it has writes
		s.must(err)
		_, err = held.WriteAt(s.local, 0)
		s.must(err)
		if s.r.IntN(2) == 0 {
			held.BuffersFlushed()
		}

		later := pg.Page(bytes.Clone(s.local))
		upper := checkedTuple - 8*(1+s.r.IntN(900))
		if s.r.IntN(2) == 0 { // or else the new tuples equal what was there before
			scramble(s.r, later[upper:checkedTuple])
		}
		later.SetUpper(uint16(upper))
		later.SetLSN(checkedBase + 10)
		later.SetChecksum(0)
		kernel.page = later

		for _, event := range s.r.Perm(4) {
			if event >= 2 {
				freed, err := s.dir.Evict(t.Context(), Sizes{fileOf(20000): 1}, pg.BlockSize)
				s.must(err)
				evicted += freed
				continue
			}
			s.writeAt(checkedFile, later[event*halfPage:][:halfPage], int64(event*halfPage))
		}
		got := pg.Page(s.read(checkedFile))
		if !bytes.Equal(got[:lower], later[:lower]) || !bytes.Equal(got[upper:], later[upper:]) || got.StoredChecksum() != pg.Checksum(got, 0) {
			t.Fatalf("round %d: the page is not the one that the server has written", round)
		}
		if report := s.dir.Mismatch() + s.dir.Corruption(); report != "" {
			t.Fatalf("round %d: a mix of two versions was reported: %s", round, report)
		}
	}
	if evicted < 10*pg.BlockSize {
		t.Errorf("only %d pages were evicted", evicted/pg.BlockSize)
	}
}

// lateHalf is half of a page that the kernel has yet to write back.
type lateHalf struct {
	path   string
	offset int64
	data   []byte
}

// A disposable overlay changes no byte either, whenever the halves of its pages arrive, and also across a clean restart.
func TestDisposableOverlayBesideAModel(t *testing.T) {
	r := randtest.New(t)
	var freed int64
	for range 40 {
		m := newEvictingModel(t, r, false)
		m.origin.Registration = &Registration{Stored: mountmode.Disposable.Stored()}
		restart := func() {
			m.must(m.dir.Close())
			m.must(replaceFile(m.disk, stateFile, sealedState))
			m.open()
		}
		restart()
		var late []lateHalf
		for range 200 {
			switch r.IntN(12) {
			case 0, 1:
				freed += m.evict(1 + r.IntN(30))
			case 2:
				m.advance()
			case 3, 4:
				late = append(late, m.bufferPage()...)
			case 5, 6, 7, 8:
				late = m.writeBackHalf(late)
			case 9:
				m.pages.during = func() {
					m.pages.during = nil
					late = m.writeBackHalf(late)
				}
				freed += m.evict(30)
				m.pages.during = nil
			case 10:
				m.step()
			case 11:
				restart()
			}
			m.same()
		}
	}
	if freed < 1000*pg.BlockSize {
		t.Errorf("only %d pages were evicted", freed/pg.BlockSize)
	}
}

// bufferPage returns the halves of a page with a few changed bytes.
func (m *model) bufferPage() (halves []lateHalf) {
	paths := slices.Sorted(maps.Keys(m.names))
	p := paths[m.r.IntN(len(paths))]
	now := m.names[p].now
	if now == nil || len(now.data) < pg.BlockSize {
		return nil
	}
	start := m.r.IntN(len(now.data)/pg.BlockSize) * pg.BlockSize
	for offset := start; offset < start+pg.BlockSize; offset += halfPage {
		data := bytes.Clone(now.data[offset:][:halfPage])
		data[pg.PageHeaderSize+m.r.IntN(halfPage-pg.PageHeaderSize)]++
		halves = append(halves, lateHalf{p, int64(offset), data})
	}
	return halves
}

// writeBackHalf writes any one of some halves, unless its file has been removed or truncated, and returns the others.
func (m *model) writeBackHalf(late []lateHalf) []lateHalf {
	if len(late) == 0 {
		return nil
	}
	i := m.r.IntN(len(late))
	half := late[i]
	if now := m.names[half.path].now; now != nil && half.offset+halfPage <= int64(len(now.data)) {
		m.writeAt(half.path, half.data, half.offset)
		copy(now.data[half.offset:], half.data)
	}
	return slices.Delete(late, i, i+1)
}
