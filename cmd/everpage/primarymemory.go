package main

import (
	"os"
	"path/filepath"
	"slices"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"github.com/prometheus/procfs"
)

// primaryMemory returns the memory of one database: its share of the machine's, or the limit of its control group if that is less.
func primaryMemory() int64 {
	machine, _ := memlimit.FromSystem() // Linux always knows it
	memory := machine / uint64(max(1, countPrimaries()))
	if limit, err := memlimit.FromCgroup(); err == nil {
		memory = min(memory, limit)
	}
	return int64(memory)
}

// countPrimaries counts the visible processes of "everpage primary". A spare may run a server at any time.
func countPrimaries() (count int) {
	processes, _ := procfs.AllProcs() // then none is visible
	for _, p := range processes {
		words, _ := p.CmdLine() // it may have exited
		if len(words) > 0 && filepath.Base(words[0]) == filepath.Base(os.Args[0]) && slices.Contains(words, "primary") {
			count++
		}
	}
	return count
}
