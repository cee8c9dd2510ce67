package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/KimMachineGun/automemlimit/memlimit"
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
	files, _ := filepath.Glob("/proc/[0-9]*/cmdline") // the pattern is valid
	for _, file := range files {
		line, _ := os.ReadFile(file) // it may have exited
		words := strings.Split(string(line), "\x00")
		if filepath.Base(words[0]) == filepath.Base(os.Args[0]) && slices.Contains(words, "primary") {
			count++
		}
	}
	return count
}
