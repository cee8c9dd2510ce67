package clone

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"everpage/cmd/internal/hint"
	"everpage/pageapi/overlay"
	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

const (
	// resizePatience allows for a mount that first has to time out on a request to the nodes.
	resizePatience = 30 * time.Second
	resizePoll     = 50 * time.Millisecond
)

// Resize changes the limit of a restore that is mounted, and returns once its mount has applied that. With the limit 0 it
// fetches all pages. Any other fails with overlay.ErrNoEviction if the restore has no limit.
func (h Home) Resize(ctx context.Context, entry *Clone, limit int64, warnings io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, resizePatience)
	defer cancel()
	current, err := overlay.ReadLimit(OverlayOf(entry.Dir))
	if err != nil {
		return err
	}
	if current == 0 && limit > 0 {
		return overlay.ErrNoEviction
	}
	if limit != current {
		if err := h.checkResize(ctx, entry, current, limit, warnings); err != nil {
			return err
		}
		if err := overlay.SetLimit(OverlayOf(entry.Dir), entry.Account.UID, limit); err != nil {
			return fmt.Errorf("could not change the limit of %s: %w", entry.Dir, err)
		}
	}
	for !h.hasApplied(entry, limit) {
		if retry.Sleep(ctx, resizePoll) != nil {
			return fmt.Errorf("the limit of %s is recorded, but its mount has not confirmed it; repeat the command, or %s", entry.Dir, entry.restartAdvice())
		}
	}
	return nil
}

func (c *Clone) restartAdvice() string {
	return fmt.Sprintf(`restart the mount: stop the server, run "umount %s", and repeat this command`, hint.Quote(c.Dir))
}

func (h Home) hasApplied(entry *Clone, limit int64) bool {
	if limit > 0 {
		return h.mountStatus(entry.Name).LimitBytes == limit
	}
	base, err := overlay.ReadBase(OverlayOf(entry.Dir))
	return entry.Disk == 0 || (err == nil && base.Final)
}

// checkResize refuses a limit that the mount, the server or the disk cannot meet.
func (h Home) checkResize(ctx context.Context, entry *Clone, current, limit int64, warnings io.Writer) error {
	status := h.mountStatus(entry.Name)
	for status.LimitBytes == 0 { // it may have just started
		if retry.Sleep(ctx, resizePoll) != nil {
			return fmt.Errorf("the limit of %s is unchanged, because its mount does not respond; %s", entry.Dir, entry.restartAdvice())
		}
		status = h.mountStatus(entry.Name)
	}
	return entry.Account.Owner().Do(func() error {
		settings, err := presentSettings(OverlayOf(entry.Dir))
		if err != nil {
			return fmt.Errorf("could not read the server's settings: %w", err)
		}
		wal := walSizesOf(settings)
		if limit == 0 {
			return entry.checkRoomForAll(status, wal)
		}
		if limit > current {
			return entry.checkRaise(status, limit, settings, warnings)
		}
		if err := wal.checkLimit(limit); err != nil {
			return err
		}
		if wal.keep > limit/4 {
			fmt.Fprintf(warnings, "warning: wal_keep_size takes %s of the limit; to reduce it, run: %s\n", pg.PrettySize(wal.keep), setWALKeepSize(limit))
		}
		return nil
	})
}

// checkRaise only warns of settings that do not fit, because they fit the present limit even less.
func (c *Clone) checkRaise(status MountStatus, limit int64, settings map[string]string, warnings io.Writer) error {
	if err := c.checkRoomForLimit(status, limit); err != nil {
		return err
	}
	if warning := LimitWarning(limit, settings); warning != "" {
		fmt.Fprintln(warnings, "warning:", warning)
	}
	return nil
}

func (c *Clone) checkRoomForLimit(status MountStatus, limit int64) error {
	free, err := disk.Free(OverlayOf(c.Dir))
	if err != nil {
		return err
	}
	if limit > status.UsedBytes+int64(free) {
		return fmt.Errorf("not enough disk space: --disk is %s, but the directory uses %s and %s are free in %s",
			pg.PrettySize(limit), pg.PrettySize(status.UsedBytes), pg.PrettySize(free), filepath.Dir(c.Dir))
	}
	return nil
}

// checkRoomForAll fails unless each file system has space for its remote pages, for the WAL and for writes.
func (c *Clone) checkRoomForAll(status MountStatus, wal walSizes) error {
	stored := OverlayOf(c.Dir)
	needs := map[string]int64{stored: status.RemoteBytes - status.CacheBytes}
	if _, err := os.Readlink(filepath.Join(stored, "pg_wal")); err != nil { // the user has not moved it elsewhere
		needs[stored] += max(0, wal.max-disk.Used(filepath.Join(stored, "pg_wal")))
	}
	for tablespace, bytes := range status.RemoteByTablespace {
		if location, err := os.Readlink(filepath.Join(c.Dir, "pg_tblspc", fmt.Sprint(tablespace))); err == nil {
			needs[stored] -= bytes
			needs[location] += bytes
		}
	}
	// A mount hides its device, so file systems of the same size count as one.
	bySize := map[uint64]int64{}
	for path, bytes := range needs {
		var st syscall.Statfs_t
		if err := syscall.Statfs(path, &st); err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
		bySize[st.Blocks] += max(0, bytes)
		needed, free := bySize[st.Blocks]+RoomForWrites, int64(st.Bavail)*int64(st.Bsize)
		if needed > free {
			return fmt.Errorf("not enough disk space for all pages: %s are needed in %s, with room for WAL and writes, and %s are free; the limit is unchanged",
				pg.PrettySize(needed), path, pg.PrettySize(free))
		}
	}
	return nil
}
