package main

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

// defaultMemory is what the garbage collector aims to stay below.
const defaultMemory = 288 << 20

// limitMemory makes the garbage collector work harder near the limit. GOMEMLIMIT, where someone set it, stands.
func limitMemory(bytes int64) {
	if os.Getenv("GOMEMLIMIT") == "" && bytes > 0 {
		debug.SetMemoryLimit(bytes)
	}
}

// fromStoreMemory replaces defaultMemory for a process that is both a node and its client.
const fromStoreMemory = 576 << 20

// mountMemory replaces it for a mount. With the program's own pages, that stays within what "everpage primary" leaves to it.
const mountMemory = 184 << 20

// adaptMemoryLimit sets the limit to least or neededMemory, whichever is more, now and after each garbage collection.
func adaptMemoryLimit(least int64) {
	limitMemory(max(least, neededMemory()))
	garbage := new([64]byte) // too large to share an allocation with a live object
	runtime.AddCleanup(garbage, adaptMemoryLimit, least)
}

// neededMemory returns the limit below which the garbage collector would take much of the CPU time.
//
// The cost of a collection depends on the bytes that contain pointers. Caches and memtables have few, but the list of a
// large page store's tables has many. Room for garbage in proportion to them keeps the cost of an allocation constant.
func neededMemory() int64 {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/heap:bytes"}}
	metrics.Read(samples)
	live := int64(samples[0].Value.Uint64())
	scanned := int64(samples[1].Value.Uint64())
	return live + 2*scanned
}

const (
	startFor   = 2 * time.Second
	startSlack = 400 // percent
)

// startFast has the garbage collector do little until a command has begun: most are over before there is much, and it would take up to a third
// of all their work. GOGC, where someone set it, stands.
func startFast() {
	if os.Getenv("GOGC") != "" {
		return
	}
	usual := debug.SetGCPercent(startSlack)
	time.AfterFunc(startFor, func() { debug.SetGCPercent(usual) })
}
