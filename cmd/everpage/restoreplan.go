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

	"everpage/cmd/clone"
	"everpage/cmd/internal/hint"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// plan resolves the target, reserves a timeline and describes the directory.
func (r *restore) plan(ctx context.Context, dir string, owner owner) (*datadir.Tree, *pageapi.Resolution, error) {
	targets := map[string]string{}
	for _, m := range r.mappings {
		from, to, err := datadir.ParseTablespaceMapping(m)
		if err != nil {
			return nil, nil, usageError{err}
		}
		targets[filepath.Clean(from)] = to
	}
	if r.standby {
		if err := checkRestoreCommand(ctx, r.g, owner); err != nil {
			return nil, nil, err
		}
	}
	resolver := r.g.targets(r.client, "restore")
	resolver.RequireLatest = r.inPlace && r.mount
	point, err := r.g.resolve(ctx, resolver, r.at.Spec)
	if err == nil {
		for _, note := range r.g.reusedTargetNotes(ctx, r.client, r.at.Spec, point.Branch) {
			point.Note = target.JoinNotes(point.Note, note)
		}
	}
	r.warning = point.Warning
	pos, resolution := point.Position(), &point.Resolution
	short, cancel := context.WithTimeout(ctx, r.g.timeout)
	defer cancel()
	var standby *datadir.Standby
	if r.standby && err == nil {
		pos, standby, err = newStandby(short, r.g, r.client, r.primary)
	}
	if err != nil {
		return nil, nil, err
	}
	if pos.Branch == 0 { // main may move while a directory is written
		if pinned, err := r.client.Resolve(short, pageapi.Target{LSN: pos.LSN}); err == nil {
			pos.Branch = pinned.Branch
		}
	}
	src, err := r.client.Snapshot(short, pos)
	if err != nil {
		return nil, nil, err
	}
	r.lineage = src.Position().Branch
	if r.disk > 0 {
		standby.Settings = append(standby.Settings, clone.SmallStandbySettings(src.Major())...)
	}
	cluster, err := src.Cluster(short, src.LSN())
	if err != nil {
		return nil, nil, err
	}
	r.configWarnings = r.configurationWarnings(cluster)
	if err := datadir.CheckMapping(targets, cluster.Tablespaces); err != nil {
		return nil, nil, usageError{err}
	}
	if r.release, err = target.Pin(short, r.client, pageapi.Position{Branch: pos.Branch, LSN: src.LSN()}); err != nil {
		return nil, nil, err
	}
	// What surrounds the target is known only now that it has been received.
	if found, err := r.client.Resolve(short, pageapi.Target{Branch: pos.Branch, LSN: src.LSN()}); err == nil {
		resolution.Around = found.Around
	}
	if err := r.checkSortOrder(ctx, src); err != nil {
		return nil, nil, err
	}
	if r.scan && !r.salvage {
		if err := r.scanAll(ctx, src); err != nil {
			return nil, nil, err
		}
	}
	lost, err := r.findLost(ctx, src)
	if err != nil {
		return nil, nil, err
	}
	o := datadir.Options{
		Standby: standby, InPlace: r.inPlace, AllowMissing: r.allowMissing && !r.salvage, KeepDamage: r.mount, Zero: lost,
		TablespaceTarget: datadir.TablespacesBeside(dir, targets),
		LocaleExists:     clone.Locales(),
		PathExists: func(path string) bool {
			_, err := os.Stat(path)
			return err == nil
		},
	}
	var keep time.Duration
	if r.inPlace {
		keep = inPlaceLease
	}
	tree, err := r.client.PlanDirectory(ctx, src, o, keep)
	return tree, resolution, err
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
	if c.FilesKnown == datadir.LastFilesKnown && r.g.backup == nil { // --from-store never asks the source
		warnings = append(warnings, "the source could not be asked for its configuration, so the copy has the settings and access rules "+
			"that were captured last; repeat any later change")
	}
	return warnings
}
