package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"everpage/backup/archive"
	"everpage/backup/store"
	"everpage/cluster/placement"
	"everpage/wal"
	"everpage/wal/pg"
)

// The formats of roots. A release refuses a newer one than it knows. Roots of clusters before format 7 have format 1.
const (
	// CompressedRoot is the format of a root whose layers may have compressed images, and whose shards may have image
	// layers.
	CompressedRoot = 2
	// PointsRoot is the format of the roots of a cluster at format 8. They may list kept points and other sources.
	PointsRoot = 3
	// SupersededRoot is the format of a root that lists superseded lineages of branches.
	SupersededRoot = 4
	// MountsRoot is the format of a root that lists the leases of mounts, which an older release would let expire.
	MountsRoot = 5
	// TakeOversRoot is the format of a root that records take-overs, whose fence an older release would lift, or mounts
	// that keep their limit or report a mismatch.
	TakeOversRoot = 6
	// SenderRoot is the format of a root with a Sender, which an older release would take for a detached source.
	SenderRoot = 7

	rootFormat = SenderRoot
)

// Sender is what a recovery must know of "everpage primary", whose mount sends the WAL.
type Sender struct {
	Directory string   `json:",omitempty"` // that is followed; empty while an attached server is
	Cluster   string   // ID of the cluster that has written the root
	Earlier   []string `json:",omitempty"` // IDs of the lost ones whose latest directory that has yet to find
	Machines  []string // that run it, or could take over
	Kept      *Kept    `json:",omitempty"`
}

// Kept is what a root has of the files of "everpage primary" that the WAL does not rebuild.
type Kept struct {
	Directory string   // whose files they are
	Pack      []byte   `json:",omitempty"` // of the configuration and the user's files, in an encrypted store
	Names     []string `json:",omitempty"` // of the files that Pack lacks
	Slots     []string `json:",omitempty"` // the names of the replication slots
}

// Root is the starting point for recovering a source: everything that a new cluster needs to continue from the store
// alone. Each root is a separate object, and the newest is authoritative.
type Root struct {
	Format  int
	Epoch   uint64 // of the writing cluster: increases with every start and leader
	Counter uint64
	Written time.Time
	// Stamps identifies the roots from which this one descends, and last this one. Releases before 0.5 write none.
	Stamps []Stamp `json:",omitempty"`

	Cluster       string
	Shards        uint32
	SegmentBlocks uint32

	SystemID       uint64
	Major          pg.Major
	WALSegmentSize wal.SegmentSize
	History        wal.History   // of the followed timeline
	Conninfo       string        // without its password
	Primary        string        // for display
	Kind           pg.ServerKind `json:",omitempty"`
	NextTimeline   pg.TimelineID
	Slots          []string `json:",omitempty"` // the nodes' slots on the primary, including those still to be dropped

	Branches []BranchRoot

	// The agreed horizon of each lineage, and the retention settings.
	Horizons       map[uint32]pg.LSN `json:",omitempty"`
	Retention      time.Duration     `json:",omitempty"`
	RetentionBytes uint64            `json:",omitempty"`
	Leases         []Lease           `json:",omitempty"`
	Keep           Keep              `json:",omitzero"`
	Points         []Point           `json:",omitempty"`

	// Main and Lines record the main lineage and the ancestry of those with a base backup, own or inherited. Roots of
	// older releases have neither, and describe a single lineage.
	Main  uint32         `json:",omitempty"`
	Lines []BranchRecord `json:",omitempty"`

	// Files holds the primary's configuration files. It is opaque to this package.
	Files json.RawMessage `json:",omitempty"`

	// TakeOvers says which servers are fenced. It is opaque to this package.
	TakeOvers json.RawMessage `json:",omitempty"`

	Sender *Sender `json:",omitempty"`

	// ClockSetback is the end of main's first commit after the primary's clock was last set back, or 0.
	ClockSetback pg.LSN `json:",omitempty"`

	// Settings are those of the whole cluster, in the root of the default source. They are opaque to this package.
	Settings json.RawMessage `json:",omitempty"`

	Named []NamedRoot `json:",omitempty"` // parents first

	Removed bool `json:",omitempty"` // the source was removed, which can still be undone

	// Only the root of the default source has these, and only while there are other sources.
	Sources    []SourceRecord `json:",omitempty"`
	NextBranch uint32         `json:",omitempty"` // no source has used this number or a higher one

	// Only a copy has these; see copied.go.
	Copied   []CopiedWAL `json:",omitempty"`
	CopiedAt time.Time   `json:",omitzero"` // see CopyTime; release 0.6 writes none
}

// Stamp identifies a root by who wrote it: see command.RootStamp.
type Stamp struct {
	Cluster string
	Writer  string
	Serial  uint64
}

// writer returns the ID of the cluster that wrote a root, if it says.
func (r *Root) writer() string {
	if len(r.Stamps) == 0 {
		return ""
	}
	return r.Stamps[len(r.Stamps)-1].Cluster
}

// Lease is recorded for its holder, who cannot take a new one below the horizon after a recovery.
type Lease struct {
	Number        uint64
	Branch        uint32
	LSN           pg.LSN
	Seconds       uint32
	Holder, Owner string
	History       bool  `json:",omitempty"` // it keeps all history since its LSN, not only that moment
	Kept          bool  `json:",omitempty"` // it holds the pages of a clone that has data of its own
	Mount         Mount `json:",omitzero"`
}

// Mount is the part of a lease that only a mount has: see command.Mount.
type Mount struct {
	ID, Role   string
	NextBranch uint32 `json:",omitempty"`
	NextLSN    pg.LSN `json:",omitempty"`

	// These require TakeOversRoot.
	KeepsLimit bool          `json:",omitempty"`
	Timeline   pg.TimelineID `json:",omitempty"` // only with KeepsLimit
	Mismatch   string        `json:",omitempty"`
}

// Keep is the part of the retention policy that is independent of the horizon: see command.Keep.
type Keep struct {
	Daily, Monthly int
	Zone           string
	WAL            time.Duration
}

// Point is a kept point: see command.Point.
type Point struct {
	Name   string
	Branch uint32
	LSN    pg.LSN
	Time   pg.Timestamp
}

// BranchRecord describes the origin of a lineage.
type BranchRecord struct {
	Branch   uint32
	Parent   uint32 // 0: it began with a base backup
	Fork     pg.LSN
	Timeline pg.TimelineID
	History  []byte // the .history file of Timeline
	Start    pg.LSN
	Begin    pg.LSN `json:",omitempty"` // start of the timeline's WAL, if after Fork
	// Consistent is the end of the base backup, if the lineage began with one. Release 0.6 writes none.
	Consistent pg.LSN `json:",omitempty"`
	// System identifies the system whose history begins with this lineage; nil means that of the root.
	System  *System `json:",omitempty"`
	Deleted bool    `json:",omitempty"` // marked as deleted
	Expired bool    `json:",omitempty"` // only its pins are retained, and none of its WAL
	// ExpiredTimelines are those of its descendants that have expired and were removed.
	ExpiredTimelines []pg.TimelineID `json:",omitempty"`
}

// System identifies the PostgreSQL system of a history and the location of its WAL.
type System struct {
	archive.ID
	Major pg.Major
}

// SystemOf returns the system to which a lineage belongs.
func (r *Root) SystemOf(branch uint32) System {
	l := r.record(branch)
	for range r.Lines { // a bound, should parents ever go in a circle
		if l.Parent == 0 {
			break
		}
		l = r.record(l.Parent)
	}
	if l.System != nil {
		return *l.System
	}
	return System{ID: archive.ID{SystemID: r.SystemID, SegmentSize: r.WALSegmentSize}, Major: r.Major}
}

// record is how a branch came to be.
func (r *Root) record(branch uint32) BranchRecord {
	for _, l := range r.Lines {
		if l.Branch == branch {
			return l
		}
	}
	return BranchRecord{Branch: branch}
}

// BranchRoot is a lineage in a Root.
type BranchRoot struct {
	Branch    uint32
	Manifests []ManifestRoot // by shard
}

// whole tells whether a branch can be restored by itself: there is a manifest of each shard, and of what is small.
func (b *BranchRoot) whole(shards uint32) bool {
	return len(b.Manifests) == int(shards)+1 && slices.ContainsFunc(b.Manifests, func(m ManifestRoot) bool { return m.Shard == placement.Metadata })
}

// wholeManifests returns the manifests of a lineage, or nil unless it has all of them.
func (r *Root) wholeManifests(branch uint32) []ManifestRoot {
	for _, b := range r.Branches {
		if b.Branch == branch && b.whole(r.Shards) {
			return b.Manifests
		}
	}
	return nil
}

// namedLayers returns the layers of a named branch, if there is one with that number.
func (r *Root) namedLayers(branch uint32) []Layer {
	for _, n := range r.Named {
		if n.Branch == branch {
			return n.Layers
		}
	}
	return nil
}

// LayersEnd returns the LSN that all layers of a lineage or a named branch reach, or 0 if a part of it has none.
func (r *Root) LayersEnd(branch uint32) pg.LSN {
	if manifests := r.wholeManifests(branch); manifests != nil {
		return slices.MinFunc(manifests, func(x, y ManifestRoot) int { return cmp.Compare(x.LSN, y.LSN) }).LSN
	}
	if layers := r.namedLayers(branch); len(layers) > 0 {
		return layers[len(layers)-1].Hi
	}
	return 0
}

// ManifestRoot is a shard's manifest in a Root.
type ManifestRoot struct {
	Shard placement.Shard
	Ref   string
	LSN   pg.LSN
}

const rootDir = "root/"

func (r *Root) name() string { return fmt.Sprintf("%s%016x-%016x", rootDir, r.Epoch, r.Counter) }

// ErrNoRoot means that a store holds no backup.
var ErrNoRoot = errors.New("the object store has no backup of a cluster")

// roots lists the names of the root objects, oldest first.
func roots(ctx context.Context, s store.Store) (names []string, err error) {
	err = s.List(ctx, rootDir, func(i store.Info) error {
		if _, _, ok := parseRoot(i.Name); ok {
			names = append(names, i.Name)
		}
		return nil
	})
	slices.Sort(names)
	return names, err
}

func parseRoot(name string) (epoch, counter uint64, ok bool) {
	a, b, ok := strings.Cut(strings.TrimPrefix(name, rootDir), "-")
	if !ok || len(a) != 16 || len(b) != 16 {
		return 0, 0, false
	}
	epoch, err1 := strconv.ParseUint(a, 16, 64)
	counter, err2 := strconv.ParseUint(b, 16, 64)
	return epoch, counter, err1 == nil && err2 == nil
}

// ReadRoot returns the newest root in a store, skipping damaged ones.
func ReadRoot(ctx context.Context, s store.Store) (*Root, error) {
	names, err := roots(ctx, s)
	if err != nil {
		return nil, err
	}
	var damaged error
	for _, name := range slices.Backward(names) {
		r, err := checkRoot(ctx, s, name)
		if err != nil {
			if store.Temporary(err) {
				return nil, err
			}
			damaged = errors.Join(damaged, err)
			continue
		}
		if r.Format > rootFormat {
			return nil, fmt.Errorf("%s in %s has format %d, but this release supports up to %d; use the newer release", name, s, r.Format, rootFormat)
		}
		return r, nil
	}
	if damaged != nil {
		return nil, damaged
	}
	return nil, fmt.Errorf("%w: %s", ErrNoRoot, s)
}

func readRoot(ctx context.Context, s store.Store, name string) (*Root, error) {
	b, err := store.ReadAll(ctx, s, name, 0, -1)
	if err != nil {
		return nil, err
	}
	var r Root
	if err := openJSON(b, &r); err != nil {
		return nil, &store.Error{Op: "get", Name: name, Kind: store.ErrCorrupt, Err: err}
	}
	return &r, nil
}

// rootWriter writes one leader's roots. Garbage collection deletes them.
type rootWriter struct {
	store   store.Store
	term    uint64 // in which it leads
	epoch   uint64
	counter uint64
	newest  string // name of the root that it last wrote or found
	// unlisted is how many more calls of current may do without a listing of all roots.
	unlisted int
}

// rootsPerCheck is about how many roots current lists on average. A primary that evicts pages causes thousands within the
// grace period, and waits for each.
const rootsPerCheck = 100

// openRoots finds out which roots there are, so that the next one is the newest.
func openRoots(ctx context.Context, s store.Store, term uint64) (*rootWriter, error) {
	names, err := roots(ctx, s)
	if err != nil {
		return nil, err
	}
	w := &rootWriter{store: s, term: term, epoch: 1}
	if n := len(names); n > 0 {
		epoch, _, _ := parseRoot(names[n-1])
		w.epoch = epoch + 1
		w.newest = names[n-1]
	}
	return w, nil
}

// current reports whether the newest root in the store is still the one that the writer last wrote or found.
func (w *rootWriter) current(ctx context.Context) (bool, error) {
	if w.unlisted > 0 && w.counter > 0 {
		w.unlisted--
		return w.lacksSuccessor(ctx)
	}
	names, err := roots(ctx, w.store)
	if err != nil {
		return false, err
	}
	w.unlisted = len(names) / rootsPerCheck
	if len(names) == 0 {
		return w.newest == "", nil
	}
	return names[len(names)-1] == w.newest, nil
}

// lacksSuccessor reports whether the root that the writer last wrote exists, and none that could have come next. Those
// would outlast it, because the oldest roots are deleted first.
func (w *rootWriter) lacksSuccessor(ctx context.Context) (bool, error) {
	sameEpoch := Root{Epoch: w.epoch, Counter: w.counter + 1}
	nextEpoch := fmt.Sprintf("%s%016x-", rootDir, w.epoch+1)
	var found []string
	for _, prefix := range []string{sameEpoch.name(), nextEpoch, w.newest} {
		err := w.store.List(ctx, prefix, func(i store.Info) error {
			found = append(found, i.Name)
			return nil
		})
		if err != nil {
			return false, err
		}
	}
	return slices.Equal(found, []string{w.newest}), nil
}

// write writes the next root. After an error the writer is of no more use: the root may be there, and an epoch that another one has taken is not shared.
func (w *rootWriter) write(ctx context.Context, r Root) error {
	w.counter++
	r.Format, r.Epoch, r.Counter, r.Written = max(r.Format, 1), w.epoch, w.counter, time.Now().UTC()
	b, err := sealJSON(r)
	if err != nil {
		return err
	}
	if err := w.store.Put(ctx, r.name(), store.Bytes(b)); err != nil {
		return err
	}
	w.newest = r.name()
	return nil
}
