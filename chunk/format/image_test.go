package format

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

// somePage has a hole or not, and content from very regular to random.
func somePage(rng *rand.Rand) pg.Page {
	page, run := make(pg.Page, pg.BlockSize), 1<<rng.IntN(10)
	for i := 1; i < len(page); i++ {
		if page[i] = page[i-1]; rng.IntN(run) == 0 {
			page[i] = byte(rng.Uint32())
		}
	}
	lower := pg.PageHeaderSize + rng.IntN(400)
	upper := lower + rng.IntN(pg.BlockSize-lower+1)
	page.SetLower(uint16(lower))
	page.SetUpper(uint16(upper))
	if rng.IntN(2) == 0 {
		clear(page[lower:upper])
	}
	return page
}

// An image gives its page back and touches nothing beside it. A compressed one that was damaged gives an error, or the same page.
func TestImages(t *testing.T) {
	rng := rand.New(rand.NewPCG(randtest.Seed(t), 1))
	const pages = 1000
	compressed := 0
	for range pages {
		page := somePage(rng)
		plain, short := AppendImage([]byte{7}, page, false)[1:], AppendImage([]byte{7}, page, true)[1:]
		got := bytes.Repeat([]byte{0xAA}, pg.BlockSize+1)
		for _, image := range [][]byte{short, plain} {
			if err := GetImage(got[:pg.BlockSize], image); err != nil || !bytes.Equal(got[:pg.BlockSize], page) || len(image) > len(plain) {
				t.Fatalf("an image of %d bytes gives another page, or is longer than %d: %v", len(image), len(plain), err)
			}
		}
		if len(short) == len(plain) {
			continue
		}
		compressed++
		short[rng.IntN(len(short))] ^= 1 << rng.IntN(8)
		for _, image := range [][]byte{short, short[:rng.IntN(len(short))]} {
			if err := GetImage(got[:pg.BlockSize], image); err == nil && !bytes.Equal(got[:pg.BlockSize], page) || got[pg.BlockSize] != 0xAA {
				t.Fatal("a damaged image gives a wrong page, or writes beyond it")
			}
		}
	}
	if compressed == 0 || compressed == pages {
		t.Errorf("%d of %d pages were compressed: one form was not tried", compressed, pages)
	}
}
