// Package objectstore connects a node to the object store. It uploads and downloads layers, tracks the committed
// manifests, and deletes unreferenced objects. Package follow archives the WAL.
package objectstore

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/backup"
	"everpage/backup/archive"
	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/clocks"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/keptstore"
	"everpage/cmd/node/internal/reconcile"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// Options say what Objects work with.
type Options struct {
	ClusterName string
	Cluster     *cluster.Cluster
	Peers       reconcile.Peers
	Store       *chunk.Store
	Journal     *clocks.Journal
	Log         *slog.Logger
	Duties      *duty.Board
	Shared      *backup.Shared // by the node's uploaders

	Backend   *Backend
	Registry  *Registry
	Node      string // its name
	Archive   Archive
	HoldError func() error // why the primary's slot cannot be advanced behind the archive

	Kept     *keptstore.Store
	Encrypts bool // the operator has a key for the store

	Temporary bool // the node is read-only, and fills no shards

	Data string // the source's directory
	// RepairArchive uploads archived WAL again from this node's spools.
	RepairArchive func(ctx context.Context, suspects []string, prove archive.Prover, r *backup.Repairs) error

	// Newest waits until this node has ingested all acknowledged commits of a branch.
	Newest func(ctx context.Context, branch uint32) (pg.LSN, error)

	Pack         string                 // directory in which objects are gathered
	PackBytes    int64                  // that they may take there; 0: what they need
	Every        time.Duration          // at most between two uploads of layers
	ArchiveEvery time.Duration          // at most until new WAL is archived
	Bytes        uint64                 // of WAL make an upload worth it before its time
	Grace        time.Duration          // how old an object must be that is deleted
	Room         func(bytes int64) bool // tells whether so much may come here; nil: it may
}

// Archive is who archives WAL.
type Archive interface {
	// Status returns the state of archiving; ok is false while no archiver exists.
	Status() (st archive.Status, ok bool)
	// StatusOf is Status for the archiver of any lineage, on the leader.
	StatusOf(branch uint32) (st archive.Status, ok bool)
	// End returns the end of a lineage's WAL in the object store.
	End(branch uint32) pg.LSN
	// Hurry archives the received WAL without waiting for the next interval.
	Hurry()
}

// Objects is a node's part in the objects of one source.
type Objects struct {
	opt     Options
	cluster *cluster.Cluster
	store   *chunk.Store

	repairs      repairs
	health       health
	known        knownRoot
	setback      atomic.Uint64 // see RecordSetback
	files        storedFiles
	namedUploads namedUploads
	purgedTerm   uint64          // in which purgeSecrets last finished
	purgedEpoch  uint64          // of fsm.Follow, in which purgeDefault last finished
	changed      <-chan struct{} // for which refill waits
	reconciler   *reconcile.Reconciler

	Backend  *Backend
	Store    *store.Counter
	Registry *Registry
	Owner    *backup.Owner
	Damage   *backup.DamageRecord
	Source   *backup.Source
	Restorer *backup.ShardRestorer
	Uploader *backup.Uploader
}

// New uploads and takes nothing until it runs.
func New(opt Options) *Objects {
	o := &Objects{opt: opt, cluster: opt.Cluster, store: opt.Store, Backend: opt.Backend, Store: opt.Backend.Objects, Registry: opt.Registry}
	o.changed = o.Backend.nextChange()
	o.Owner = Claim(o.Backend.whole, opt.Cluster, opt.ClusterName, opt.Node)
	o.Owner.Claimed = o.Backend.markClaimed
	if !o.named() {
		o.Backend.Identity = newIdentity(o)
	}
	o.reconciler = reconcile.New(reconcile.Options{
		Refute:  o.Backend.Identity.Refute,
		Cluster: opt.Cluster, Objects: o.Store, Owner: o.Owner, Changed: o.Backend.nextChange, Duties: opt.Duties, Log: opt.Log,
	})
	o.Backend.gate.reconciler = o.reconciler
	if !o.named() && !o.ReadOnly() { // the other sources start later, and share it
		ungated := Claim(o.Backend.encrypted, opt.Cluster, opt.ClusterName, opt.Node)
		o.Backend.gate.instance = &backup.Instance{Owner: ungated, Place: o.Backend.opt.Place, Log: opt.Log}
	}
	withSalvaged := backup.WithSalvaged(o.Store, opt.Data)
	o.Source = backup.NewSource(withSalvaged, o.Registry)
	o.Damage = backup.OpenDamageRecord(filepath.Join(opt.Data, proofsFile), opt.Log, o.hurryRepair)
	o.Source.Damage = o.Damage
	o.Source.Kept, o.Source.Caches = o.store.Kept, &o.Backend.caches
	o.Restorer = &backup.ShardRestorer{Source: o.Source, Store: o.Backend.restores.Limit(o.Store), Target: o.store, Room: opt.Room, Log: opt.Log}
	o.Uploader = backup.New(backup.Options{
		Store:     o.Backend.uploads.Limit(withSalvaged),
		Registry:  o.Registry,
		History:   o.store,
		Damage:    o.Damage,
		Root:      o.root,
		Retained:  o.retained,
		Archived:  opt.Archive.End,
		Hurry:     opt.Archive.Hurry,
		Owns:      o.owns,
		Stamper:   o.reconciler,
		Wrote:     func(root *backup.Root) { o.known.set(root, time.Now(), nil) },
		Known:     o.Branches,
		Dir:       opt.Pack,
		PackBytes: opt.PackBytes,
		Every:     opt.Every,
		Bytes:     opt.Bytes,
		Shared:    opt.Shared,
		Log:       opt.Log,
		Report:    opt.Duties.For(duty.Housekeeping),
	})
	return o
}

// retained implements backup.Options.Retained.
func (o *Objects) retained(ctx context.Context, branch uint32) (chunk.Served, error) {
	if err := o.Registry.ReadBarrier(ctx); err != nil {
		return chunk.Served{}, err
	}
	s := o.cluster.State()
	retained := chunk.Served{From: s.Horizon(branch).Applied, Pins: s.Pins(branch)}
	for _, b := range s.Branches {
		if b.Parent == branch {
			retained.Pins = append(retained.Pins, b.Fork)
		}
	}
	return retained, nil
}

// Run uploads, fills and collects until ctx ends.
func (o *Objects) Run(ctx context.Context) error {
	defer o.Backend.caches.Forget(o.Source)
	if o.ReadOnly() {
		return o.runReadOnly(ctx)
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return o.reconciler.Run(ctx) })
	g.Go(func() error { return o.Uploader.Run(ctx) })
	g.Go(func() error { return o.Restorer.Run(ctx) })
	g.Go(func() error { return o.runNamed(ctx) })
	g.Go(func() error { return o.runMounts(ctx) })
	g.Go(func() error { return o.runRepairs(ctx) })
	g.Go(func() error { return o.collect(ctx) })
	g.Go(func() error { return o.watchDuties(ctx) })
	g.Go(func() error { return o.repeat(ctx, "uploading what the object store has lost", o.refill) })
	if !o.named() { // the default source runs on every node, and looks after the store as a whole
		g.Go(func() error { return o.Backend.Identity.Run(ctx) })
		g.Go(func() error { return o.runHeartbeat(ctx) })
		g.Go(func() error { return o.repeat(ctx, "testing the object store", o.examine) })
		g.Go(func() error { return o.repeat(ctx, "claiming the object store", o.claim) })
		g.Go(func() error { return o.repeat(ctx, "watching an empty object store", o.watchEmpty) })
		g.Go(func() error { return o.repeat(ctx, "removing passwords from the object store", o.purgeSecrets) })
		g.Go(func() error { return o.repeat(ctx, "deleting the objects of a deleted history", o.purgeDefault) })
	}
	return g.Wait()
}

// named reports whether the source is another than the default one.
func (o *Objects) named() bool { return o.Backend.dir != "" }

// WriteRoot brings the source's root up to date. Only its leader can.
func (o *Objects) WriteRoot(ctx context.Context) error {
	if err := o.owns(ctx); err != nil {
		return err
	}
	release, err := o.Uploader.HoldRoots(ctx)
	if err == nil {
		release()
	}
	return err
}

// Intervals are the longest times that new WAL and new pages normally wait for their upload.
func (o *Objects) Intervals() (archive, pages time.Duration) { return o.opt.ArchiveEvery, o.opt.Every }

// WAL lists the histories with what is needed of their WAL in the object store.
func (o *Objects) WAL() (list []backup.WAL) {
	s := o.cluster.State()
	for _, b := range s.Branches {
		id := systemOf(s, b.Number).ID
		if id.SystemID == 0 {
			return nil // whose it is is not known yet
		}
		// Recovery goes on behind the small layers' end. The segment before is kept too: readers begin at a page's or segment's start.
		from := o.Registry.Current(b.Number, placement.Metadata).LSN
		if p, ok := o.store.Progress(b.Number); ok {
			if reread, held := p.RereadFrom(); held {
				from = min(from, reread)
			}
		}
		i := slices.IndexFunc(list, func(w backup.WAL) bool { return w.ID == id })
		if i < 0 {
			i = len(list)
			list = append(list, backup.WAL{ID: id, From: from, Keep: s.Keep.WAL})
		}
		if list[i].Branches = append(list[i].Branches, b.Number); b.Number == s.Main { // what it left needs no more than the root says
			list[i].From = from
		}
	}
	return list
}

// MainWAL names the WAL of main's history.
func (o *Objects) MainWAL() archive.ID { return systemOf(o.cluster.State(), 0).ID }

// systemOf is whose history a branch belongs to, as the object store has it.
func systemOf(s *cluster.State, branch uint32) backup.System {
	of := s.SystemOf(branch)
	return backup.System{ID: archive.ID{SystemID: of.SystemIdentifier, SegmentSize: wal.SegmentSize(of.WALSegmentSize), Place: of.Place}, Major: of.Major}
}

// Branches are those that the object store may have something of.
func (o *Objects) Branches() []uint32 { return o.cluster.State().BranchesAnd(o.store.Branches()) }

// root is what this node knows of a root object; false while there is nothing to record.
func (o *Objects) root() (backup.Root, bool) {
	s := o.cluster.State()
	main := s.Branch(0)
	of := systemOf(s, 0)
	if (of.SystemID == 0 || main == nil) && !alwaysRooted(s) {
		return backup.Root{}, false
	}
	var history wal.History
	var err error
	if main != nil {
		if history, err = follow.HistoryOf(main); err != nil {
			return backup.Root{}, false
		}
	}
	r := backup.Root{
		Format: backup.PointsRoot, Cluster: o.opt.ClusterName, SystemID: of.SystemID, Major: of.Major, WALSegmentSize: of.SegmentSize, History: history,
		Conninfo: stream.WithoutPassword(s.Follow.Conninfo), Primary: s.Follow.Primary, Kind: s.Follow.Kind, NextTimeline: s.NextTimeline,
		Retention: s.Retention, RetentionBytes: s.RetentionBytes, Horizons: map[uint32]pg.LSN{}, Keep: backup.Keep(s.Keep),
	}
	r.ClockSetback = pg.LSN(o.setback.Load())
	describeSources(s, &r)
	for _, x := range s.Nodes {
		if slot, err := stream.NodeSlot(fsm.SlotOwner(o.opt.ClusterName, s.SourceName()), x.Name); err == nil {
			r.Slots = append(r.Slots, slot)
		}
	}
	for _, l := range s.Left {
		if l.Primary == s.Follow.Primary && !slices.Contains(r.Slots, l.Slot) {
			r.Slots = append(r.Slots, l.Slot)
		}
	}
	r.Main = s.Main
	for _, b := range s.Branches {
		if !b.Imported {
			continue
		}
		l := backup.BranchRecord{
			Branch:   b.Number,
			Parent:   b.Parent,
			Fork:     b.Fork,
			Timeline: b.Timeline,
			History:  b.History,
			Start:    b.Start,
			Begin:    b.Begin,
			Deleted:  b.Dropped > 0,
		}
		if progress, ok := o.store.Progress(b.Number); ok && b.Parent == 0 {
			l.Consistent = progress.Consistent
		}
		if b.System != nil || (b.Parent == 0 && s.Follow.Conninfo == "") { // nothing is attached then that would tell
			of := systemOf(s, b.Number)
			l.System = &of
		}
		l.Expired = s.Horizon(b.Number).Expired
		l.ExpiredTimelines = b.ExpiredTimelines
		r.Lines = append(r.Lines, l)
	}
	for _, h := range s.Horizons {
		r.Horizons[h.Branch] = h.Applied
	}
	for _, l := range s.Leases {
		r.Leases = append(r.Leases, leaseRecord(l))
		if l.IsMount() {
			r.Format = max(r.Format, backup.MountsRoot)
		}
		if l.Mount.KeepsLimit || l.Mount.Mismatch != "" {
			r.Format = max(r.Format, backup.TakeOversRoot)
		}
	}
	for _, p := range s.Points {
		r.Points = append(r.Points, backup.Point(p))
	}
	if len(s.Files) > 0 {
		if r.Files, err = o.files.encode(s.Files); err != nil {
			return r, false
		}
	}
	err = errors.Join(describeNamed(s, &r), describeTakeOvers(s, &r), o.describeSettings(s, &r))
	o.describeKept(s, &r)
	return r, err == nil
}

// Lag is how far the store's layers are behind what can be read here.
func (o *Objects) Lag() (lag uint64, at pg.LSN) {
	branch := o.cluster.State().MainBranch()
	p, ok := o.store.Progress(branch)
	if !ok {
		return 0, 0
	}
	at = o.Registry.Current(branch, placement.Metadata).LSN
	if p.Readable > at {
		lag = uint64(p.Readable - at)
	}
	return lag, at
}
