package fsm

import (
	"cmp"
	"slices"
	"time"

	"everpage/cluster/catalog"
	"everpage/cluster/command"
	"everpage/wal/pg"
)

// A source is a PostgreSQL server that the cluster follows, with everything that is kept of it. All code that follows,
// stores or serves a source works on a view: a State that shows the cluster as if it had only that source. The State
// that Raft holds is itself the view of the default source, so a cluster with no other source has the format of
// earlier releases. Branch and lease numbers are unique over all sources.

// SourcesFormat is the format of clusters that can have several sources.
const SourcesFormat = 8

// SourceInfo identifies the source of a view.
type SourceInfo struct {
	Name string `json:",omitempty"` // empty for the default source; see State.SourceName
	ID   string `json:",omitempty"` // empty for the default source
	// Removed is 0 for a live source, and otherwise 1 plus the hours of leader uptime since its removal.
	Removed int `json:",omitempty"`

	// The default source lives on all nodes, and the Raft leader leads it. Any other source has these.
	Hosts []Host `json:",omitempty"`
	Lead  string `json:",omitempty"` // ID of the host that does the leader's duties for the source
	Term  uint64 `json:",omitempty"` // increases whenever Lead changes
	// HandedOver is set if the previous lead gave up because it could not do its duties.
	HandedOver bool             `json:",omitempty"`
	Standbys   command.Standbys `json:",omitzero"`  // of the attached primary, as last seen
	Bytes      uint64           `json:",omitempty"` // of one replica of all shards, roughly
}

// Host is a node that receives the WAL of a source and may hold its shards.
type Host struct {
	Node    string // ID
	Leaving bool   `json:",omitempty"` // its shards move to the other hosts
	Since   uint64 `json:",omitempty"` // Index at which it was added, which distinguishes it from earlier assignments
}

// Source is the stored form of a source other than the default one. Its fields are described in State.
type Source struct {
	SourceInfo

	Follow       Follow
	Branches     []Branch
	Named        Named `json:",omitempty"`
	Main         uint32
	NextTimeline pg.TimelineID
	Left         []LeftSlot             `json:",omitempty"`
	Restored     []Restored             `json:",omitempty"`
	TakeOvers    command.TakeOvers      `json:",omitzero"`
	Primary      command.Primary        `json:",omitzero"`
	Files        []command.FilesVersion `json:",omitempty"`
	Proofs       []command.Proof        `json:",omitempty"`
	Roots        RootStamps             `json:",omitempty"`

	Retention      time.Duration `json:",omitempty"`
	RetentionBytes uint64        `json:",omitempty"`
	RetentionSet   bool          `json:",omitempty"`
	Keep           command.Keep  `json:",omitzero"`
	Points         Points        `json:",omitempty"`
	Horizons       []Horizon     `json:",omitempty"`
	Leases         []Lease       `json:",omitempty"`

	Map         []Assignment
	MapEpoch    uint64
	Chunks      []Override       `json:",omitempty"`
	Inventory   *catalog.Catalog `json:"-"`
	Manifests   []Manifest       `json:",omitempty"`
	CollectedUS int64            `json:",omitempty"`
}

// Phase is where a source is in its life cycle.
type Phase string

// The phases of a source.
const (
	Detached    Phase = "detached"    // no primary is attached
	Importing   Phase = "importing"   // a base backup is being taken, and main cannot be read yet
	Following   Phase = "following"   // WAL is added to main
	Reimporting Phase = "reimporting" // a base backup is being taken for a new history, and main is still the old one
	Removed     Phase = "removed"     // the removal can still be undone
	Purging     Phase = "purging"     // its data is being deleted
)

// Phase returns the phase of the view's source.
func (s *State) Phase() Phase {
	switch main := s.Branch(0); {
	case s.Source.Purging():
		return Purging
	case s.Source.Removed > 0:
		return Removed
	case !s.Follow.HasPrimary():
		return Detached
	case main == nil || !main.Imported:
		return Importing
	case s.Follow.Hole != "":
		return Reimporting
	}
	return Following
}

// Purging reports whether the source was removed too long ago for that to be undone.
func (i SourceInfo) Purging() bool { return expired(i.Removed) }

// expired reports whether something that was marked as deleted is past its day. The first hour was not a whole one.
func expired(mark int) bool { return mark > command.DroppedHours+1 }

// SourceName returns the name of the view's source.
func (s *State) SourceName() string { return cmp.Or(s.Source.Name, command.DefaultSource) }

// SlotOwner returns the owner part of the source's replication slot names.
func SlotOwner(cluster, source string) string {
	if source == command.DefaultSource {
		return cluster
	}
	return cluster + "_" + source
}

// Whole returns the state of the whole cluster, which is also the view of the default source.
func (s *State) Whole() *State { return cmp.Or(s.whole, s) }

// View returns the view of the source with an ID. That of a source that does not exist is empty, and in the phase
// Purging.
func (s *State) View(id string) *State {
	s = s.Whole()
	if id == "" {
		return s
	}
	if i := s.sourceIndex(id); i >= 0 {
		return s.Sources[i].view(s)
	}
	gone := &Source{SourceInfo: SourceInfo{ID: id, Removed: command.DroppedHours + 2}, Map: make([]Assignment, s.Shards)}
	return gone.view(s)
}

// Views lists the views of all sources by name, after that of the default source if that is in use.
func (s *State) Views() (views []*State) {
	s = s.Whole()
	if s.InUse() {
		views = append(views, s)
	}
	for _, src := range s.Sources {
		views = append(views, src.view(s))
	}
	return views
}

// InUse reports whether users see the view's source. They do not see a default source without a primary or a history.
func (s *State) InUse() bool {
	return s.Source.ID != "" || s.Follow.HasPrimary() || len(s.Branches) > 0
}

// FindSource finds the source with a name. The default source always exists.
func (s *State) FindSource(name string) (SourceInfo, bool) {
	s = s.Whole()
	if name == command.DefaultSource {
		return s.Source, true
	}
	for _, src := range s.Sources {
		if src.Name == name {
			return src.SourceInfo, true
		}
	}
	return SourceInfo{}, false
}

// Candidates lists the visible sources that a call without a source name may refer to: the default source if it is in
// use, and otherwise all others that are not removed.
func (s *State) Candidates(visible func(name string) bool) (names []string) {
	s = s.Whole()
	if s.InUse() && s.Source.Removed == 0 && visible(command.DefaultSource) {
		return onlyDefault
	}
	for _, src := range s.Sources {
		if src.Removed == 0 && visible(src.Name) {
			names = append(names, src.Name)
		}
	}
	return names
}

var onlyDefault = []string{command.DefaultSource}

func (s *State) sourceIndex(id string) int {
	return slices.IndexFunc(s.Sources, func(src *Source) bool { return src.ID == id })
}

// Host finds a node among the hosts; nil if there is none.
func (i SourceInfo) Host(node string) *Host {
	if at := slices.IndexFunc(i.Hosts, func(h Host) bool { return h.Node == node }); at >= 0 {
		return &i.Hosts[at]
	}
	return nil
}

// view combines a source with what all sources share. The view's nodes are the source's hosts.
func (src *Source) view(whole *State) *State {
	v := &State{
		whole: whole, Index: whole.Index, ID: whole.ID, Name: whole.Name, Format: whole.Format, Shards: whole.Shards, SegmentBlocks: whole.SegmentBlocks,
		Replicas: whole.Replicas, NextBranch: whole.NextBranch, NextLease: whole.NextLease, Security: whole.Security, Former: whole.Former,
		StoreMark: whole.StoreMark, Copies: whole.Copies,

		Source: src.SourceInfo, Follow: src.Follow, Branches: src.Branches, Named: src.Named, Main: src.Main, NextTimeline: src.NextTimeline, Left: src.Left,
		Restored: src.Restored, TakeOvers: src.TakeOvers, Primary: src.Primary, Files: src.Files, Proofs: src.Proofs, Roots: src.Roots,
		Retention: src.Retention, RetentionBytes: src.RetentionBytes, RetentionSet: src.RetentionSet, Keep: src.Keep,
		Points: src.Points, Horizons: src.Horizons, Leases: src.Leases,
		Map: src.Map, MapEpoch: src.MapEpoch, Chunks: src.Chunks, Inventory: src.Inventory, Manifests: src.Manifests, CollectedUS: src.CollectedUS,
	}
	for _, n := range whole.Nodes {
		if h := src.Host(n.ID); h != nil {
			// A node that is being drained keeps its replicas until the source has another host for them.
			n.State = command.Active
			if h.Leaving {
				n.State = command.Draining
			}
			v.Nodes = append(v.Nodes, n)
		}
	}
	return v
}

// sourceOf is the inverse of Source.view.
func sourceOf(v *State) *Source {
	return &Source{
		SourceInfo: v.Source, Follow: v.Follow, Branches: v.Branches, Named: v.Named, Main: v.Main, NextTimeline: v.NextTimeline, Left: v.Left,
		Restored: v.Restored, TakeOvers: v.TakeOvers, Primary: v.Primary, Files: v.Files, Proofs: v.Proofs, Roots: v.Roots,
		Retention: v.Retention, RetentionBytes: v.RetentionBytes, RetentionSet: v.RetentionSet, Keep: v.Keep,
		Points: v.Points, Horizons: v.Horizons, Leases: v.Leases,
		Map: v.Map, MapEpoch: v.MapEpoch, Chunks: v.Chunks, Inventory: v.Inventory, Manifests: v.Manifests, CollectedUS: v.CollectedUS,
	}
}
