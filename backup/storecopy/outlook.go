package storecopy

// This file asks backup.Contents.Reach what the copy can recover, before and after it gets the original's roots.

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/backup"
	"everpage/backup/store"
)

// reach says what a store with some objects can recover of the source in a directory. It counts on no earlier root.
func (u *update) reach(dir string, root *backup.Root, objects listing) (*backup.Reach, error) {
	contents := backup.Contents{Roots: []*backup.Root{root}, Objects: map[string]store.Info{}, Manifests: u.manifests}
	for _, name := range objects.below(dir) {
		contents.Objects[name] = objects[dir+name]
	}
	reach, err := contents.Reach()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", describe(dir), err)
	}
	return reach, nil
}

// asCopied returns a root of the original as the copy will have it, except for its number.
func (s *survey) asCopied(dir string) *backup.Root {
	root := s.roots[dir].Root
	root.Copied = s.walEnds(dir)
	root.Epoch = 0
	root.Counter = 1
	return &root
}

// noteGaps notes a fault wherever a recovery from the objects that are held would stop before the end of the original's
// WAL.
func (u *update) noteGaps(original *survey, held listing) error {
	for _, dir := range original.dirs() {
		reach, err := u.reach(dir, original.asCopied(dir), held)
		if err != nil {
			return err
		}
		for _, replay := range reach.Replays {
			if gap := replay.Gap(); gap != nil && reach.Root.Complete() {
				u.note(fmt.Errorf("%s: %w", describe(dir), gap))
			}
		}
	}
	return nil
}

// usable lists the objects of the copy after the transfers, without those that are known to be corrupt. It includes WAL
// that the original no longer has, which may replace a damaged layer.
func usable(needs []*need, copied *survey, held listing) listing {
	objects := maps.Clone(copied.objects)
	for name := range copied.suspects {
		delete(objects, name)
	}
	for _, n := range needs {
		delete(objects, n.path())
	}
	maps.Copy(objects, held)
	return objects
}

// outlook is what the same objects of a source can recover with the copy's root, and with the original's.
type outlook struct {
	dir           string
	before, after *backup.Reach
}

type outlooks []outlook

func (u *update) foresee(original, copied *survey, objects listing) (outlooks, error) {
	var all outlooks
	for _, dir := range original.dirs() {
		after, err := u.reach(dir, original.asCopied(dir), objects)
		if err != nil {
			return nil, err
		}
		before := &backup.Reach{}
		if last := copied.roots[dir]; last != nil {
			before, err = u.reach(dir, &last.Root, objects)
			if err != nil {
				return nil, err
			}
		}
		all = append(all, outlook{dir: dir, before: before, after: after})
	}
	return all, nil
}

// harm says why damaged layers or manifests forbid the new root, or returns "". A gap alone never does, because newer
// layers only make a recovery need less WAL.
func (o outlook) harm() string {
	root := o.after.Root
	isDamaged := func(n backup.Need) bool { return n.Damage != nil && !n.Optional }
	if !root.Complete() || !slices.ContainsFunc(o.after.Needs, isDamaged) {
		return ""
	}
	anyIntact := false
	for _, branch := range slices.Sorted(maps.Keys(o.after.Lineages)) {
		before, after := o.before.Lineages[branch], o.after.Lineages[branch]
		deleted := slices.ContainsFunc(root.Lines, func(l backup.BranchRecord) bool { return l.Branch == branch && l.Deleted })
		if after.Limit != nil && after.End < before.End && !deleted {
			return fmt.Sprintf("%s: only the copy has lineage %d up to %s; if that cannot be repaired, keep this copy, and copy to an empty location",
				describe(o.dir), branch, before.End)
		}
		anyIntact = anyIntact || after.End != 0
	}
	if !anyIntact { // a recovery would stop at this source
		return describe(o.dir) + " has no intact lineage"
	}
	return ""
}

// losses has a line for each lineage that damage cuts short in the copy.
func (all outlooks) losses() string {
	var lines strings.Builder
	for _, o := range all {
		for _, text := range o.after.Losses() {
			fmt.Fprintf(&lines, "%s: in the copy, %s\n", describe(o.dir), text)
		}
	}
	return lines.String()
}

// firstUploads warns of the sources that are attached, but have never had a backup.
func (all outlooks) firstUploads() (warnings []string) {
	for _, o := range all {
		if root := o.after.Root; !root.Complete() && !root.Removed && root.Conninfo != "" {
			warnings = append(warnings, describe(o.dir)+" has no complete backup yet, so the copy has none of its commits")
		}
	}
	return warnings
}

// checkMains fails if the backup of a source has only older lineages than main.
func (all outlooks) checkMains() error {
	for _, o := range all {
		root := o.after.Root
		if main := o.after.Lineages[o.after.Main]; main.End == 0 && root.Complete() && !root.Removed {
			return fmt.Errorf("%w: main of %s is lineage %d, and %w\nall else was copied; repeat the command after \"everpage backup now\"",
				ErrIncomplete, describe(o.dir), o.after.Main, main.Limit)
		}
	}
	return nil
}
