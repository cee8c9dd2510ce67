package objectstore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cmd/node/internal/reconcile"
	"everpage/wal/disk"
)

// claimedFile, in the data directory, names the object store that this node has seen claimed by its cluster.
const claimedFile = "store-claimed"

// How long a start waits for the object store's first answer, and for its examination.
const (
	openPatience    = 3 * time.Second
	examinePatience = 15 * time.Second
)

// BackendOptions say which object store a node opens.
type BackendOptions struct {
	URL      string
	Keys     store.Keys
	Data     string      // the node's data directory
	Place    string      // see backup.Instance
	BackedUp func() bool // whether the cluster's state refers to objects; false while that is not known
	ReadOnly bool        // nothing is written or deleted
	Log      *slog.Logger

	Open func(ctx context.Context, url string) (store.Store, error) // nil means store.Open

	// Bytes a second, for all sources together; 0: no limit.
	UploadRate  int64
	RestoreRate int64 // of shards that are filled
}

// Backend is a source's place in an opened object store.
type Backend struct {
	*shared
	Objects *store.Counter // of this source; gated, encrypted and guarded

	gate *gate
	dir  string // of Objects in the whole store; empty for the default source
}

// shared is an opened object store, and what the node has found out about it. All sources have it in common.
type shared struct {
	Identity *reconcile.Identity // set before the default source runs; nil during a recovery

	opt        BackendOptions
	guard      *backup.Guard
	encrypted  store.Store
	whole      *store.Counter // the Objects of the default source
	uploads    store.Rate
	restores   store.Rate
	caches     backup.Caches
	newFormat  atomic.Bool // see checkFormat
	claimed    atomic.Bool
	rebuilding atomic.Bool // while Rebuild claims an empty store
	away       error       // why it did not answer when it was opened
	unanswered error       // why RefuseLiveOwner has waited for it in vain

	mu       sync.Mutex
	problems []store.Problem
	changed  chan struct{} // closed and replaced by announceChange
}

// OpenBackend opens an object store for the default source. It fails if the store says soon that a key is missing; otherwise each call asks first.
func OpenBackend(ctx context.Context, opt BackendOptions) (*Backend, error) {
	if opt.Open == nil {
		opt.Open = store.Open
	}
	raw, err := opt.Open(ctx, opt.URL)
	if err != nil {
		return nil, err
	}
	if _, past := raw.(*store.Past); past && !opt.ReadOnly {
		return nil, fmt.Errorf("cannot use --store: %w; start the node with --recover --read-only, or copy the backup to an empty location "+
			"and recover from there: everpage backup copy NEW_URL --from-store URL", store.ErrPast)
	}
	claimed, err := os.ReadFile(filepath.Join(opt.Data, claimedFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	b := &Backend{shared: &shared{opt: opt, uploads: store.NewRate(opt.UploadRate), restores: store.NewRate(opt.RestoreRate), changed: make(chan struct{})}}
	b.claimed.Store(string(claimed) == raw.String()+"\n")
	b.guard = &backup.Guard{Store: raw, Used: func() bool { return !b.rebuilding.Load() && (b.claimed.Load() || opt.BackedUp()) }}
	encrypted := store.Encrypt(b.guard, opt.Keys)
	soon, cancel := context.WithTimeout(ctx, openPatience)
	defer cancel()
	if b.away = encrypted.Check(soon); errors.Is(b.away, store.ErrKey) {
		return nil, b.away
	}
	b.gate = &gate{Store: identified{encrypted, b.shared}, readOnly: opt.ReadOnly}
	b.Objects = store.Count(b.gate)
	b.encrypted, b.whole = encrypted, b.Objects
	return b, nil
}

func (b *Backend) markClaimed() {
	if b.claimed.Swap(true) {
		return
	}
	if err := disk.Replace(filepath.Join(b.opt.Data, claimedFile), []byte(b.guard.String()+"\n")); err != nil {
		// A full disk must not stop the backup, which may be what frees it.
		b.opt.Log.Warn("could not record that the object store is in use", "error", err)
	}
}

// Start says how a node comes to its object store.
type Start int

// The kinds of start.
const (
	NewCluster Start = iota // it cannot have written there
	Member                  // its cluster may have
	Recovering              // it has just read a root there
)

// Admit examines the store when the node starts. It refuses one that lacks something and that the cluster has never
// written to; in every other case it only warns.
func (b *Backend) Admit(ctx context.Context, start Start) error {
	if b.opt.ReadOnly { // the examination writes
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, examinePatience)
	defer cancel()
	err := b.away
	if start == Recovering {
		b.markClaimed()
	}
	if start != Member { // a member must come back quickly; the others can wait for a slow first answer, once
		err = b.unanswered
	}
	var lacks []store.Problem
	if err == nil {
		lacks, err = b.guard.Examine(ctx)
	}
	inUse := b.guard.Used()
	if len(lacks) > 0 && !inUse && start == Member {
		inUse, err = b.guard.HasBackup(ctx)
	}
	switch {
	case err != nil:
		b.opt.Log.Warn("the object store is unavailable and could not be tested; nothing is backed up until it responds", "store", b.guard.String(), "error", err)
	case len(lacks) > 0 && !inUse:
		return fmt.Errorf("cannot use --store: %w", backup.Unfit(b.guard, lacks))
	}
	b.record(lacks)
	return nil
}

// Examine tests the store and reviews its settings. An error means that it is unavailable.
func (b *Backend) Examine(ctx context.Context) ([]store.Problem, error) {
	if b.opt.ReadOnly {
		return nil, ErrReadOnly
	}
	problems, err := b.guard.Examine(ctx)
	if err != nil {
		return nil, err
	}
	problems = append(problems, b.guard.Review(ctx)...)
	if err := ctx.Err(); err != nil { // the review is incomplete
		return nil, err
	}
	b.record(problems)
	return problems, nil
}

// record keeps the result of an examination, and logs what is new in it.
func (b *Backend) record(problems []store.Problem) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, p := range problems {
		if !slices.Contains(b.problems, p) {
			b.opt.Log.Warn("the object store has a problem", "store", b.guard.String(), "problem", p.What, "remedy", p.Remedy)
		}
	}
	b.problems = problems
}

// announceChange tells all sources that the store was taken, set back or empty for a while. They reconcile with it
// again, and upload what it lacks.
func (b *Backend) announceChange() {
	b.mu.Lock()
	defer b.mu.Unlock()
	close(b.changed)
	b.changed = make(chan struct{})
}

// nextChange returns a channel that the next announceChange closes.
func (b *Backend) nextChange() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.changed
}

// CheckPresent returns an error that wraps backup.ErrEmptyStore if the store is in use and empty.
func (b *Backend) CheckPresent(ctx context.Context) error { return b.guard.CheckPresent(ctx) }

// WithVersions adds to the error of a store without a backup whether the bucket's versions have one.
func (b *Backend) WithVersions(ctx context.Context, err error) error {
	return backup.WithVersions(ctx, b.guard.Store, b.opt.Keys, err)
}

// Seen reports whether the node has seen a backup in the store since it started.
func (b *Backend) Seen() bool { return b.guard.Seen.Load() }

// Problems are those of the last examination.
func (b *Backend) Problems() []store.Problem {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.problems
}
