package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/takeover"
	"everpage/cmd/internal/hint"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// resolve finds the target, and records whether that is simply the latest state.
func (r *restore) resolve(ctx context.Context, owner owner) (target.Point, error) {
	r.relocations = map[string]string{}
	for _, m := range r.mappings {
		from, to, err := datadir.ParseTablespaceMapping(m)
		if err != nil {
			return target.Point{}, usageError{err}
		}
		r.relocations[filepath.Clean(from)] = to
	}
	if r.standby {
		if err := checkRestoreCommand(ctx, r.g, owner); err != nil {
			return target.Point{}, err
		}
	}
	resolver := r.g.targets(r.client, "restore")
	resolver.RequireLatest = r.inPlace && !r.takeOver
	resolver.RefuseLag = !r.takeOver && !r.standby
	resolver.Zones.Now = r.g.task.Now
	resolver.Provisional = r.takeOver
	point, err := r.g.resolve(ctx, resolver, r.at.Spec)
	if err != nil {
		return point, err
	}
	for _, note := range r.g.reusedTargetNotes(ctx, r.client, r.at.Spec, point.Branch) {
		point.Note = target.JoinNotes(point.Note, note)
	}
	r.warning = point.Warning
	asked, err := r.at.Parse()
	// A time that no commit follows counts as a target only once it has passed. "now" has no reading.
	isPast := !point.Reading.At.IsZero() && point.Reading.At.Before(r.began)
	r.purpose.Latest = point.AtEnd && asked.Branch == 0 && !isPast
	return point, err
}

// examine pins a point and checks it, and returns what is needed to plan its directory.
func (r *restore) examine(ctx context.Context, point *target.Point, dir string) (_ *pageapi.Snapshot, o datadir.Options, err error) {
	pos := point.Position()
	short, cancel := context.WithTimeout(ctx, r.g.timeout)
	defer cancel()
	var standby *datadir.Standby
	if r.standby {
		pos, standby, err = newStandby(short, r.g, r.client, r.primary)
		if err != nil {
			return nil, o, err
		}
	}
	if pos.Branch == 0 { // main may move while a directory is written
		if pinned, err := r.client.Resolve(short, pageapi.Target{LSN: pos.LSN}); err == nil {
			pos.Branch = pinned.Branch
		}
	}
	src, err := r.client.Snapshot(short, pos)
	if err != nil {
		return nil, o, err
	}
	r.lineage = src.Position().Branch
	if r.standby && r.disk > 0 {
		standby.Settings = append(standby.Settings, clone.SmallStandbySettings(src.Major())...)
	}
	cluster, err := src.Cluster(short, src.LSN())
	if err != nil {
		return nil, o, err
	}
	if err := datadir.CheckMapping(r.relocations, cluster.Tablespaces); err != nil {
		return nil, o, usageError{err}
	}
	if err := r.checkReplacedIsNotAhead(&cluster.Control, src.LSN()); err != nil {
		return nil, o, err
	}
	if err := r.pin(short, pageapi.Position{Branch: pos.Branch, LSN: src.LSN()}); err != nil {
		return nil, o, err
	}
	// What surrounds the target is known only now that it has been received.
	if found, err := r.client.Resolve(short, pageapi.Target{Branch: pos.Branch, LSN: src.LSN()}); err == nil {
		point.Around = found.Around
	}
	if fenced := r.purpose.TakeOver != ""; !fenced {
		if err := r.checkSnapshot(ctx, src, cluster); err != nil {
			return nil, o, err
		}
	}
	lost, err := r.findLost(ctx, src)
	if err != nil {
		return nil, o, err
	}
	o = datadir.Options{
		Purpose: r.purpose,
		Standby: standby, InPlace: r.inPlace, AllowMissing: r.allowMissing && !r.salvage, KeepDamage: r.mount, Zero: lost, Mounted: r.mount,
		TablespaceTarget: datadir.TablespacesBeside(dir, r.relocations),
		WALDir:           r.walDir,
		LocaleExists:     clone.Locales(),
		PathExists: func(path string) bool {
			_, err := os.Stat(path)
			return err == nil
		},
	}
	if r.replace {
		o.TablespaceTarget = r.replacingTablespaces()
	}
	if r.disk > 0 {
		o.WALKeepSize = clone.WALKeepSize(r.disk)
	}
	o.TablespaceTarget = r.absent.watchTablespaces(o.TablespaceTarget)
	o.Overrides, err = r.fitWAL(src.SegmentSize())
	r.distrustOrder(&o)
	return src, o, err
}

// pin keeps a position readable until the command ends. The lease of a take-over's trial holds the later history too, and
// another one would wait for the object store while the primary is fenced.
func (r *restore) pin(ctx context.Context, pos pageapi.Position) error {
	if len(r.releases) > 0 && pos.Branch == r.pinned.Branch && pos.LSN >= r.pinned.LSN {
		return nil
	}
	release, err := target.Pin(ctx, r.client, pos)
	if err != nil {
		return err
	}
	r.pinned = pos
	r.releases = append(r.releases, release)
	return nil
}

// checkSnapshot runs the checks that may take long. Those of a take-over's trial stand for its slightly later position.
func (r *restore) checkSnapshot(ctx context.Context, src *pageapi.Snapshot, cluster *datadir.Cluster) error {
	r.captureWarnings = r.configurationWarnings(cluster)
	if r.needsConfigurationAge(cluster) {
		r.captureWarnings = append(r.captureWarnings, r.configurationAge(ctx)...)
	}
	if r.standby && r.mount && !cluster.Control.Copy.FullPageWrites {
		r.configWarnings = append(r.configWarnings, "the primary has full_page_writes off, so this standby cannot repair a page that its mount "+
			"tears in a crash; on the primary, run: ALTER SYSTEM SET full_page_writes = on; SELECT pg_reload_conf();")
	}
	if err := r.checkSortOrder(ctx, src); err != nil {
		return err
	}
	if r.scan && !r.salvage {
		return r.scanAll(ctx, src)
	}
	return nil
}

// carryFreeSpace gives the successor of a primary its free space maps. It never fails.
func (r *restore) carryFreeSpace(ctx context.Context, src *pageapi.Snapshot, tree *datadir.Tree) {
	if !r.inPlace {
		return
	}
	absent := takeover.CarryFreeSpace(ctx, r.client, src, tree, r.purpose.Latest)
	if absent != "" && r.disk > 0 { // other restores seldom follow a primary that sends its maps
		tree.Notes = append(tree.Notes, absent)
	}
}

// settingsWarnings returns all warnings about the configuration of a planned directory.
func (r *restore) settingsWarnings(ctx context.Context, tree *datadir.Tree, dir string) (warnings []string) {
	switch {
	case tree.InheritsConfiguration:
	case r.inheritsSomeConfiguration() && len(r.captureWarnings) > 0:
		warnings = append(warnings, "the old primary has read configuration files outside of its directory, and for these, "+
			strings.Join(r.captureWarnings, "; "))
	default:
		warnings = append(warnings, r.captureWarnings...)
	}
	warnings = append(warnings, r.configWarnings...)
	if r.inPlace || r.standby {
		warnings = append(warnings, takeover.ListenWarnings(ctx, tree.Settings, r.advertise)...)
	}
	if !r.keepsLimit() {
		return warnings
	}
	if warning := clone.SlotWarning(dir, r.disk, tree.Settings); warning != "" {
		warnings = append(warnings, warning)
	}
	return warnings
}

func (r *restore) inheritsSomeConfiguration() bool {
	return r.succession != nil && r.succession.legacy != nil && r.succession.legacy.Configuration != nil
}

// needsConfigurationAge reports whether a successor of main's primary may lack the last changes of its configuration.
func (r *restore) needsConfigurationAge(c *datadir.Cluster) bool {
	if r.purpose.Latest {
		return r.inPlace && c.FilesKnown != datadir.AllFilesKnown
	}
	return r.inPlace && c.FilesKnown == datadir.LastFilesKnown && r.at.Branch == ""
}

// newStandby finds where a new standby begins, and tells it where its WAL comes from.
func newStandby(ctx context.Context, g *globals, client *pageapi.Client, primary string) (pageapi.Position, *datadir.Standby, error) {
	if label := g.currentLabel(ctx); label != "main" {
		return pageapi.Position{}, nil, fmt.Errorf("%s cannot have a standby, because its WAL is not continuous across its sleeps: "+
			"omit --standby for a copy of its present state", label)
	}
	primary, err := stream.PlainConninfo(primary)
	if err != nil {
		return pageapi.Position{}, nil, usageError{fmt.Errorf("--primary: %w", err)}
	}
	program, err := os.Executable()
	if err != nil {
		return pageapi.Position{}, nil, err
	}
	pos, standby, err := client.NewStandby(ctx)
	if err != nil {
		return pos, nil, err
	}
	if standby.Overflowed {
		fmt.Fprintln(os.Stderr, "warning: a transaction with more than 64 subtransactions was open at the last checkpoint. "+
			"The standby accepts connections only after that transaction has ended on the primary; run CHECKPOINT then to shorten the wait")
	}
	// The standby must reach the cluster even when the node that this command was given is down.
	servers := strings.FieldsFunc(g.server, func(r rune) bool { return r == ',' })
	m, err := client.Map(ctx)
	if err != nil {
		return pos, nil, err
	}
	for _, n := range m.Nodes {
		if n.Address != "" && len(m.Nodes) > 1 && !slices.Contains(servers, n.Address) {
			servers = append(servers, n.Address)
		}
	}
	fetch := fmt.Sprintf("%s wal fetch --quiet --server %s%s", hint.Quote(program), hint.Quote(strings.Join(servers, ",")), g.accessFlags())
	if source := cmp.Or(client.Source(), pageapi.DefaultSource); source != pageapi.DefaultSource {
		fetch += " --source " + source
	} else { // the program may still be downgraded to a release without the flag
		fetch = "EVERPAGE_SOURCE=" + source + " " + fetch
	}
	fetch = strings.ReplaceAll(fetch, "%", "%%") + ` %f "%p"`
	standby.Settings = [][2]string{{"primary_conninfo", primary}, {"primary_slot_name", ""}, {"restore_command", fetch}, {"hot_standby", "on"}}
	return pos, standby, nil
}

// inPlaceLease is for how long the LSN of a copy is kept that is to take the primary's place.
const inPlaceLease = 7 * 24 * time.Hour

// configurationWarnings says why a restored server may admit other clients than its source did.
func (r *restore) configurationWarnings(c *datadir.Cluster) (warnings []string) {
	hasRules := slices.ContainsFunc(c.Files, func(f datadir.ConfigFile) bool { return f.Path == "pg_hba.conf" || f.Path == pg.ExpandedHBA })
	if !hasRules {
		warnings = append(warnings, "the source's pg_hba.conf was not captured; check the copy's access rules before clients connect")
	}
	if c.FilesKnown == datadir.LastFilesKnown && r.g.backup == nil && !r.needsConfigurationAge(c) { // --from-store never asks the source
		warnings = append(warnings, "the source could not be asked for its configuration, so the copy has the settings and access rules "+
			"that were captured last; repeat any later change")
	}
	return warnings
}

// configurationAge warns unless a node has captured the primary's configuration since the command began.
func (r *restore) configurationAge(ctx context.Context) []string {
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

func (r *restore) sourceStatus(ctx context.Context) (*pb.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, r.g.timeout)
	defer cancel()
	admin, _, err := r.client.Admin(ctx)
	if err != nil {
		return nil, err
	}
	return admin.Status(ctx, &pb.StatusRequest{})
}

// captureAges returns how long ago the nodes have captured the configuration, as far as they can be asked.
func (r *restore) captureAges(ctx context.Context) (ages []time.Duration) {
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
