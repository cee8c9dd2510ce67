// Package follow follows a primary: it takes the base backup, receives WAL into the spool, feeds the store from there, goes along with a failover, and gives the object store
// what is received. What it shares with the rest of a node is passed in, so that a node can have several followers.
package follow

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sync/errgroup"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/peer"
	"everpage/cmd/node/internal/slotkeeper"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// The states of following, as status shows them.
const (
	StateDetached   = "detached"
	stateConnecting = "connecting"
	stateImporting  = "importing"
	stateCatching   = "catching up"
	StateStreaming  = "streaming"
	stateWaiting    = "waiting" // for the next try; the message says why
	StateStopped    = "stopped" // until someone decides; the message says what. Reads go on
)

// ErrState reports that a command is not allowed in the node's current state.
var ErrState = errors.New("not allowed in the current state")

// StateErrorf formats an error that matches ErrState without including its text.
func StateErrorf(format string, args ...any) error { return stateError(fmt.Sprintf(format, args...)) }

type stateError string

func (e stateError) Error() string { return string(e) }
func (stateError) Unwrap() error   { return ErrState }

// Options say what a follower works with.
type Options struct {
	Node         string // name of this one: the application_name that the primary sees
	SlotOwner    string // part of the slots' names: see fsm.SlotOwner
	Data         string // directory in which it notes from where on it has WAL
	Spool        string // directory of received WAL
	SpoolFS      vfs.FS // that it lies in; nil: the disk
	SpoolKeep    uint64 // bytes of WAL kept there behind what the store has made durable
	SpoolReserve int64  // how much of a segment's disk space is taken at once; 0: all of it
	Direct       int    // nodes that receive WAL from the primary itself; the others get it from them
	SlotGrace    time.Duration
	Recovered    bool // what is followed came from the object store, which keeps no passwords

	Cluster *cluster.Cluster
	Store   *chunk.Store
	Peers   *peer.Peers

	Objects      store.Store   // the object store that WAL is archived to; nil: none
	ArchiveEvery time.Duration // how long the newest WAL may be missing there
	Pack         string        // directory in which objects are gathered

	Sources func() int // among how many followers SpoolKeep is divided; nil: 1

	Room func(ctx context.Context) (uint64, error) // what a disk budget leaves for a new history; nil: there is no budget

	MayLeave func(ctx context.Context) error // fails while the node is needed for more than its WAL; nil: it never is

	Log    *slog.Logger
	Duties *duty.Board
}

// spoolKeep is this follower's part of SpoolKeep.
func (o *Options) spoolKeep() uint64 {
	if o.Sources == nil {
		return o.SpoolKeep
	}
	return o.SpoolKeep / uint64(o.Sources())
}

// Follower follows one primary: import, spool, ingest. Its Run method owns all goroutines.
type Follower struct {
	opt     Options
	cluster *cluster.Cluster
	store   *chunk.Store
	peers   *peer.Peers
	log     *slog.Logger
	slots   slots

	// Removing is held from CheckRemoval until the node is removed, so that two removals do not count on each other.
	Removing sync.Mutex

	dropping sync.Mutex // one removal of history at a time
	deciding sync.Mutex // one attach or detach at a time; taken before mu

	mu                    sync.Mutex
	target                target // what is followed now
	using                 uint32 // the branch that is imported or followed now
	paused                bool   // a detach is under way
	current               string // one of the states
	message               string
	warnings              []string
	imported, importTotal int64
	feeding               *feed                 // from the primary; nil while nothing is received
	spools                map[uint32]*wal.Spool // that other nodes may read, by branch; nil: it cannot be opened
	changed               chan struct{}         // closed and replaced when st changes
	idle                  chan struct{}         // closed while nothing is followed: detach waits for it

	unredone unredone
	records  atomic.Uint64
	restarts atomic.Int32 // of the import, one after the other

	Config *Config // of the server that is followed
	Slots  Slots   // on that server
	Host   *Host

	automatic automatic // of the feed that runs
	archivers archivers
	rate      meter
}

// New follows nothing until it runs.
func New(opt Options) (*Follower, error) {
	idle := make(chan struct{})
	close(idle)
	keeper := &slotkeeper.Keeper{Cluster: opt.Cluster, Archives: opt.Objects != nil, Grace: opt.SlotGrace, Duties: opt.Duties, Log: opt.Log}
	f := &Follower{
		opt: opt, cluster: opt.Cluster, store: opt.Store, peers: opt.Peers, log: opt.Log,
		slots:   slots{opt.SlotOwner, opt.Cluster, opt.Objects != nil, keeper},
		current: StateDetached, changed: make(chan struct{}), idle: idle, spools: map[uint32]*wal.Spool{},
	}
	f.Slots, f.Host = Slots{f}, &Host{f: f}
	f.Config = &Config{f: f, asking: make(chan struct{}, 1), wanted: make(chan struct{}, 1)}
	f.unredone.warn = func(text string) { f.log.Warn(text) }
	if _, err := stream.NodeSlot(opt.SlotOwner, opt.Node); err != nil {
		return nil, err
	}
	if err := f.Refresh(f.cluster.State()); err != nil { // a release before this one let it in
		f.Warn("could not apply the cluster state: " + err.Error())
	}
	if f.target.Conninfo != "" { // Run first waits for the cluster, and the node is not detached meanwhile
		f.current = stateConnecting
	}
	return f, nil
}

// Refresh takes over what the cluster agreed on.
func (f *Follower) Refresh(s *cluster.State) error {
	next, err := viewOf(&f.opt, f.cluster.ID(), s)
	if err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	again := f.target.differs(next, f.using)
	f.target = next
	if again {
		f.wake()
	}
	return nil
}

// view is what is followed now.
func (f *Follower) view() target {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.target
}

// ServerIdentity is what servers must be on.
func (f *Follower) ServerIdentity() stream.ServerIdentity { return f.view().identity() }

// use says which branch is imported or followed from now on.
func (f *Follower) use(branch uint32) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.using = branch
}

// Run follows whatever is attached until ctx ends.
func (f *Follower) Run(ctx context.Context) error {
	defer f.unredone.sampling.Wait()
	f.syncState(ctx)
	var watchers sync.WaitGroup
	defer watchers.Wait()
	watchers.Go(func() { f.Host.run(ctx) })
	watchers.Go(func() { f.slots.keeper.Run(ctx) })
	for {
		// Under the lock at once: whoever takes Conninfo away knows whether to wait for idle.
		f.mu.Lock()
		st, changed, paused := f.target, f.changed, f.paused
		if paused {
			st.Conninfo = ""
		} else if st.Conninfo == "" {
			f.using = st.Branch // or each change of the cluster state would restart keepTails and its archivers
		}
		idle := make(chan struct{})
		f.idle = idle
		f.current, f.message = stateConnecting, ""
		if st.Conninfo == "" {
			close(idle)
			f.current = StateDetached
		}
		f.mu.Unlock()
		if st.Conninfo == "" {
			// What was received before a detach stays readable, unless the cluster dropped it.
			if err := f.dropStale(ctx); err != nil && ctx.Err() == nil {
				f.Warn("could not remove dropped history: " + err.Error())
			}
			whileSame(ctx, changed, func(ctx context.Context) {
				if !paused {
					f.keepTails(ctx, target{})
				}
				<-ctx.Done()
			})
			if ctx.Err() != nil {
				return ctx.Err()
			}
			continue
		}
		whileSame(ctx, changed, f.followUntil)
		close(idle)
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
}

// How long a node that starts waits for a majority, without which it follows what it followed last, and for what that knows.
const (
	majorityWait = 5 * time.Second
	learnWait    = 30 * time.Second
)

// syncState takes over what was agreed on while this node was away, before anything is acknowledged: the primary that it followed last may have been left since.
func (f *Follower) syncState(ctx context.Context) {
	if len(peer.Others(f.cluster)) == 0 {
		return
	}
	asking, cancel := context.WithTimeout(ctx, majorityWait)
	defer cancel()
	head, err := f.cluster.ReadIndex(asking)
	if err == nil {
		learning, cancel := context.WithTimeout(ctx, learnWait)
		defer cancel()
		_, err = f.cluster.Until(learning, func(s *cluster.State) bool { return s.Index >= head })
	}
	if err == nil {
		err = f.Refresh(f.cluster.State())
	}
	if err != nil {
		f.log.Warn("cluster state may be stale: could not sync at startup", "error", err)
	}
}

// whileSame runs fn with a context that ends when the state changes.
func whileSame(ctx context.Context, changed <-chan struct{}, fn func(context.Context)) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watching := make(chan struct{})
	go func() {
		defer close(watching)
		select {
		case <-changed:
			cancel()
		case <-ctx.Done():
		}
	}()
	defer func() { cancel(); <-watching }()
	fn(ctx)
}

// followUntil follows one primary until ctx ends, trying again after whatever goes wrong.
func (f *Follower) followUntil(ctx context.Context) {
	t := tries{Follower: f}
	for {
		began := time.Now()
		err := f.followOnce(ctx, f.view())
		if ctx.Err() != nil {
			return
		}
		next := t.after(err, time.Since(began))
		f.set(next.state, next.message)
		switch {
		case next.wait == never:
			f.log.Error("base backup retries are suspended until everpage attach is run again with the same CONNINFO")
		case t.told != err.Error():
			f.log.Error("streaming from the primary was interrupted", "error", next.message, "retry_in", next.wait)
		}
		t.told = err.Error()
		t.pause(ctx, next.wait)
	}
}

// needsDecision tells errors that trying again won't mend by itself. They are tried again all the same, slowly.
func needsDecision(err error) bool {
	var corrupt *wal.CorruptError
	return stream.Refused(err) || errors.As(err, &corrupt) || errors.Is(err, errIngest)
}

// followOnce brings what is missing here, then streams and ingests until something fails.
func (f *Follower) followOnce(ctx context.Context, st target) error {
	var pending *pendingImport
	if err := f.dropStale(ctx); err != nil {
		return err
	}
	switch {
	case st.Beginning && !st.Mine:
		return f.awaitImport(ctx, st)
	case st.Imported && st.Mine: // beside it
		var err error
		if pending, err = f.runImport(ctx, &st); err != nil {
			return err
		}
		defer pending.close()
	case st.Imported:
		f.use(st.Branch)
		if err := f.ensureBranch(ctx, st); err != nil {
			return err
		}
	case !st.Mine:
		return f.awaitImport(ctx, st)
	case needsImport(f.store, st.Branch):
		var err error
		if pending, err = f.runImport(ctx, &st); err != nil {
			return err
		}
		defer pending.close()
	}
	f.use(st.Branch)
	return f.followBranch(ctx, st, pending)
}

// followBranch receives and ingests one branch, for ever or as far as st says.
func (f *Follower) followBranch(ctx context.Context, st target, pending *pendingImport) error {
	w, err := f.openFeed(st, pending)
	if err != nil {
		return err
	}
	defer w.close()
	sink := &sink{spool: w.spool, history: st.History, first: w.first, applied: func() pg.LSN { return f.applied(st.Branch) }}
	w.receiver, err = stream.NewReceiver(stream.ReceiverOptions{
		Conninfo: st.Conninfo, Name: st.Node, Slot: st.Slot, SystemID: st.SystemIdentifier, Major: st.Major, SegmentSize: wal.SegmentSize(st.WALSegmentSize),
		Newest: st.Newest, OnState: f.receiverState,
	}, sink)
	if err != nil {
		return err
	}
	f.mu.Lock()
	f.feeding = w
	f.mu.Unlock()
	defer func() {
		f.mu.Lock()
		f.feeding = nil
		f.mu.Unlock()
	}()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return w.receiveOrFetch(ctx) })
	g.Go(func() error { return w.ingest(ctx, pending) })
	g.Go(func() error { return w.flushAndTrim(ctx) })
	g.Go(func() error { return w.archive(ctx) })
	if st.Until == 0 {
		g.Go(func() error { return f.keepTails(ctx, st) })
		g.Go(func() error { return f.Config.watch(ctx, w.receiver) })
		g.Go(func() error { return w.watchSlots(ctx) })
	}
	return g.Wait()
}

// applied is the LSN up to which pages can be read.
func (f *Follower) applied(branch uint32) pg.LSN {
	p, _ := f.store.Progress(branch)
	return p.Readable
}

// receiverState turns the receiver's state into ours.
func (f *Follower) receiverState(s stream.Status) {
	switch s.State {
	case stream.Streaming:
		f.log.Info("streaming", "from", s.Server.Position, "timeline", s.Server.Timeline)
		f.set(StateStreaming, "")
		f.Config.want()
	case stream.Waiting:
		text := s.Err.Error() + withoutPassword(f.opt.Recovered, s.Err)
		f.log.Warn("the primary is not streaming", "error", text, "failures", s.Failures)
		f.set(stateWaiting, text)
	}
}

func (f *Follower) set(state, message string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.current, f.message = state, message
}

// Warn says something in the log, and in Status until the history is removed.
func (f *Follower) Warn(text string) {
	f.log.Warn(text)
	f.mu.Lock()
	defer f.mu.Unlock()
	const maxWarnings = 20
	if len(f.warnings) < maxWarnings && !slices.Contains(f.warnings, text) {
		f.warnings = append(f.warnings, text)
	}
}

// Status is how following goes.
type Status struct {
	State   string // detached, importing, catching up, streaming, waiting (for what), stopped (why)
	Message string

	Primary          string // where and as whom, without secrets
	Major            pg.Major
	SystemIdentifier uint64
	Timeline         pg.TimelineID
	Slot             string

	PrimaryEnd pg.LSN // of the primary's WAL, as last told
	Received   pg.LSN
	Durable    pg.LSN // fsynced in the spool: what was acknowledged
	Readable   pg.LSN // every record that ends at or below it is ingested
	Stored     pg.LSN // durable in the store
	Consistent pg.LSN // from where on pages can be read; 0: not yet

	ImportDone, ImportTotal int64 // bytes of the base backup
	Records                 uint64
	Rate                    float64 // bytes of WAL ingested a second
	Warnings                []string
	Unredone                []string // of these: what can't be read for want of a release that knows some records
}

// Status is the state as the status command shows it.
func (f *Follower) Status() Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := Status{
		State: f.current, Message: f.message, Primary: f.target.Primary, Major: f.target.Major, SystemIdentifier: f.target.SystemIdentifier, Timeline: f.target.Timeline, Slot: f.target.Slot,
		ImportDone: f.imported, ImportTotal: f.importTotal, Records: f.records.Load(), Rate: f.rate.perSecond(), Warnings: slices.Clone(f.warnings),
	}
	s.Warnings = append(s.Warnings, f.Host.warnings(f.cluster.State())...)
	s.Warnings = append(s.Warnings, f.slots.warnings(f.opt.SlotGrace)...)
	branch := f.target.Branch
	if f.target.Beginning { // what can be read of main says nothing of what is followed now
		if branch = 0; f.using != f.target.Branch {
			branch = f.using
		}
	}
	progress, ok := f.store.Progress(branch)
	if ok {
		durable, _ := f.store.Durable(branch)
		s.Readable, s.Consistent, s.Stored = progress.Readable, progress.Consistent, durable.Resume
		s.Unredone = f.unredone.warnings(&progress)
		s.Warnings = append(s.Warnings, s.Unredone...)
		if s.State == StateStreaming && progress.Consistent == 0 {
			s.State = stateCatching
		}
	}
	if w := f.feeding; w != nil {
		s.Received, s.Durable, s.PrimaryEnd = w.spool.Written(), w.spool.Durable(), w.receiver.Status().ServerEnd
	}
	if err := f.store.Stats().WriteErr; err != nil {
		s.Warnings = append(s.Warnings, "could not write to the page store: "+err.Error())
	}
	return s
}

// Behind says which link keeps an LSN from being readable; lsn 0 asks about the consistency point.
func (f *Follower) Behind(branch uint32, lsn pg.LSN) string {
	if at, left := f.cluster.State().MainLeft(branch); left {
		return fmt.Sprintf("the primary left lineage %d at %s, and the lineage's WAL was received only up to %s", branch, at, f.applied(branch))
	}
	s := f.Status()
	primary, received, readable := s.PrimaryEnd, s.Received, s.Readable
	switch {
	case s.State == StateDetached:
		return fmt.Sprintf("no primary is attached, and the history ends at %s", readable)
	case s.State == stateImporting:
		return "the base backup is still being imported"
	case lsn == 0:
		return fmt.Sprintf("WAL has been ingested only up to %s, and the base backup is not yet consistent (%s)", readable, s.State)
	case received >= lsn:
		return fmt.Sprintf("the WAL was received, but has been ingested only up to %s", readable)
	case s.State == StateStreaming && primary < lsn:
		return fmt.Sprintf("the primary itself has written WAL only up to %s", primary)
	case s.State == StateStreaming:
		return fmt.Sprintf("the primary has written the WAL, but it has been received only up to %s", received)
	}
	return fmt.Sprintf("the primary is not streaming (%s), and WAL has been received up to %s", s.Message, received)
}

// meter measures bytes a second over a short while.
type meter struct {
	mu    sync.Mutex
	since time.Time
	bytes float64
	rate  float64
}

const meterPeriod = 2 * time.Second

func (m *meter) add(n uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	if m.since.IsZero() {
		m.since = now
	}
	m.bytes += float64(n)
	if d := now.Sub(m.since); d >= meterPeriod {
		m.rate, m.bytes, m.since = m.bytes/d.Seconds(), 0, now
	}
}

func (m *meter) perSecond() float64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if d := time.Since(m.since); !m.since.IsZero() && d >= 2*meterPeriod {
		return m.bytes / d.Seconds()
	}
	return m.rate
}

// wake makes Run look at the state again. The caller holds mu.
func (f *Follower) wake() {
	close(f.changed)
	f.changed = make(chan struct{})
}

// withoutPassword explains an error of a recovered node that is refused for want of a password, which the store does not keep.
func withoutPassword(recovered bool, err error) string {
	if !recovered || !errors.Is(err, stream.ErrPassword) {
		return ""
	}
	return "; this cluster was recovered from the object store, which stores no passwords: " +
		"attach again with a password, or provide it to the node in PGPASSWORD or a .pgpass file"
}
