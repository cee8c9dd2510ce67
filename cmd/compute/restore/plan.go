package restore

import (
	"context"
	"fmt"
	"os"
	"time"

	"everpage/cluster/link"
	"everpage/cluster/mountmode"
	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/takeover"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// Request says which directory is wanted. The flags of "everpage restore" explain the fields.
type Request struct {
	Dir         string
	Target      target.Spec
	WALDir      string
	Relocations map[string]string // of tablespaces

	InPlace bool
	Standby bool
	Primary string // with Standby

	Mount bool
	Disk  int64 // 0: no limit
	Mode  mountmode.Mode

	TakeOver  bool
	Advertise string

	Replace        bool
	ComposeService string

	AllowMissing   bool
	AllowSortOrder bool
	Salvage        bool
	Scan           bool
	Workers        int
}

// Plan is the directory of a Request at one position. The caller may add to Options until it calls Try or Reserve.
type Plan struct {
	Source  *pageapi.Snapshot
	Options datadir.Options
	Tree    *datadir.Tree // is set by Try and Reserve

	request Request
	pages   *pageapi.Client
}

// NewPlan plans a directory at an absolute path.
func (r Request) NewPlan(pages *pageapi.Client, src *pageapi.Snapshot, dir string, purpose datadir.Purpose) (*Plan, error) {
	p := &Plan{Source: src, request: r, pages: pages}
	p.Options = datadir.Options{
		Purpose: purpose, InPlace: r.InPlace, Mounted: r.Mount, Mode: r.Mode, WALDir: r.WALDir,
		AllowMissing: r.AllowMissing && !r.Salvage, KeepDamage: r.Mount,
		TablespaceTarget: datadir.TablespacesBeside(dir, r.Relocations),
		LocaleExists:     clone.Locales(),
		PathExists: func(path string) bool {
			_, err := os.Stat(path)
			return err == nil
		},
	}
	if r.Disk > 0 {
		p.Options.WALKeepSize = clone.WALKeepSize(r.Disk)
	}
	if r.Disk == 0 || !r.TakeOver {
		return p, nil
	}
	// The predecessor is stopped or lost, so nobody else could lower its WAL settings.
	if least := clone.LeastDisk(src.SegmentSize()); r.Disk < least {
		return nil, fmt.Errorf("--disk %s is too small even for the lowest max_wal_size, which is two segments of %s: specify at least %dMB",
			pg.PrettySize(r.Disk), pg.PrettySize(int64(src.SegmentSize())), least>>20)
	}
	p.Options.Overrides = func(settings map[string]string) []datadir.Override {
		return clone.FitWAL(r.Disk, src.SegmentSize(), settings)
	}
	return p, nil
}

// Try makes the tree without a change in the cluster.
func (p *Plan) Try(ctx context.Context) (err error) {
	p.Tree, err = pageapi.PlanTrial(ctx, p.Source, p.Options)
	return err
}

// Reserve makes the tree, with a timeline of its own. The cluster retains its position for keep.
func (p *Plan) Reserve(ctx context.Context, keep time.Duration) (err error) {
	p.Tree, err = p.pages.PlanDirectory(ctx, p.Source, p.Options, keep)
	if err == nil {
		p.carryFreeSpace(ctx)
	}
	return err
}

// carryFreeSpace gives the successor of a primary its free space maps. It never fails.
func (p *Plan) carryFreeSpace(ctx context.Context) {
	if !p.request.InPlace {
		return
	}
	absent := takeover.CarryFreeSpace(ctx, p.pages, p.Source, p.Tree, p.Options.Purpose.Latest)
	if absent != "" && p.request.Mode == mountmode.Small { // other restores seldom follow a primary that sends its maps
		p.Tree.Notes = append(p.Tree.Notes, absent)
	}
}

// Mounted describes the mount of the directory at an absolute path.
func (r Request) Mounted(dir string, account clone.Account, servers []string, access link.Access) clone.Restore {
	m := clone.Restore{Dir: dir, Account: account, Servers: servers, Access: access, Role: pageapi.MountCopy, Disk: r.Disk, Mode: r.Mode}
	switch {
	case r.InPlace:
		m.Role = pageapi.MountPrimary
	case r.Standby:
		m.Role = pageapi.MountStandby
	}
	return m
}
