package overlay

import (
	"bytes"
	"testing"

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

func (*lateKernel) DropsEarly() bool { return true }

// Eviction meets a page of a disposable overlay while a later version of it is on its way.
func TestEvictionBesideLateHalves(t *testing.T) {
	var evicted int64
	for round := range 200 {
		s := newCheckScene(t)
		for range round { // each scene has the same seed
			s.r.Uint64()
		}
		scramble := func(b []byte) {
			for i := range b {
				b[i] = byte(s.r.Uint32())
			}
		}
		s.control.DataChecksumVersion = pg.ChecksumVersion
		s.checkpoint(checkedRedo)
		lower := int(s.local.Lower())
		scramble(s.local[lower:checkedTuple]) // as after a vacuum
		s.local.SetChecksum(0)
		s.writePage()

		later := pg.Page(bytes.Clone(s.local))
		upper := checkedTuple - 8*(1+s.r.IntN(900))
		scramble(later[upper:checkedTuple])
		later.SetUpper(uint16(upper))
		later.SetLSN(checkedBase + 10)
		later.SetChecksum(0)
		s.dir.origin.Registration = &Registration{Disposable: true}
		s.dir.o.Cache = &lateKernel{page: later, isCached: [2]bool{s.r.IntN(2) == 0, s.r.IntN(2) == 0}}

		for _, event := range s.r.Perm(4) {
			if event >= 2 {
				freed, err := s.dir.Evict(t.Context(), Sizes{fileOf(20000): 1}, pg.BlockSize)
				s.must(err)
				evicted += freed
				continue
			}
			s.with(checkedFile, func(f *File) {
				_, err := f.WriteAt(later[event*halfPage:][:halfPage], int64(event*halfPage))
				s.must(err)
			})
		}
		got := make(pg.Page, pg.BlockSize)
		s.with(checkedFile, func(f *File) {
			_, err := f.ReadAt(got, 0)
			s.must(err)
		})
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
