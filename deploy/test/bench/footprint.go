package main

import (
	"fmt"
	"path/filepath"
	"syscall"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/deploy/test/primarytest"
	"everpage/wal/disk"
)

// footprint has the peaks of what an agent of "everpage primary" uses, in MiB.
type footprint struct {
	disk   float64 // all files, and the cache
	wal    float64
	maps   float64 // page maps and differences
	memory float64 // of the mount
}

func (f footprint) max(g footprint) footprint {
	return footprint{max(f.disk, g.disk), max(f.wal, g.wal), max(f.maps, g.maps), max(f.memory, g.memory)}
}

// sample measures an agent, unless that is nil, and pauses.
func (f *footprint) sample(c *primarytest.Agent) {
	defer time.Sleep(500 * time.Millisecond)
	if c == nil {
		return
	}
	dir, err := filepath.EvalSymlinks(filepath.Join(c.Home(), "data"))
	if err != nil { // it is being replaced
		return
	}
	stored := clone.OverlayOf(dir)
	now := footprint{
		disk: float64(disk.Used(stored) >> 20),
		wal:  float64(disk.Used(filepath.Join(stored, "pg_wal")) >> 20),
		maps: float64(disk.Used(filepath.Join(stored, ".everpage", "pages")) >> 20),
	}
	for _, mount := range c.Processes(" mount ") {
		now.disk += float64(deletedBytes(mount) >> 20)
		kib, _ := procValue(fmt.Sprintf("/proc/%d/status", mount), "VmHWM:") // it may have ended
		now.memory = max(now.memory, kib/1024)
	}
	*f = f.max(now)
}

// deletedBytes returns the size of the deleted files that a process has open, such as the cache of a mount.
func deletedBytes(pid int) (bytes int64) {
	descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid)) // the pattern is valid
	for _, descriptor := range descriptors {
		var st syscall.Stat_t
		if syscall.Stat(descriptor, &st) == nil && st.Nlink == 0 {
			bytes += st.Blocks * 512
		}
	}
	return bytes
}
