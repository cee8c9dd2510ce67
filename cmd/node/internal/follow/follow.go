// Package follow follows the primary of one source: it imports a base backup, receives WAL into the spool, ingests and
// archives it, and handles failovers. A Branch number in this package identifies a lineage.
//
// A Follower assembles one type for each job, and each type owns its state:
//
//	control     the target and its phase; restarting and pausing Run
//	Attacher    attach, detach and their checks
//	admission   which servers are followed
//	contactLog  what a take-over must know of a lost primary
//	imports     base backups, and lineages copied from peers
//	feed        streaming from the primary or a peer
//	acceptor    in a feed: the WAL that the mount of "everpage primary" sends
//	Promises    to clients, that WAL comes only from the feeder
//	spools      the open spools, each a lineageWAL
//	ingester    ingest into the page store
//	tailKeeper  lineages that are no longer followed
//	Archiver    the WAL archive and the hold slot
//	Slots       replication slots
//	Files       serving WAL
//	reporter    status and warnings
//
// Package host selects the nodes that stream, package survey chooses where to fetch missing WAL, and package primaryconf
// captures the primary's configuration.
//
// WAL is acknowledged and ingested only after it is durable in the spool. All writers of one round of Run have stopped
// before the next round starts.
//
// Lock order: Attacher.mu or restoreState.running comes first. No other mutex of this package is held while another of
// them is taken.
package follow

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sync/errgroup"

	"everpage/backup/archive"
	"everpage/backup/store"
	"everpage/chunk"
	"everpage/chunk/ingest"
	"everpage/cluster"
	"everpage/cmd/compute/inquiry"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/host"
	"everpage/cmd/node/internal/peer"
	"everpage/cmd/node/internal/primaryconf"
	"everpage/cmd/node/internal/slotkeeper"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// Options holds the settings and dependencies of a Follower.
type Options struct {
	Node         string // this node's name, and its application_name on the primary
	SlotOwner    string // part of the slot names; see fsm.SlotOwner
	Data         string // the source's directory
	Spool        string // directory of received WAL
	SpoolFS      vfs.FS // file system of Spool; nil means the disk
	SpoolKeep    uint64 // bytes of WAL to retain before the page store's durable LSN
	SpoolReserve int64  // bytes of a segment to preallocate at a time; 0 means all
	Direct       int    // number of nodes that stream from the primary; the others stream from them
	SlotGrace    time.Duration
	Recovered    bool // the cluster was recovered from the object store, which holds no passwords

	Cluster   *cluster.Cluster
	Store     *chunk.Store
	Peers     *peer.Peers
	Connector stream.Connector

	Objects      store.Store   // destination of the WAL archive; may be nil
	Confirmed    store.Store   // Objects, but it lists nothing unless it is the cluster's store
	ReadOnly     bool          // Objects is only read; no primary is attached then
	Temporary    bool          // with ReadOnly: the node never restarts, and has no peers that need its WAL
	ArchiveEvery time.Duration // maximum delay before new WAL is archived
	Pack         string        // directory for temporary objects

	RestoreCommand string // fetches WAL that the primary has removed; may be empty, and may contain secrets

	Sources func() int // returns the number of sources that share SpoolKeep

	WriteRates func() []float64 // returns the recent writes of each shard

	Room func(ctx context.Context) (uint64, error) // returns the unused part of the disk budget; nil without a budget

	MayLeave func(ctx context.Context) error // see host.Host.MayLeave

	Log    *slog.Logger
	Duties *duty.Board

	// Loss, if set, is called for each loss that Losses counts. It must not block.
	Loss func(kind ingest.Loss, lineage uint32, commit pg.LSN)
}

// spoolKeep returns this source's share of SpoolKeep.
func (o *Options) spoolKeep() uint64 {
	return o.SpoolKeep / uint64(o.Sources())
}

// env holds the settings and services of a source. It is immutable. Of the state of this package it has only the promises,
// which bind every writer of a spool.
type env struct {
	opt     *Options
	cluster *cluster.Cluster
	store   *chunk.Store
	peers   *peer.Peers
	log     *slog.Logger

	promises *Promises
}

// applied returns the LSN up to which a lineage is readable.
func (e env) applied(branch uint32) pg.LSN {
	p, _ := e.store.Progress(branch)
	return p.Readable
}

// Follower assembles the parts that follow the primary of one source, and runs them.
type Follower struct {
	Attacher *Attacher
	Archiver *Archiver
	Config   *primaryconf.Config
	Files    Files
	Host     *host.Host
	Promises *Promises
	Slots    *Slots

	env
	admission *admission
	contact   *contactLog
	control   *control
	status    *reporter
	spools    *spools
	imports   *imports
	ingester  *ingester
	tails     *tailKeeper
	throttle  historyThrottle
	feeding   atomic.Pointer[feed] // nil while no lineage is being received
}

// archives reports whether the cluster archives WAL, even if this node has no object store.
func (o *Options) archives() bool { return o.Objects != nil || o.Cluster.State().StoreMark != "" }

// New returns a Follower, which does nothing until Run is called.
func New(opt Options) (*Follower, error) {
	e, archives := env{&opt, opt.Cluster, opt.Store, opt.Peers, opt.Log, &Promises{}}, opt.archives
	f := &Follower{env: e, Promises: e.promises, status: &reporter{log: e.log, last: Status{State: StateDetached}}}
	f.admission = &admission{env: e, localReplay: f.LocalReplay, feeding: f.feeding.Load}
	opt.Connector.Filter = f.admission
	f.control = &control{changed: make(chan struct{}), idle: make(chan struct{})}
	f.control.targetOf = func(s *cluster.State) (target, error) { return targetOf(e.opt, e.cluster.ID(), s) }
	close(f.control.idle)
	f.spools = &spools{env: e, by: map[uint32]*wal.Spool{}}
	keeper := &slotkeeper.Keeper{Cluster: e.cluster, Connector: opt.Connector, Archives: archives, Grace: opt.SlotGrace, Duties: opt.Duties, Log: e.log}
	f.Slots = &Slots{owner: opt.SlotOwner, cluster: e.cluster, connector: opt.Connector, archived: archives, keeper: keeper}
	f.Host = &host.Host{
		Cluster: e.cluster, Peers: e.peers, Connector: opt.Connector, Log: e.log, Duties: opt.Duties, Node: opt.Node, Direct: opt.Direct,
		Archives: archives, WALRanges: f.spools.ranges, PrimaryUp: f.primaryUp, MayLeave: opt.MayLeave, OnSetting: f.observeSetting,
	}
	f.Config = primaryconf.New(primaryconf.Options{
		Cluster: e.cluster, Store: e.store, Connector: opt.Connector, Log: e.log, Duties: opt.Duties, Streaming: f.status.streaming,
		Sender: inquiry.Remote(f.AskSender),
		Primary: func() (primaryconf.Primary, bool) {
			st := f.control.view()
			ok := st.hasPrimary() && st.Kind != pg.KindReplay && (st.Phase == following || st.Phase == reimporting)
			return primaryconf.Primary{Conninfo: st.Conninfo, Identity: st.identity(), Branch: st.Branch}, ok
		},
	})
	f.contact = openContactLog(opt.Data, e.log, f.Config.Changed)
	f.Archiver = &Archiver{env: e, inUse: f.control.inUse, status: f.status, host: f.Host, keeper: keeper, by: map[uint32]*archive.Archiver{}}
	f.Attacher = &Attacher{env: e, admission: f.admission, control: f.control, status: f.status, slots: f.Slots, host: f.Host, current: f.Status}
	f.Files = Files{env: e, spools: f.spools, current: f.Status}
	f.imports = &imports{env: e, control: f.control, status: f.status, slots: f.Slots, spools: f.spools, announced: f.Config.Trigger}
	f.ingester = &ingester{announce: f.imports.announce, onLoss: opt.Loss, unredone: unredone{log: e.log, types: map[string]*UnredoneType{}}}
	f.tails = &tailKeeper{env: e, status: f.status, spools: f.spools, archiver: f.Archiver, imports: f.imports}
	if _, err := stream.NodeSlot(opt.SlotOwner, opt.Node); err != nil {
		return nil, err
	}
	if err := f.control.refresh(f.cluster.State()); err != nil { // an earlier release accepted this state
		f.status.warn("could not apply the cluster state: " + err.Error())
	}
	if f.control.view().hasPrimary() { // do not report "detached" while Run syncs the cluster state
		f.status.set(stateConnecting, "")
	}
	return f, nil
}

// Refresh applies a new cluster state.
func (f *Follower) Refresh(s *cluster.State) error { return f.control.refresh(s) }

// Connector returns a Connector that skips the hosts whose servers are not followed.
func (f *Follower) Connector() stream.Connector { return f.opt.Connector }

// ServerIdentity returns the system identifier and timeline that the primary must have.
func (f *Follower) ServerIdentity() stream.ServerIdentity { return f.control.view().identity() }

// Run follows the attached primary, if any, until ctx ends. It waits for its goroutines before it returns.
func (f *Follower) Run(ctx context.Context) error {
	defer f.ingester.unredone.sampling.Wait()
	f.syncState(ctx)
	var watchers sync.WaitGroup
	defer watchers.Wait()
	watchers.Go(func() { f.Host.Run(ctx) })
	watchers.Go(func() { f.Slots.keeper.Run(ctx) })
	for ctx.Err() == nil {
		round, changed, idle := f.control.beginRound()
		if round == roundAttached {
			f.status.set(stateConnecting, "")
			untilChanged(ctx, changed, f.followWithRetries)
			close(idle)
			continue
		}
		f.status.set(StateDetached, "")
		f.throttle = historyThrottle{} // a gap after a detach does not mean that the nodes cannot keep up
		close(idle)
		// History stays readable after a detach, unless the cluster has dropped it.
		if err := f.imports.dropStale(ctx); err != nil && ctx.Err() == nil {
			f.status.warn("could not remove dropped history: " + err.Error())
		}
		untilChanged(ctx, changed, func(ctx context.Context) {
			if round == roundDetached {
				f.tails.run(ctx, 0)
			}
			<-ctx.Done()
		})
	}
	return ctx.Err()
}

// At startup a node waits majorityWait for a quorum, and applyWait to apply the Raft log. After a timeout it follows
// the last primary that it knows.
const (
	majorityWait = 5 * time.Second
	applyWait    = 30 * time.Second
)

// syncState catches up with the cluster state before any WAL is acknowledged, because the cluster may have switched
// primaries while this node was down.
func (f *Follower) syncState(ctx context.Context) {
	if len(peer.Others(f.cluster)) == 0 {
		return
	}
	asking, cancel := context.WithTimeout(ctx, majorityWait)
	defer cancel()
	head, err := f.cluster.ReadIndex(asking)
	if err == nil {
		learning, cancel := context.WithTimeout(ctx, applyWait)
		defer cancel()
		_, err = f.cluster.Until(learning, func(s *cluster.State) bool { return s.Index >= head })
	}
	if err == nil {
		err = f.control.refresh(f.cluster.State())
	}
	if err != nil {
		f.log.Warn("cluster state may be stale: could not sync at startup", "error", err)
	}
}

// followWithRetries follows the primary until ctx ends, and retries after every failure.
func (f *Follower) followWithRetries(ctx context.Context) {
	t := retries{env: f.env, control: f.control, restarts: &f.imports.restarts}
	for {
		began := time.Now()
		err := f.followOnce(ctx, f.control.view())
		if ctx.Err() != nil {
			return
		}
		next := t.after(err, time.Since(began))
		f.status.setFailed(next.state, next.message, err)
		switch {
		case next.wait == never:
			f.log.Error("base backup retries are suspended until everpage attach is run again with the same CONNINFO")
		case t.logged != err.Error():
			f.log.Error("streaming from the primary was interrupted", "error", next.message, "retry_in", next.wait)
		}
		t.logged = err.Error()
		stopTails := f.tails.duringBaseBackup(ctx, f.control.view())
		t.pause(ctx, next.wait)
		stopTails()
	}
}

// followOnce creates the local lineage if it is missing, then streams and ingests until an error occurs.
func (f *Follower) followOnce(ctx context.Context, st target) error {
	var pending *pendingImport
	if err := f.imports.dropStale(ctx); err != nil {
		return err
	}
	switch st.Phase {
	case awaitingFirst:
		return f.imports.await(ctx, st)
	case awaitingNext:
		f.control.use(st.Branch) // otherwise every change of the cluster state would end the round
		stopTails := f.tails.duringBaseBackup(ctx, st)
		defer stopTails()
		return f.imports.await(ctx, st)
	case following:
		f.control.use(st.Branch)
		if err := f.ensureLineage(ctx, st); err != nil {
			return err
		}
	case importingFirst, importingNext, reimporting:
		if st.Phase == importingFirst && !needsImport(f.store, st.Branch) {
			break // the base backup is stored, and only lacks WAL or its announcement
		}
		var err error
		stopTails := f.tails.duringBaseBackup(ctx, st)
		pending, err = f.imports.run(ctx, &st)
		stopTails()
		if err != nil {
			return err
		}
		defer pending.close()
	}
	f.control.use(st.Branch)
	return f.followLineage(ctx, st, pending)
}

// followLineage receives, ingests and archives one lineage, up to st.Until if that is set. It always returns an error.
func (f *Follower) followLineage(ctx context.Context, st target, pending *pendingImport) error {
	spooled, err := f.spools.open(st, pending)
	if err != nil {
		return err
	}
	defer spooled.close()
	if pending != nil && spooled.spool.Durable() > pending.checkpoint {
		// The first acknowledgement covers all WAL that came during the backup, so the backup must be durable by then.
		if err := spooled.finishImport(ctx, pending); err != nil {
			return err
		}
		pending = nil
	}
	w := &feed{
		lineageWAL: spooled, admission: f.admission, control: f.control, status: f.status, slots: f.Slots, host: f.Host, config: f.Config,
		throttle: &f.throttle,
	}
	w.pace = spooled.newSlotPacer()
	onState := func(s stream.Status) {
		w.pace.watch.Forget()
		f.receiverState(st, s)
	}
	w.receiver, err = stream.NewReceiver(stream.ReceiverOptions{
		Connector: f.opt.Connector,
		Conninfo:  st.Conninfo, Name: st.Node, Slot: st.Slot, SystemID: st.SystemIdentifier, Major: st.Major, SegmentSize: wal.SegmentSize(st.WALSegmentSize),
		Newest: st.Newest, Kind: st.Kind, OnState: onState, Pacer: w.pace,
	}, spooled)
	if err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	if st.Sender != "" && st.Until == 0 {
		w.acceptor, err = openAcceptor(ctx, f.opt.Data, st.Sender)
		if err != nil {
			return err
		}
		g.Go(func() error { return w.maintainMark(ctx) })
	}
	f.feeding.Store(w)
	defer f.feeding.Store(nil)
	g.Go(func() error { return w.receiveOrFetch(ctx) })
	g.Go(func() error { return f.ingester.run(ctx, spooled, pending, w.receiver.Notify) })
	g.Go(func() error { return w.flushAndTrim(ctx, f.retainedWAL) })
	g.Go(func() error { return f.Archiver.run(ctx, st, w.spool) })
	// A node may be stranded on an ancestor. Peers need the WAL that only it has of older lineages before it is refilled.
	g.Go(func() error { return f.tails.run(ctx, st.Branch) })
	if st.Until == 0 {
		g.Go(func() error { return f.Config.Watch(ctx, w.isStreaming) })
	}
	if st.Until == 0 && st.Sender == "" {
		g.Go(func() error { return f.Slots.watch(ctx, st, w.receiver, f.Host.StreamsDirectly) })
	}
	return g.Wait()
}
