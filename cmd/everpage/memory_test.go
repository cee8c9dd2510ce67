package main

import (
	"runtime"
	"testing"
)

// The limit grows with data that the garbage collector must scan, and not with caches.
func TestNeededMemory(t *testing.T) {
	const size = 128 << 20
	cache := make([]byte, size)
	runtime.GC()
	if got := neededMemory(); got > defaultMemory {
		t.Errorf("with a cache of %d bytes, the limit is %d", size, got)
	}
	runtime.KeepAlive(cache)

	pointers := make([]*byte, size/8)
	runtime.GC()
	if got := neededMemory(); got < 3*size {
		t.Errorf("with %d bytes of pointers, the limit is %d", size, got)
	}
	runtime.KeepAlive(pointers)
}
