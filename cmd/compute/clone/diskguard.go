package clone

import (
	"context"
	"fmt"
	"os"
	"syscall"
	"time"

	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/process"
	"everpage/wal/retry"
)

// A server that cannot write WAL panics, and all clones of a home share a disk. So the clone that is filling the disk is
// stopped while the others still have room.
const (
	// lowSpace is the free space below which growth is limited.
	lowSpace = 256 << 20
	// lowGrowth is how much a clone may grow from then on: two WAL segments and some pages.
	lowGrowth = 40 << 20
	// measureStep is how much the free space must shrink before a clone's files are measured again.
	measureStep = 4 << 20

	fastestFill               = 2 << 30 // bytes a second
	shortestLook, longestLook = 10 * time.Millisecond, 5 * time.Second
)

// growth follows a clone's size while its disk is nearly full.
type growth struct {
	size  func() int64
	low   bool
	start int64 // the clone's smallest size since the space is low
	free  int64 // the most that was free since the clone was last measured
}

// excessive tells by how much the clone has grown, if that is more than it may.
func (g *growth) excessive(free int64) (grown int64, stop bool) {
	switch {
	case free >= lowSpace:
		g.low = false
	case !g.low:
		g.low, g.start, g.free = true, g.size(), free
	case free > g.free-measureStep:
		g.free = max(g.free, free)
	default:
		size := g.size()
		g.start, g.free = min(g.start, size), free
		// The limit shrinks with the space, or many clones would fill the disk together.
		return size - g.start, size-g.start > max(min(lowGrowth, free/2), measureStep)
	}
	return 0, false
}

// guardDisk stops the clone if it fills the disk while this server runs. running ends with the server.
func (k *keeper) guardDisk(ctx, running context.Context, server *process.Process) {
	var reserved int64
	if k.clone.policy().reservesDisk {
		reserved = k.clone.Disk
	}
	k.watched.Go(func() {
		if why := awaitExcess(running, k.home, k.name, reserved); why != nil {
			server.Signal(syscall.SIGQUIT) // the keeper may be busy
			_ = k.submit(ctx, request{verb: halt, why: why})
		}
	})
}

// awaitExcess returns the reason to stop a clone that is filling the disk; nil when ctx ends. Growth up to the size that
// was reserved for it does not count.
func awaitExcess(ctx context.Context, h Home, name string, reserved int64) error {
	g := growth{size: func() int64 {
		n := disk.Used(h.data(name))
		if info, err := os.Stat(h.log(name)); err == nil {
			n += info.Size()
		}
		return max(n, reserved)
	}}
	for {
		pause := longestLook
		if available, err := disk.Free(h.dir(name)); err == nil {
			free := int64(available)
			if grown, stop := g.excessive(free); stop {
				return fmt.Errorf("it was stopped because it is filling the disk of %s: it grew by %s while less than %s were free, and %s are left; "+
					`committed transactions are preserved; free some space and run "everpage clone start %s", or delete the clone`, h, pg.PrettySize(grown), pg.PrettySize(lowSpace), pg.PrettySize(free), name)
			}
			pause = time.Duration(min(float64(free-lowSpace)/fastestFill, longestLook.Seconds()) * float64(time.Second))
		}
		if retry.Sleep(ctx, max(pause, shortestLook)) != nil {
			return nil
		}
	}
}
