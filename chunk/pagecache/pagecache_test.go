package pagecache

import (
	"bytes"
	"testing"

	"everpage/wal/pg"
)

func key(block pg.BlockNumber) pg.PageKey { return pg.PageKey{Block: block} }

func page(fill byte) pg.Page { return bytes.Repeat([]byte{fill}, pg.BlockSize) }

// oneSet is a cache in which all keys collide.
func oneSet() *Cache { return New(ways * pg.BlockSize) }

func TestOnlyTheRightVersionIsReturned(t *testing.T) {
	c, dst := oneSet(), page(0)
	c.Keep(1, key(5), 100, 150, false, page(1))
	c.Keep(1, key(5), 100, 200, false, page(1)) // extends the range
	c.Keep(1, key(5), 100, 120, false, page(1)) // does not shrink it
	otherFork := key(5)
	otherFork.Fork = pg.VMFork
	for _, x := range []struct {
		branch uint64
		key    pg.PageKey
		at     pg.LSN
		hit    bool
	}{
		{1, key(5), 100, true}, {1, key(5), 200, true}, {1, key(5), 99, false}, {1, key(5), 201, false},
		{2, key(5), 100, false}, {1, key(5 + 1<<16), 100, false}, {1, otherFork, 100, false}, {0, key(0), 0, false},
	} {
		clear(dst)
		if hit, _ := c.At(x.branch, x.key, x.at, dst); hit != x.hit || hit && !bytes.Equal(dst, page(1)) {
			t.Errorf("%+v: hit is %t, and the page begins with %d", x, hit, dst[0])
		}
	}
	if !c.Get(1, key(5), 100, dst) || c.Get(1, key(5), 150, dst) {
		t.Error("Get must find the version by its own LSN only")
	}
}

func TestChecksumBelongsToOneVersion(t *testing.T) {
	c, dst, second := oneSet(), page(0), page(2)
	c.Put(1, key(5), 100, page(1))
	c.Sum(1, key(5), 100, 0xABCD)
	if _, summed := c.At(1, key(5), 100, dst); !summed || dst.StoredChecksum() != 0xABCD {
		t.Errorf("checksum %#x, summed: %t", dst.StoredChecksum(), summed)
	}
	c.Put(1, key(5), 200, second)
	c.Sum(1, key(5), 100, 0xABCD) // from a slow reader of the first version
	clear(second)                 // the cache has its own copy
	if hit, summed := c.At(1, key(5), 200, dst); !hit || summed || !bytes.Equal(dst, page(2)) {
		t.Errorf("the second version: hit %t, summed %t, begins with %d", hit, summed, dst[0])
	}
}

func TestOneReadOfThePastKeepsTheNewerVersion(t *testing.T) {
	c := oneSet()
	c.Put(1, key(5), 200, page(2))
	for _, want := range []pg.LSN{200, 100} {
		if c.Put(1, key(5), 100, page(1)); c.Newest(1, key(5)) != want {
			t.Errorf("the cached version is %s, want %s", c.Newest(1, key(5)), want)
		}
	}
}

func TestScanDoesNotEvictAPageInUse(t *testing.T) {
	c, dst := oneSet(), page(0)
	c.Put(1, key(0), 100, page(0))
	const blocks = 8 * ways
	for block := pg.BlockNumber(1); block < blocks; block++ {
		c.Keep(1, key(block), 100, 100, false, page(byte(block)))
		if !c.Get(1, key(0), 100, dst) {
			t.Fatalf("block %d evicted the page in use", block)
		}
	}
	cached := 0
	for block := range pg.BlockNumber(blocks) {
		if c.Get(1, key(block), 100, dst) {
			if cached++; !bytes.Equal(dst, page(byte(block))) {
				t.Errorf("block %d has the content of block %d", block, dst[0])
			}
		}
	}
	if cached != ways {
		t.Errorf("%d pages are cached, want %d", cached, ways)
	}
}

func TestDisabledCacheKeepsNothing(t *testing.T) {
	c := New(-1)
	if c.Put(1, key(5), 100, page(1)); c.Get(1, key(5), 100, page(0)) {
		t.Error("the page was cached")
	}
}
