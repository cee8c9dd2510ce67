package storecopy

// This file finds out what a store holds.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"everpage/backup"
	"everpage/backup/archive"
	"everpage/backup/store"
)

const (
	top     = "" // the directory of the default source, whose root lists the other sources
	keysDir = "keys/"
)

// listing has the stored sizes and the times of objects, by their full names.
type listing map[string]store.Info

// survey is the state of a store.
type survey struct {
	claim    backup.Claim
	roots    map[string]*backup.StoredRoot // by the directory of their source
	objects  listing
	suspects map[string]bool // only of the copy; see suspects.go
	current  time.Time       // only of the original; see backup.CurrentUntil
}

// add lists the backup's objects and the markers of its keys.
func (l listing) add(ctx context.Context, s store.Store) error {
	for _, dir := range []string{keysDir, "root/", "manifests/", "layers/", "wal/", "sources/"} {
		err := s.List(ctx, dir, func(i store.Info) error {
			if dir == keysDir || backup.IsBackupObject(i.Name) {
				l[i.Name] = i
			}
			return nil
		})
		if err != nil {
			return fmt.Errorf("could not list %s: %w", s, err)
		}
	}
	return nil
}

func (l listing) has(name string) bool {
	_, ok := l[name]
	return ok
}

// below returns the sorted names in a directory, relative to it.
func (l listing) below(dir string) []string {
	var names []string
	for name := range l {
		if rest, ok := strings.CutPrefix(name, dir); ok {
			names = append(names, rest)
		}
	}
	slices.Sort(names)
	return names
}

func (l listing) archive(dir string, id archive.ID) *archive.Inventory {
	return archive.NewInventory(id, l.below(dir))
}

// sources returns the named sources that have objects.
func (l listing) sources() []backup.SourceRecord {
	var sources []backup.SourceRecord
	for _, object := range l.below("sources/") {
		key, _, _ := strings.Cut(object, "/")
		name, id, _ := strings.Cut(key, ".")
		sources = append(sources, backup.SourceRecord{Name: name, ID: id})
	}
	return slices.Compact(sources)
}

// dirs returns the directories of the sources with a root, top first.
func (s *survey) dirs() []string { return slices.Sorted(maps.Keys(s.roots)) }

// listed returns the top root's record of the source in a directory.
func (s *survey) listed(dir string) (backup.SourceRecord, bool) {
	if root := s.roots[top]; root != nil {
		for _, source := range root.Sources {
			if source.Dir() == dir {
				return source, true
			}
		}
	}
	return backup.SourceRecord{}, false
}

func (s *survey) isPurging(dir string) bool {
	source, _ := s.listed(dir)
	return source.Purging
}

// cluster returns the ID of the cluster whose backup the store has.
func (s *survey) cluster() string {
	if id := stampOf(s.roots[top]).Cluster; id != "" {
		return id
	}
	return strings.TrimPrefix(s.claim.ID, claimPrefix)
}

func (s *survey) readRoot(ctx context.Context, whole store.Store, dir string) error {
	objects := store.Below(whole, dir)
	root, err := backup.ReadStoredRoot(ctx, objects)
	if err != nil {
		return fmt.Errorf("could not read the root of %s: %w", objects, err)
	}
	if root != nil {
		s.roots[dir] = root
	}
	return nil
}

// surveyCopy refuses a destination that is neither empty nor a copy. It reads the claim after the listing, because a
// concurrent update writes that before its objects.
func (u *update) surveyCopy(ctx context.Context) (*survey, error) {
	s := &survey{roots: map[string]*backup.StoredRoot{}, objects: listing{}}
	if err := s.objects.add(ctx, u.to.raw); err != nil {
		return nil, err
	}
	var err error
	s.claim, err = (&backup.Owner{Store: u.to.plain}).Newest(ctx)
	if err != nil {
		return nil, fmt.Errorf("could not read the claim on %s: %w", u.To, err)
	}
	if err := u.checkIsCopy(s); err != nil {
		return nil, err
	}
	s.suspects, err = u.listSuspects(ctx)
	if err != nil {
		return nil, err
	}
	for _, source := range s.objects.sources() {
		if err := s.readRoot(ctx, u.to.plain, source.Dir()); err != nil {
			return nil, err
		}
	}
	return s, s.readRoot(ctx, u.to.plain, top)
}

// surveyOriginal lists the objects before and after it reads the roots, and keeps both listings. The first has the WAL
// that is collected meanwhile, and the second what the roots name. One listing can also miss both a segment and the pieces
// that it replaces.
func (u *update) surveyOriginal(ctx context.Context) (*survey, error) {
	current, err := backup.CurrentUntil(ctx, u.from.raw)
	if err != nil {
		return nil, fmt.Errorf("could not list %s: %w", u.From, err)
	}
	s := &survey{roots: map[string]*backup.StoredRoot{}, objects: listing{}, current: current}
	if err := s.objects.add(ctx, u.from.raw); err != nil {
		return nil, err
	}
	if err := s.readRoot(ctx, u.from.plain, top); err != nil {
		return nil, err
	}
	if s.roots[top] == nil {
		return nil, fmt.Errorf("%w: %s", backup.ErrNoRoot, u.From)
	}
	for _, source := range s.objects.sources() {
		if err := u.surveySource(ctx, s, source.Dir()); err != nil {
			return nil, err
		}
	}
	complete := false
	for _, dir := range s.dirs() {
		if err := s.roots[dir].Skipped; err != nil {
			return nil, fmt.Errorf("%s: %w", describe(dir), err)
		}
		complete = complete || s.roots[dir].Complete()
	}
	if !complete {
		return nil, fmt.Errorf("%s has no complete backup yet; run \"everpage backup now\" first", u.From)
	}
	s.claim, err = (&backup.Owner{Store: u.from.plain}).Newest(ctx)
	if err != nil {
		return nil, fmt.Errorf("could not read the claim on %s: %w", u.From, err)
	}
	return s, s.objects.add(ctx, u.from.raw)
}

// surveySource adds the root of a named source of the original. The top root may not list a new source yet. It also does
// not list one that a recovery has skipped; that has no root of the present cluster, and is left out.
func (u *update) surveySource(ctx context.Context, s *survey, dir string) error {
	source, listed := s.listed(dir)
	if source.Purging {
		return nil
	}
	err := s.readRoot(ctx, u.from.plain, dir)
	switch {
	case err != nil && (listed || !isFault(err)):
		return err
	case !listed && stampOf(s.roots[dir]).Cluster != stampOf(s.roots[top]).Cluster:
		delete(s.roots, dir)
	case listed && s.roots[dir] == nil && len(s.objects.below(dir+"layers/")) > 0:
		return &store.Error{Op: "get", Name: dir + "root/", Kind: store.ErrNotExist, Err: errors.New("the source has layers, but no root")}
	}
	return nil
}

// describe names the source in a directory.
func describe(dir string) string {
	if dir == top {
		return "source default"
	}
	name, _, _ := strings.Cut(strings.TrimPrefix(dir, "sources/"), ".")
	return "source " + name
}
