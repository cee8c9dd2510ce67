package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/pflag"

	"everpage/cmd/compute/clone"
	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/values"
	"everpage/pageapi/datadir"
	"everpage/pageapi/overlay"
	"everpage/wal/pg"
)

// diskFlags are the flags of restore that limit the size of a mounted directory.
type diskFlags struct {
	disk      int64  // 0: no limit
	diskText  string // as given; empty without the flag
	keepLimit bool
}

// allPages is the value of --disk that ends a limit.
const allPages = "all"

func (d *diskFlags) flags(f *pflag.FlagSet) {
	values.SizeVar(f, &d.disk, "disk", "with --mount or --remount: `size` that the server stays within, by reading other pages from the nodes; \"all\" ends the limit")
	flag := f.Lookup("disk")
	flag.Value = sizeOrAll{flag.Value, d}
	f.BoolVar(&d.keepLimit, "keep-limit", false, "with --standby --disk: stay within the size after a promotion too; requires an object store")
	commandLineOnly(f, "disk", "keep-limit")
}

// sizeOrAll is the value of --disk.
type sizeOrAll struct {
	pflag.Value // parses a size
	flags       *diskFlags
}

// Set implements pflag.Value.
func (s sizeOrAll) Set(text string) error {
	s.flags.diskText = text
	if text == allPages {
		s.flags.disk = 0
		return nil
	}
	return s.Value.Set(text)
}

func (r *restore) checkDiskFlags() error {
	switch {
	case r.keepLimit && (!r.standby || !r.mount || r.disk == 0):
		return errors.New("--keep-limit requires --standby, --mount and --disk with a size")
	case r.diskText == allPages && !r.remount:
		return errors.New("--disk all requires --remount: without --disk, a new directory gets all pages")
	case r.remount && r.disk == 0 && r.diskText != "" && r.diskText != allPages:
		return errors.New("--disk must be greater than 0; --disk all ends the limit")
	case r.disk == 0, r.remount:
		return nil
	case !r.mount || (!r.standby && !r.inPlace):
		return errors.New("--disk requires --standby and --mount, or --in-place, --take-over and --mount, or --remount")
	case r.inPlace && !r.takeOver:
		return errors.New("--disk on a primary requires --take-over, because it can evict pages only if the nodes follow it")
	}
	return nil
}

// keepsLimit reports whether a new directory evicts pages even while its server is a primary.
func (r *restore) keepsLimit() bool { return r.disk > 0 && (r.inPlace || r.keepLimit) }

// fitWAL returns the datadir.Options.Overrides that give a small primary WAL settings within its limit. Its predecessor is
// stopped or lost by then, so nobody else could change them.
func (r *restore) fitWAL(segmentSize uint32) (func(map[string]string) []datadir.Override, error) {
	if r.disk == 0 || !r.takeOver {
		return nil, nil
	}
	if least := clone.LeastDisk(segmentSize); r.disk < least {
		return nil, fmt.Errorf("--disk %s is too small even for the lowest max_wal_size, which is two segments of %s: specify at least %dMB",
			pg.PrettySize(r.disk), pg.PrettySize(int64(segmentSize)), least>>20)
	}
	return func(settings map[string]string) []datadir.Override {
		return clone.FitWAL(r.disk, segmentSize, settings)
	}, nil
}

// applyLimit carries out --disk for a directory that --remount has made available, and returns its limit.
func (r *restore) applyLimit(ctx context.Context, v mountedDirectory, entry *clone.Clone) (int64, error) {
	switch {
	case v.State == directoryOrdinary && r.disk > 0:
		return 0, r.noLimitError(v.Dir)
	case v.State == directoryOrdinary:
		return 0, nil
	case r.diskText == "":
		return overlay.ReadLimit(clone.OverlayOf(v.Dir))
	}
	err := supervised(r.home, func(s *clone.Client) error { return s.Resize(ctx, entry, r.disk) })
	if errors.Is(err, overlay.ErrNoEviction) {
		return 0, r.noLimitError(v.Dir)
	}
	return r.disk, err
}

func (r *restore) noLimitError(dir string) error {
	size := hint.Quote(r.diskText)
	return fmt.Errorf("%s keeps all of its pages, and only a new directory can get a limit: create a standby again with --disk, or move a primary with: %s",
		dir, r.g.hint("everpage restore NEWDIR --in-place --take-over --mount --disk "+size))
}
