package clone

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"everpage/cmd/internal/hint"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/overlay"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// A mounted restore, or a clone with a disk limit, has no lease that its keeper renews. It is registered in the cluster
// under a MountID, and its mount process reports there: see cmd/compute/mountserver.

// RoomForWrites is the space that stays free beside the pages and the WAL of a server that fetches all pages.
const RoomForWrites = lowSpace

// MountStatus is what the process of a registered mount last wrote for its supervisor.
type MountStatus struct {
	RemoteBytes int64  `json:"remote_bytes"`
	TotalBytes  int64  `json:"total_bytes"`
	LimitBytes  int64  `json:"limit_bytes,omitempty"` // that is in force
	Problem     string `json:"problem,omitempty"`
	Released    bool   `json:"released,omitempty"` // the cluster no longer retains its pages

	Recognition Recognition `json:"recognition,omitempty"`

	UsedBytes          int64            `json:"used_bytes,omitempty"`  // only with a limit
	CacheBytes         int64            `json:"cache_bytes,omitempty"` // the part of that which holds remote pages
	RemoteByTablespace map[pg.Oid]int64 `json:"remote_by_tablespace,omitempty"`
}

// Recognition says whether a mount that keeps its limit may be a copy of another directory, whose lease it would share.
type Recognition string

// The states of recognition.
const (
	Original    Recognition = ""            // no server had run on it when it was mounted, or the nodes have confirmed it since
	Unconfirmed Recognition = "unconfirmed" // it is the primary after a reboot, or a copy
	Refused     Recognition = "refused"     // the nodes refuse its reports
)

const mountStatusFile = "mount.json"

// Write stores the status in the directory of the clone that an overlay belongs to.
func (s MountStatus) Write(overlayDir string) error {
	return writeJSON(disk.Swap, filepath.Join(overlayDir, "..", mountStatusFile), s)
}

// mountStatus is zero until the mount has written one.
func (h Home) mountStatus(name string) MountStatus {
	s, _ := readJSON[MountStatus](filepath.Join(h.dir(name), mountStatusFile))
	return s
}

// register records where a new mount's pages are, has the cluster retain them, and completes the overlay's origin.
func (c *Clone) register(ctx context.Context, client *pageapi.Client, home Home, role pageapi.MountRole, tree *datadir.Tree, origin *overlay.Origin) error {
	source, err := c.firstSource().confirm(ctx, client)
	if err != nil {
		return err
	}
	if err := source.write(home.dir(c.Name)); err != nil {
		return err
	}
	if origin.Fingerprint, err = json.Marshal(source.Fingerprint); err != nil {
		return err
	}
	c.MountID = cmp.Or(c.MountID, rand.Text())
	origin.Limit = c.Disk
	origin.Registration = &overlay.Registration{
		ID: c.MountID, Holder: c.holder(), Role: string(role), MaxWAL: c.wal.max, Stored: c.Stored,
	}
	if role == pageapi.MountBranch { // its epoch retains the origin, and it should wake quickly
		return nil
	}
	m := c.registration()
	m.Role, m.History = role, role == pageapi.MountStandby || c.Mode().EvictsAsPrimary()
	m.Timeline = tree.Timeline
	m.RemoteBytes, m.TotalBytes, m.LimitBytes = tree.Bytes, tree.Bytes, c.Disk
	return client.ReportMount(ctx, m)
}

// registration identifies a registered mount.
func (c *Clone) registration() pageapi.Mount {
	return pageapi.Mount{ID: c.MountID, Holder: c.holder(), Pos: pageapi.Position{Branch: c.Branch, LSN: c.LSN}, Mode: c.Mode()}
}

// unregister undoes register after a creation has failed. If no node responds, doctor reports the silent mount.
func (c *Clone) unregister(ctx context.Context, client *pageapi.Client) {
	if c.MountID == "" {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaseWait)
	defer cancel()
	_ = client.ReleaseMount(ctx, c.registration())
}

// walSizes are the settings that decide how much WAL a server keeps, in bytes.
type walSizes struct{ max, keep int64 }

func walSizesOf(settings map[string]string) walSizes {
	return walSizes{max: megabytesSetting(settings["max_wal_size"], 1<<30), keep: megabytesSetting(settings["wal_keep_size"], 0)}
}

// megabytesSetting returns the bytes of a setting whose default unit is the megabyte.
func megabytesSetting(value string, standard int64) int64 {
	if n, err := strconv.ParseFloat(strings.TrimSpace(value), 64); err == nil {
		return int64(n * (1 << 20))
	}
	if n, err := pg.ParseSize(value); err == nil {
		return n
	}
	return standard
}

// leastDisk is the smallest limit within which a server can stay. The WAL and the changed pages of two checkpoint
// cycles take max_wal_size each, and as much again is needed when a checkpoint is late.
func (w walSizes) leastDisk() int64 { return 3*w.max + max(w.max, w.keep) + fixedDisk }

// fixedDisk is the part of a limit that is set aside for files other than pages and WAL.
const fixedDisk = 64 << 20

// WALKeepSize returns the wal_keep_size that suits a limit. It is never the reason why that limit is too small.
func WALKeepSize(limit int64) int64 {
	return max(1<<20, min(limit/8, (limit-fixedDisk)/4, 1<<30))
}

func setWALKeepSize(limit int64) string {
	return fmt.Sprintf("ALTER SYSTEM SET wal_keep_size = '%dMB'; SELECT pg_reload_conf();", WALKeepSize(limit)>>20)
}

// checkLimit refuses a limit that a server with these settings cannot stay within.
func (w walSizes) checkLimit(limit int64) error {
	least := w.leastDisk()
	if limit >= least {
		return nil
	}
	remedy := "reduce these settings"
	if limit >= (walSizes{max: w.max}).leastDisk() {
		remedy += ": " + setWALKeepSize(limit)
	}
	return fmt.Errorf("--disk %s is too small for the primary's max_wal_size of %s and wal_keep_size of %s: specify at least %dMB, or %s",
		pg.PrettySize(limit), pg.PrettySize(w.max), pg.PrettySize(w.keep), (least+1<<20-1)>>20, remedy)
}

// FitWAL returns the smaller WAL settings with which a server stays within a limit. It returns none if PostgreSQL would
// not start with those, and the limit is then refused.
func FitWAL(limit int64, segmentSize uint32, settings map[string]string) (overrides []datadir.Override) {
	w := walSizesOf(settings)
	fitting := walSizes{max: min(w.max, (limit-fixedDisk)/4>>20<<20), keep: w.keep}
	if limit >= w.leastDisk() || fitting.max < 2*int64(segmentSize) {
		return nil
	}
	reason := fmt.Sprintf("--disk %s is too small for the old primary's value", pg.PrettySize(limit))
	if fitting.max < w.max {
		overrides = append(overrides, datadir.Override{Name: "max_wal_size", Value: fmt.Sprint(fitting.max>>20, "MB"), Reason: reason})
	}
	if limit < fitting.leastDisk() {
		overrides = append(overrides, datadir.Override{Name: "wal_keep_size", Value: fmt.Sprint(WALKeepSize(limit)>>20, "MB"), Reason: reason})
	}
	return overrides
}

// LeastDisk returns the smallest limit for which FitWAL finds settings.
func LeastDisk(segmentSize uint32) int64 { return walSizes{max: 2 * int64(segmentSize)}.leastDisk() }

// LimitWarning is empty unless the settings need more than a limit. It is meant for a limit that is no smaller than one that
// the server has had: for others, the max_wal_size that it advises may be less than PostgreSQL accepts.
func LimitWarning(limit int64, settings map[string]string) string {
	w := walSizesOf(settings)
	if limit >= w.leastDisk() {
		return ""
	}
	fitting := walSizes{max: min(w.max, (limit-fixedDisk)/4), keep: w.keep}
	statements := "SELECT pg_reload_conf();"
	if limit < fitting.leastDisk() {
		statements = setWALKeepSize(limit)
	}
	if fitting.max < w.max {
		statements = fmt.Sprintf("ALTER SYSTEM SET max_wal_size = '%dMB'; %s", fitting.max>>20, statements)
	}
	return fmt.Sprintf("the server may exceed its limit of %s with a max_wal_size of %s and a wal_keep_size of %s; to make them fit, run: %s",
		pg.PrettySize(limit), pg.PrettySize(w.max), pg.PrettySize(w.keep), statements)
}

// SlotWarning is empty unless the settings let replication slots fill the disk of the mounted restore at dir.
func SlotWarning(dir string, limit int64, settings map[string]string) string {
	free, err := disk.Free(filepath.Dir(dir))
	if err != nil {
		return fmt.Sprintf("could not compare max_slot_wal_keep_size with the free disk space: %v", err)
	}
	room := int64(free) - limit/2 // pages take about half of the limit
	retained := megabytesSetting(settings["max_slot_wal_keep_size"], -1)
	if retained >= 0 && retained <= room {
		return ""
	}
	amount := "any amount"
	if retained >= 0 {
		amount = pg.PrettySize(retained)
	}
	return fmt.Sprintf("replication slots may retain %s of WAL, but the disk has room for %s; on the new server, run: "+
		"ALTER SYSTEM SET max_slot_wal_keep_size = '%dMB'; SELECT pg_reload_conf();", amount, pg.PrettySize(room), max(1, room/2>>20))
}

// LeastBranchDisk is the smallest limit for the server of a branch, whose max_wal_size is derived from its limit.
const LeastBranchDisk = 256 << 20

// checkDisk refuses a limit that the server cannot stay within, or that the file system of dir cannot provide.
func (c *Clone) checkDisk(dir string) error {
	if !c.policy().reservesDisk {
		return checkHoles(dir)
	}
	if err := c.wal.checkLimit(c.Disk); err != nil {
		return err
	}
	free, err := disk.Free(dir)
	if err != nil {
		return err
	}
	if int64(free)+c.reclaimable < c.Disk {
		return fmt.Errorf("not enough disk space: --disk is %s, but %s are free in %s", pg.PrettySize(c.Disk), pg.PrettySize(free), filepath.Dir(dir))
	}
	return checkHoles(dir)
}

// checkHoles fails on a file system that cannot deallocate parts of a file.
func checkHoles(dir string) error {
	f, err := os.CreateTemp(dir, "holes")
	if err != nil {
		return err
	}
	if err = disk.PunchHole(f, 0, pg.BlockSize); err != nil {
		err = fmt.Errorf("a disk limit requires a file system that can punch holes, such as ext4, XFS, Btrfs or ZFS: %s: %w", dir, err)
	}
	return errors.Join(err, f.Close(), os.Remove(f.Name()))
}

// SmallStandbySettings returns the settings of a standby with a disk limit. Replay takes pages from the images in the
// WAL, so prefetching would only load the nodes.
func SmallStandbySettings(major pg.Major) [][2]string {
	if major < 15 {
		return nil
	}
	return [][2]string{{"recovery_prefetch", "off"}}
}

// releaseMount ends the registration of a mount whose process has exited, unless that may belong to another directory.
func (h Home) releaseMount(ctx context.Context, c *Clone) error {
	status := h.mountStatus(c.Name)
	if c.MountID == "" || status.Released || status.Recognition == Refused {
		return nil
	}
	var kept uint64
	err := h.withPages(ctx, c, func(ctx context.Context, client *pageapi.Client) (err error) {
		if status.Recognition == Original {
			return client.ReleaseMount(ctx, c.registration())
		}
		kept, err = client.ReleasePossibleCopy(ctx, c.registration())
		return err
	})
	if err != nil {
		return fmt.Errorf(`could not release its pages in the cluster (%w); "everpage doctor" will show how to end the lease`, err)
	}
	if kept != 0 {
		return errors.New("its pages stay retained, because the nodes cannot tell it from a copy of their primary; if it is none, run: " +
			hint.For(c.named(), fmt.Sprintf("everpage retention end-lease %d --force", kept)))
	}
	return MountStatus{Released: true}.Write(h.data(c.Name))
}
