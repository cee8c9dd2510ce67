package recovery

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cluster/command"
)

// Plan is what an object store gives back.
type Plan struct {
	Cluster               string // its name
	Shards, SegmentBlocks uint32
	Others                []string     // the sources that the plan of a single, default source leaves out
	Root                  *backup.Root // only in the plan of a single source

	sources    []planned // the default source first
	nextBranch uint32    // above the branches of all sources
}

// planned is a source that is to be recovered.
type planned struct {
	backup.SourceRecord              // empty for the default source
	root                *backup.Root // nil: it has none, or is being deleted
}

// readPlan finds the sources in an object store and reads their roots. The root of the default source lists the others,
// but it may lag behind them, so their directories count too. skip has names or directory names of sources to leave out.
func readPlan(ctx context.Context, objects store.Store, skip []string, log *slog.Logger) (*Plan, error) {
	top, err := backup.ReadSourceRoot(ctx, objects)
	if err != nil {
		return nil, err
	}
	var listed []backup.SourceRecord
	if top != nil {
		listed = top.Sources
	}
	found, err := backup.ListSources(ctx, objects)
	if err != nil {
		return nil, err
	}
	all := slices.Concat(listed, slices.DeleteFunc(found, func(r backup.SourceRecord) bool {
		return slices.ContainsFunc(listed, func(l backup.SourceRecord) bool { return l.Key() == r.Key() })
	}))
	if all, err = without(all, skip, log); err != nil {
		return nil, err
	}
	p := &Plan{sources: []planned{{root: top}}}
	for _, r := range all {
		if err := p.add(ctx, objects, r, slices.Contains(listed, r), log); err != nil {
			return nil, skippable(r, err)
		}
	}
	if err := p.checkNotEmpty(objects); err != nil {
		return nil, err
	}
	p.describeCluster()
	return p, nil
}

// describeCluster fills in what the roots of the sources say about their cluster.
func (p *Plan) describeCluster() {
	for _, s := range slices.Backward(p.sources) {
		if s.root == nil {
			continue
		}
		p.Cluster, p.Shards, p.SegmentBlocks = s.root.Cluster, s.root.Shards, s.root.SegmentBlocks
		p.nextBranch = max(p.nextBranch, s.root.NextBranch)
		for _, l := range s.root.Lines {
			p.nextBranch = max(p.nextBranch, l.Branch+1)
		}
	}
}

// without leaves out the sources that the operator has given up.
func without(all []backup.SourceRecord, skip []string, log *slog.Logger) ([]backup.SourceRecord, error) {
	for _, name := range skip {
		if !slices.ContainsFunc(all, func(r backup.SourceRecord) bool { return r.Name == name || r.Key() == name }) {
			return nil, fmt.Errorf("--recover-skip %s: the object store has no such source, and the default source cannot be skipped", name)
		}
	}
	return slices.DeleteFunc(all, func(r backup.SourceRecord) bool {
		skipped := slices.Contains(skip, r.Name) || slices.Contains(skip, r.Key())
		if skipped {
			log.Warn("the source is not recovered; its objects and its replication slots are left as they are", "source", r.Name, "objects", r.Dir())
		}
		return skipped
	}), nil
}

// skippable is the error of a source that cannot be recovered.
func skippable(r backup.SourceRecord, err error) error {
	if r.ID == "" {
		return err
	}
	return fmt.Errorf("source %q: %w; to recover the others without it, add --recover-skip %s", r.Name, err, r.Key())
}

// add reads the root of a named source. listed says that the root of the default source names it.
func (p *Plan) add(ctx context.Context, objects store.Store, r backup.SourceRecord, listed bool, log *slog.Logger) (err error) {
	s := planned{SourceRecord: r}
	if command.CheckSourceName(r.Name) != nil || r.Name == command.DefaultSource || r.ID == "" || strings.Trim(r.ID, "0123456789abcdef") != "" {
		log.Warn("ignoring objects that belong to no source", "objects", r.Dir())
		return nil
	}
	if !r.Purging {
		if s.root, err = backup.ReadSourceRoot(ctx, store.Below(objects, r.Dir())); err != nil {
			return err
		}
	}
	if s.root == nil && !listed {
		log.Warn("ignoring the objects of a source that has no root and that the cluster does not list", "source", r.Name, "objects", r.Dir())
		return nil
	}
	switch i := slices.IndexFunc(p.sources, func(other planned) bool { return other.Name == r.Name }); {
	case i < 0:
		p.sources = append(p.sources, s)
	case p.sources[i].Purging: // its name was given again, so its objects are gone
		p.sources[i] = s
	default:
		return fmt.Errorf("both %s and %s hold a source of that name", p.sources[i].Dir(), r.Dir())
	}
	return nil
}

// checkNotEmpty fails if the plan would bring nothing back.
func (p *Plan) checkNotEmpty(objects store.Store) error {
	top := p.sources[0].root
	switch {
	case top != nil && top.Complete(), slices.ContainsFunc(p.sources[1:], func(s planned) bool { return !s.Purging }):
		return nil
	case top == nil || top.SystemID == 0:
		return fmt.Errorf("%w: %s", backup.ErrNoRoot, objects)
	}
	return fmt.Errorf("%w that is complete: its base backup has not been uploaded", backup.ErrNoRoot)
}
