package main

import (
	"os"
	"runtime"
)

// This file chooses how many threads of a node may run Go code at once (GOMAXPROCS).
//
// While all of them are busy, Go polls the network only every 10 ms, and a request then queues behind goroutines that
// run for 10 ms each. With a spare thread it is the kernel that shares the cores, and it soon runs one that has slept.

const (
	// spareThreads makes room for the duties that compute for long beside the page store's own: decoding WAL, archiving,
	// exporting and collecting garbage.
	spareThreads = 4
	// manyCores is the number of cores that background work no longer fills.
	manyCores = 16
)

// addSpareThreads lets page reads run while background work occupies all cores. GOMAXPROCS, where someone set it, stands.
// So does a container's CPU limit: more threads would use it up early, and then the kernel would stop them all.
func addSpareThreads() {
	cores := runtime.NumCPU()
	limited := runtime.GOMAXPROCS(0) < cores
	if os.Getenv("GOMAXPROCS") == "" && !limited && cores < manyCores {
		runtime.GOMAXPROCS(cores + spareThreads)
	}
}
