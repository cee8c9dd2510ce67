package restore

import (
	"context"
	"slices"
	"strings"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/takeover"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// resolve finds the target, and records whether that is simply the latest state.
func (r *Restore) resolve(ctx context.Context, owner owner) (target.Point, error) {
	if r.Standby {
		if err := r.checkRestoreCommand(ctx, owner); err != nil {
			return target.Point{}, err
		}
	}
	resolver := r.NewResolver()
	resolver.RequireLatest = r.InPlace && !r.TakeOver
	resolver.AllowLag = r.TakeOver || r.Standby
	resolver.Provisional = r.TakeOver
	point, err := r.Resolve(ctx, resolver, r.Target)
	if err != nil {
		return point, err
	}
	r.warning = point.Warning
	asked, err := r.Target.Parse()
	// A time that no commit follows counts as a target only once it has passed. "now" has no reading.
	isPast := !point.Reading.At.IsZero() && point.Reading.At.Before(r.began)
	r.purpose.Latest = point.AtEnd && asked.Branch == 0 && !isPast
	return point, err
}

// examine pins a point and checks it, and begins the plan of its directory.
func (r *Restore) examine(ctx context.Context, point *target.Point, dir string) (_ *Plan, err error) {
	pos := point.Position()
	short, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	var standby *datadir.Standby
	if r.Standby {
		pos, standby, err = r.NewStandby(short, r.Primary)
		if err != nil {
			return nil, err
		}
	}
	if pos.Branch == 0 { // main may move while a directory is written
		if pinned, err := r.Client.Resolve(short, pageapi.Target{LSN: pos.LSN}); err == nil {
			pos.Branch = pinned.Branch
		}
	}
	src, err := r.Client.Snapshot(short, pos)
	if err != nil {
		return nil, err
	}
	r.lineage = src.Position().Branch
	if r.Standby && r.Disk > 0 {
		standby.Settings = append(standby.Settings, clone.SmallStandbySettings(src.Major())...)
	}
	cluster, err := src.Cluster(short, src.LSN())
	if err != nil {
		return nil, err
	}
	if err := datadir.CheckMapping(r.Relocations, cluster.Tablespaces); err != nil {
		return nil, UsageError{err}
	}
	if err := r.checkReplacedIsNotAhead(&cluster.Control, src.LSN()); err != nil {
		return nil, err
	}
	if err := r.pin(short, pageapi.Position{Branch: pos.Branch, LSN: src.LSN()}); err != nil {
		return nil, err
	}
	// What surrounds the target is known only now that it has been received.
	if found, err := r.Client.Resolve(short, pageapi.Target{Branch: pos.Branch, LSN: src.LSN()}); err == nil {
		point.Around = found.Around
	}
	if fenced := r.purpose.TakeOver != ""; !fenced {
		if err := r.checkSnapshot(ctx, src, cluster); err != nil {
			return nil, err
		}
	}
	lost, err := r.findLost(ctx, src)
	if err != nil {
		return nil, err
	}
	p, err := r.NewPlan(r.Client, src, dir, r.purpose)
	if err != nil {
		return nil, err
	}
	p.Options.Standby = standby
	p.Options.Zero = lost
	if r.Replace {
		p.Options.TablespaceTarget = r.replacingTablespaces()
	}
	p.Options.TablespaceTarget = r.absent.watchTablespaces(p.Options.TablespaceTarget)
	r.distrustOrder(&p.Options)
	return p, nil
}

// pin keeps a position readable until the command ends. The lease of a take-over's trial holds the later history too, and
// another one would wait for the object store while the primary is fenced.
func (r *Restore) pin(ctx context.Context, pos pageapi.Position) error {
	if len(r.releases) > 0 && pos.Branch == r.pinned.Branch && pos.LSN >= r.pinned.LSN {
		return nil
	}
	release, err := target.Pin(ctx, r.Client, pos)
	if err != nil {
		return err
	}
	r.pinned = pos
	r.releases = append(r.releases, release)
	return nil
}

// checkSnapshot runs the checks that may take long. Those of a take-over's trial stand for its slightly later position.
func (r *Restore) checkSnapshot(ctx context.Context, src *pageapi.Snapshot, cluster *datadir.Cluster) error {
	r.captureWarnings = r.configurationWarnings(cluster)
	if r.needsConfigurationAge(cluster) {
		r.captureWarnings = append(r.captureWarnings, r.configurationAge(ctx)...)
	}
	if r.Standby && r.Mount && !cluster.Control.Copy.FullPageWrites {
		r.configWarnings = append(r.configWarnings, "the primary has full_page_writes off, so this standby cannot repair a page that its mount "+
			"tears in a crash; on the primary, run: ALTER SYSTEM SET full_page_writes = on; SELECT pg_reload_conf();")
	}
	if err := r.checkSortOrder(ctx, src); err != nil {
		return err
	}
	if r.Scan && !r.Salvage {
		return r.scanAll(ctx, src)
	}
	return nil
}

// settingsWarnings returns all warnings about the configuration of a planned directory.
func (r *Restore) settingsWarnings(ctx context.Context, tree *datadir.Tree, dir string) (warnings []string) {
	switch {
	case tree.InheritsConfiguration:
	case r.inheritsSomeConfiguration() && len(r.captureWarnings) > 0:
		warnings = append(warnings, "the old primary has read configuration files outside of its directory, and for these, "+
			strings.Join(r.captureWarnings, "; "))
	default:
		warnings = append(warnings, r.captureWarnings...)
	}
	warnings = append(warnings, r.configWarnings...)
	if r.InPlace || r.Standby {
		warnings = append(warnings, takeover.ListenWarnings(ctx, tree.Settings, r.Advertise)...)
	}
	if !r.Mode.EvictsAsPrimary() {
		return warnings
	}
	if warning := clone.SlotWarning(dir, r.Disk, tree.Settings); warning != "" {
		warnings = append(warnings, warning)
	}
	return warnings
}

func (r *Restore) inheritsSomeConfiguration() bool {
	return r.succession != nil && r.succession.legacy != nil && r.succession.legacy.Configuration != nil
}

// needsConfigurationAge reports whether a successor of main's primary may lack the last changes of its configuration.
func (r *Restore) needsConfigurationAge(c *datadir.Cluster) bool {
	if r.purpose.Latest {
		return r.InPlace && c.FilesKnown != datadir.AllFilesKnown
	}
	return r.InPlace && c.FilesKnown == datadir.LastFilesKnown && r.Target.Branch == ""
}

// inPlaceLease is for how long the LSN of a copy is kept that is to take the primary's place.
const inPlaceLease = 7 * 24 * time.Hour

// configurationWarnings says why a restored server may admit other clients than its source did.
func (r *Restore) configurationWarnings(c *datadir.Cluster) (warnings []string) {
	hasRules := slices.ContainsFunc(c.Files, func(f datadir.ConfigFile) bool { return f.Path == "pg_hba.conf" || f.Path == pg.ExpandedHBA })
	if !hasRules {
		warnings = append(warnings, "the source's pg_hba.conf was not captured; check the copy's access rules before clients connect")
	}
	if c.FilesKnown == datadir.LastFilesKnown && r.Backup == nil && !r.needsConfigurationAge(c) { // --from-store never asks the source
		warnings = append(warnings, "the source could not be asked for its configuration, so the copy has the settings and access rules "+
			"that were captured last; repeat any later change")
	}
	return warnings
}

// configurationAge warns unless a node has captured the primary's configuration since the command began.
func (r *Restore) configurationAge(ctx context.Context) []string {
	when := "at an unknown time, since the node that did so has restarted or does not respond"
	if ages := r.captureAges(ctx); len(ages) > 0 {
		if slices.Min(ages) <= time.Since(r.began) {
			return nil
		}
		when = slices.Min(ages).Round(time.Second).String() + " ago"
	}
	return []string{"the source could not be asked for its configuration, so the copy has the settings and access rules " +
		"that were captured last, " + when + "; repeat any later change"}
}

func (r *Restore) sourceStatus(ctx context.Context) (*pb.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	admin, _, err := r.Client.Admin(ctx)
	if err != nil {
		return nil, err
	}
	return admin.Status(ctx, &pb.StatusRequest{})
}

// captureAges returns how long ago the nodes have captured the configuration, as far as they can be asked.
func (r *Restore) captureAges(ctx context.Context) (ages []time.Duration) {
	status, err := r.sourceStatus(ctx)
	if err != nil {
		return nil
	}
	for _, node := range status.Nodes {
		if h := node.Health; h != nil && h.ConfigurationSeconds != nil {
			ages = append(ages, time.Duration(*h.ConfigurationSeconds*float64(time.Second)))
		}
	}
	return ages
}
