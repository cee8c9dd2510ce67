package freespace

import (
	"bytes"
	"os"
	"reflect"
	"testing"
	"time"

	"everpage/wal/pg"
)

func TestForkLayout(t *testing.T) {
	// The numbers of pages follow from fsm_logical_to_physical.
	for blocks, pages := range map[int]int{1: 3, 4069: 3, 4070: 4, 4069*4069 + 1: 4073} {
		space := make([]byte, blocks)
		space[blocks-1] = 200
		fork := encodeFork(space)
		if len(fork) != pages*pg.BlockSize || fork[nodesAt] != 200 {
			t.Errorf("%d blocks: the map has %d bytes, and its root is %d", blocks, len(fork), fork[nodesAt])
		}
		if !bytes.Equal(decodeFork(fork), space) {
			t.Errorf("%d blocks: the map decodes differently", blocks)
		}
		if len(decodeFork(fork[:len(fork)-1])) > 0 {
			t.Errorf("%d blocks: a partial page was decoded", blocks)
		}
	}
}

func TestCache(t *testing.T) {
	cache := Cache(t.TempDir())
	saved := Maps{{Spc: 1663, DB: 5, Rel: 16384}: {0, 255}}
	want := func(key string, maps Maps) {
		t.Helper()
		if got, err := cache.Load(key); err != nil || !reflect.DeepEqual(got, maps) {
			t.Errorf("%s: got %v and error %v, want %v", key, got, err, maps)
		}
	}
	must(t, cache.Save("dev", saved))
	cache.Expire(time.Now())
	want("dev", saved)
	want("other", nil)
	must(t, os.Truncate(cache.path("dev"), 30))
	if _, err := cache.Load("dev"); err == nil {
		t.Error("a torn file was loaded")
	}
	cache.Expire(time.Now().Add(keepFor + time.Hour))
	want("dev", nil)
}
