package fromstore

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cluster/command"
	"everpage/cmd/node"
	"everpage/wal/pg"
)

// This file describes what a store can recover. It needs no node, and reads no layer and no WAL.

// Info describes one source in an object store.
type Info struct {
	Cluster    string    `json:"cluster"`
	Source     string    `json:"source"`
	Written    time.Time `json:"root_written"`
	WALWritten time.Time `json:"wal_written,omitzero"` // when the newest WAL object arrived; not in a copy
	CopiedAt   time.Time `json:"copied_at,omitzero"`   // only of a second copy
	Bytes      int64     `json:"bytes"`

	Lineages []Range     `json:"lineages"`
	Branches []Range     `json:"named_branches"`
	Points   []KeptPoint `json:"kept_points"`

	Notes    []string `json:"notes"`
	Problems []string `json:"problems"` // what costs a part of the history
	Others   []string `json:"other_sources,omitempty"`
}

// Range is the reach of a lineage or a branch.
type Range struct {
	Number   uint32        `json:"number"`
	Name     string        `json:"name,omitempty"` // of a branch, or "main"
	Major    pg.Major      `json:"major,omitempty"`
	Timeline pg.TimelineID `json:"timeline"`
	Parent   uint32        `json:"parent,omitempty"`
	Fork     pg.LSN        `json:"fork_lsn,omitempty"`
	Oldest   pg.LSN        `json:"oldest_lsn"`
	Layers   pg.LSN        `json:"layers_lsn"`
	Newest   pg.LSN        `json:"newest_lsn"` // 0 if nothing can be recovered
	Expired  bool          `json:"expired,omitempty"`
	Deleted  bool          `json:"deleted,omitempty"`
	Limit    string        `json:"limit,omitempty"`
}

// KeptPoint is a kept point in the object store.
type KeptPoint struct {
	Name        string    `json:"name"`
	Lineage     uint32    `json:"lineage"`
	LSN         pg.LSN    `json:"lsn"`
	Time        time.Time `json:"time,omitzero"`
	Recoverable bool      `json:"recoverable"`
}

// ReadInfo describes the source that a restore with the same options would read.
func ReadInfo(ctx context.Context, opt Options) (*Info, error) {
	raw, err := (&Backup{opt: opt}).openStore(ctx, opt.URL)
	if err != nil {
		return nil, err
	}
	whole := store.Encrypt(raw, opt.Keys)
	source, err := node.FindSource(ctx, whole, opt.Source)
	if err != nil {
		return nil, backup.WithVersions(ctx, raw, opt.Keys, err)
	}
	var objects store.Store = whole
	if source.ID != "" {
		objects = store.Below(whole, source.Dir())
	}
	contents, err := backup.ReadContents(ctx, objects, nil, nil)
	if err != nil {
		return nil, err
	}
	info, err := describeContents(contents)
	if err != nil {
		return nil, err
	}
	info.Source = cmp.Or(source.Name, command.DefaultSource)
	stored, err := backup.ReadStoredRoot(ctx, objects)
	if err != nil {
		return nil, err
	}
	if stored != nil && stored.Skipped != nil {
		info.Problems = append(info.Problems, fmt.Sprintf("the newest root is unreadable: %v", stored.Skipped))
	}
	info.CopiedAt, err = contents.Roots[0].CopyTime(ctx, objects)
	return info, err
}

func describeContents(contents *backup.Contents) (*Info, error) {
	reach, err := contents.Reach()
	if err != nil {
		return nil, err
	}
	root := reach.Root
	info := &Info{
		Cluster: root.Cluster, Written: root.Written,
		Lineages: []Range{}, Branches: []Range{}, Points: []KeptPoint{}, Notes: []string{}, Problems: []string{},
	}
	for name, object := range contents.Objects {
		info.Bytes += object.Size
		if !root.IsCopy() && strings.HasPrefix(name, "wal/") && object.Modified.After(info.WALWritten) {
			info.WALWritten = object.Modified
		}
	}
	for _, other := range root.Sources {
		if !other.Purging {
			info.Others = append(info.Others, other.Name)
		}
	}
	for _, p := range root.Points {
		point := KeptPoint{Name: p.Name, Lineage: p.Branch, LSN: p.LSN, Recoverable: backup.ReachesFork(reach.Lineages[p.Branch].End, p.LSN)}
		if p.Time != 0 {
			point.Time = p.Time.Time()
		}
		info.Points = append(info.Points, point)
	}
	info.addLineages(reach)
	info.addFailovers(reach)
	return info, info.addBranches(reach)
}

func (info *Info) addLineages(reach *backup.Reach) {
	listsMain := false
	for _, l := range reach.Root.Lines {
		r := Range{
			Number: l.Branch, Major: reach.Root.SystemOf(l.Branch).Major, Timeline: l.Timeline, Parent: l.Parent, Fork: l.Fork,
			Expired: l.Expired, Deleted: l.Deleted,
		}
		if l.Branch == reach.Main {
			r.Name = "main"
			listsMain = true
		}
		info.Lineages = append(info.Lineages, info.complete(r, reach, fmt.Sprint("lineage ", l.Branch)))
	}
	switch {
	case reach.Main == 0:
		info.Problems = append(info.Problems, "the source has no history")
	case !listsMain:
		r := Range{Number: reach.Main, Name: "main", Major: reach.Root.Major, Timeline: reach.Root.History.Timeline}
		info.Lineages = append(info.Lineages, info.complete(r, reach, "main"))
	}
}

// addFailovers notes the timelines that the root predates.
func (info *Info) addFailovers(reach *backup.Reach) {
	for _, r := range reach.Replays {
		if r.Branch != 0 {
			continue
		}
		info.Notes = append(info.Notes, fmt.Sprintf("the archive also has the newer timeline %d, up to %s", r.History.Timeline, r.End))
		if gap := r.Gap(); gap != nil {
			info.Problems = append(info.Problems, fmt.Sprintf("timeline %d: %v", r.History.Timeline, gap))
		}
	}
}

func (info *Info) addBranches(reach *backup.Reach) error {
	for _, n := range reach.Root.Named {
		var b command.NamedBranch
		if err := json.Unmarshal(n.Record, &b); err != nil {
			return fmt.Errorf("lineage %d in the object store: %w", n.Branch, err)
		}
		if b.Superseded() || b.Hidden() {
			continue
		}
		r := Range{Number: b.Number, Name: cmp.Or(b.Label, b.Name), Timeline: b.Timeline, Parent: b.Parent, Fork: b.Fork}
		info.Branches = append(info.Branches, info.complete(r, reach, "branch "+r.Name))
	}
	return nil
}

// complete adds the reach to a range, and notes what limits it. Only main must have finished its first upload.
func (info *Info) complete(r Range, reach *backup.Reach, subject string) Range {
	found := reach.Lineages[r.Number]
	r.Oldest = found.Oldest
	r.Layers = found.Layers
	r.Newest = found.End
	if found.End > max(found.Layers, r.Fork) && found.End%pg.BlockSize == 0 {
		info.Notes = append(info.Notes, fmt.Sprintf("the WAL of %s may end within a record; omit the target to restore all that is complete", subject))
	}
	if found.Limit == nil {
		if found.Damage != nil {
			info.Notes = append(info.Notes, fmt.Sprintf("%s does without a damaged object: %v", subject, found.Damage))
		}
		return r
	}
	r.Limit = found.Limit.Error()
	_, isGap := errors.AsType[*backup.WALGap](found.Limit)
	isLoss := isGap || store.IsDamage(found.Limit)
	if r.Number == reach.Main || (isLoss && !r.Deleted) {
		info.Problems = append(info.Problems, subject+": "+r.Limit)
	} else {
		info.Notes = append(info.Notes, subject+": "+r.Limit)
	}
	return r
}
