package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"

	"everpage/wal/process"
)

// memoryCap is the directory of a control group, which limits the memory of its processes including their page cache.
type memoryCap string

var ownMemoryGroup = regexp.MustCompile(`(?m)^\d+:memory:(.*)$`)

func newMemoryCap(bytes int64) (memoryCap, error) {
	groups, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return "", err
	}
	parent, limit := "/sys/fs/cgroup", "memory.max"
	if own := ownMemoryGroup.FindSubmatch(groups); own != nil { // version 1
		parent, limit = filepath.Join(parent, "memory", string(own[1])), "memory.limit_in_bytes"
	}
	dir, err := os.MkdirTemp(parent, "everpage-bench-")
	if err != nil {
		return "", fmt.Errorf("could not limit the memory: %w", err)
	}
	if err := os.WriteFile(filepath.Join(dir, limit), strconv.AppendInt(nil, bytes, 10), 0); err != nil {
		return "", errors.Join(err, os.Remove(dir))
	}
	return memoryCap(dir), nil
}

// add moves a process and its children into the group. Memory that they have already touched is not counted.
func (c memoryCap) add(pid int) error {
	for _, p := range append([]int{pid}, process.Descendants(pid)...) {
		err := os.WriteFile(filepath.Join(string(c), "cgroup.procs"), []byte(strconv.Itoa(p)), 0)
		if err != nil && (p == pid || !ended(err)) {
			return err
		}
	}
	return nil
}

// enter returns a wrapper that runs a command in the group.
func (c memoryCap) enter() []string {
	return []string{"sh", "-c", `echo $$ >"$0" && exec "$@"`, filepath.Join(string(c), "cgroup.procs")}
}

// remove requires that its processes have ended.
func (c memoryCap) remove() error { return os.Remove(string(c)) }
