package recovery

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cluster/command"
	"everpage/pageapi"
)

// This file plans the recovery of a temporary node, which needs a single source, and of its branches at most one. A
// "name" here is that of a source or of a branch; the two share one namespace.

// readSinglePlan plans the recovery of what a name refers to. Damage to other sources does not matter. earlier may be
// nil; see Attempt.
func readSinglePlan(ctx context.Context, objects store.Store, name string, earlier *backup.Root) (*Plan, error) {
	s, err := findSource(ctx, objects, name)
	if err != nil {
		return nil, err
	}
	if earlier != nil {
		s.root = earlier
	}
	if s.root == nil || !s.root.Complete() {
		return nil, fmt.Errorf("%w of source %q that is complete", backup.ErrNoRoot, cmp.Or(s.Name, command.DefaultSource))
	}
	p := &Plan{sources: []planned{s}, Root: s.root}
	p.describeCluster()
	for _, b := range s.root.Named {
		p.nextBranch = max(p.nextBranch, b.Branch+1)
	}
	s.root.Removed = false // it can be read for as long as its objects exist
	for _, other := range s.root.Sources {
		if !other.Purging {
			p.Others = append(p.Others, other.Name)
		}
	}
	s.root.Sources = nil
	s.root.Named, err = lineagesOfBranch(s.root, name)
	return p, err
}

// FindSource returns the source that a temporary node would recover.
func FindSource(ctx context.Context, objects store.Store, name string) (backup.SourceRecord, error) {
	s, err := findSource(ctx, objects, name)
	return s.SourceRecord, err
}

// findSource returns the source that has a name, or a branch of that name. The empty name means what it does to a
// cluster: the default source if that is in use, or else the only other one.
func findSource(ctx context.Context, objects store.Store, name string) (planned, error) {
	wantsDefault := name == "" || name == command.DefaultSource
	top, unread := backup.ReadSourceRoot(ctx, objects)
	if unread != nil && wantsDefault {
		return planned{}, unread
	}
	if unread == nil && (name == command.DefaultSource || answersTo(top, name)) {
		return planned{root: top}, nil
	}
	others, err := listOthers(ctx, objects, top)
	if err != nil {
		return planned{}, err
	}
	if slices.ContainsFunc(others, func(r backup.SourceRecord) bool { return r.Name == name }) {
		others = slices.DeleteFunc(others, func(r backup.SourceRecord) bool { return r.Name != name })
	}
	var matches []planned
	var names []string
	for _, r := range others {
		root, err := backup.ReadSourceRoot(ctx, store.Below(objects, r.Dir()))
		if err != nil {
			unread = errors.Join(unread, fmt.Errorf("source %q: %w", r.Name, err))
			continue
		}
		names = append(names, r.Name)
		if r.Name == name || answersTo(root, name) {
			matches = append(matches, planned{r, root})
		}
	}
	switch {
	case len(matches) == 1 && (name != "" || unread == nil):
		return matches[0], nil
	case unread != nil: // that source may be the one
		return planned{}, unread
	case len(matches) > 1 && name == "":
		return planned{}, pageapi.Errorf(pageapi.Invalid, "the object store has several sources; choose one with --source: %s", strings.Join(names, ", "))
	case len(matches) > 1:
		return planned{}, fmt.Errorf("both %s and %s hold a source or branch named %q", matches[0].Dir(), matches[1].Dir(), name)
	}
	if top != nil && top.Complete() {
		names = slices.Insert(names, 0, command.DefaultSource)
	}
	if len(names) == 0 {
		return planned{}, fmt.Errorf("%w: %s", backup.ErrNoRoot, objects)
	}
	if name == "" {
		return planned{}, pageapi.Errorf(pageapi.Invalid, "no source in the object store is in use; choose one with --source: %s", strings.Join(names, ", "))
	}
	return planned{}, pageapi.Errorf(pageapi.NotFound, "the object store has no source or branch %q; its sources are: %s", name, strings.Join(names, ", "))
}

// listOthers lists the named sources that have objects and are not being deleted. top may be nil. A name that top lists
// refers to that directory only: another one was left behind by --recover-skip.
func listOthers(ctx context.Context, objects store.Store, top *backup.Root) ([]backup.SourceRecord, error) {
	found, err := backup.ListSources(ctx, objects)
	if err != nil || top == nil {
		return found, err
	}
	for _, listed := range top.Sources {
		found = slices.DeleteFunc(found, func(r backup.SourceRecord) bool {
			if listed.Purging {
				return r.Key() == listed.Key()
			}
			return r.Name == listed.Name
		})
		if !listed.Purging {
			found = append(found, listed)
		}
	}
	return found, nil
}

// answersTo reports whether a root, which may be nil, has a branch of a name. Any source in use answers to the empty name.
func answersTo(root *backup.Root, name string) bool {
	if root == nil {
		return false
	}
	if name == "" {
		return !root.Removed && (root.Conninfo != "" || len(root.Branches) > 0)
	}
	lineages, _ := lineagesOfBranch(root, name) // the root's checksum covers its records
	return len(lineages) > 0
}

// lineagesOfBranch returns the lineages of a branch and those that they inherit from, parents first. None of them expires.
func lineagesOfBranch(root *backup.Root, name string) (kept []backup.NamedRoot, err error) {
	inherited := map[uint32]bool{}
	for _, r := range slices.Backward(root.Named) {
		var b command.NamedBranch
		if err := json.Unmarshal(r.Record, &b); err != nil {
			return nil, fmt.Errorf("lineage %d in the object store: %w", r.Branch, err)
		}
		if b.Name != name && !inherited[b.Number] {
			continue
		}
		inherited[b.Parent] = true
		b.ExpiresUS = 0
		r.Record, err = json.Marshal(b)
		if err != nil {
			return nil, err
		}
		kept = slices.Insert(kept, 0, r)
	}
	return kept, nil
}
