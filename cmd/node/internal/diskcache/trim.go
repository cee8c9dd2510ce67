package diskcache

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"everpage/backup"
	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/clocks"
	"everpage/cmd/node/internal/duty"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// Trimmer removes old versions from the page store once the object store has them. The current pages stay, and so does
// one version of each page for every lease.
//
// Trimming a shard reads and rewrites all of it. So a shard is trimmed only when the versions that may go make up a fixed
// part of it, and the cost for each byte of WAL depends neither on the size of the database nor on that of the history.
type Trimmer struct {
	opt   TrimOptions
	store *chunk.Store

	one   retry.Mutex               // one pass at a time; guards swept
	swept map[shardOf]time.Time     // when each complete shard was last trimmed
	began atomic.Pointer[time.Time] // start of the running pass, or nil
	took  atomic.Int64              // duration of the last background pass over all lineages

	mu  sync.Mutex
	err error // of the last pass
}

type shardOf struct {
	branch uint32
	shard  placement.Shard
}

// TrimOptions say what a Trimmer works with.
type TrimOptions struct {
	History  time.Duration // how long versions stay; 0: until Shed
	Rate     int64         // bytes a second that are read in the background, unless a pass needs more: see pace
	State    func() *cluster.State
	Store    *chunk.Store
	Registry backup.Registry
	Verifier *backup.Verifier
	Fenced   func() bool // optional: whether the object store is not this cluster's, so that any layer may vanish
	Log      *slog.Logger
	Duties   *duty.Board
}

const (
	// A shard is trimmed when the layers of what may go are as large as this part of the shard.
	backgroundShare = 1.0 / 4
	shedShare       = 1.0 / 16
	leastTrimmed    = 16 << 10
	// Every shard is also trimmed when it is first seen, and then at least this often. The layers do not tell what dropped
	// relations, ended leases or an interrupted pass have left behind.
	sweepEvery = 24 * time.Hour
	// batchBytes is the size of the shards that are trimmed together. Each batch flushes the memtable.
	batchBytes = 256 << 20
	trimEvery  = 5 * time.Second
	trimRetry  = 30 * time.Second
	unlimited  = 1 << 40 // bytes a second
)

// NewTrimmer trims nothing until it runs or is asked to.
func NewTrimmer(opt TrimOptions) *Trimmer {
	return &Trimmer{opt: opt, store: opt.Store, swept: map[shardOf]time.Time{}}
}

// Run keeps the local history at its length until ctx ends.
func (t *Trimmer) Run(ctx context.Context) error {
	for wait := time.Second; retry.Sleep(ctx, wait) == nil; {
		wait = min(max(t.opt.History/4, time.Second), trimEvery)
		var errs []error
		began := time.Now()
		for _, branch := range t.store.Branches() {
			_, err := t.pass(ctx, branch, t.opt.Rate, false)
			errs = append(errs, err)
		}
		t.took.Store(int64(time.Since(began)))
		err := errors.Join(errs...)
		if err != nil && ctx.Err() == nil {
			wait = min(max(t.opt.History, wait), trimRetry)
		}
		t.opt.Duties.Report(duty.Trim, "", err)
		t.mu.Lock()
		t.err = err
		t.mu.Unlock()
	}
	return ctx.Err()
}

// PassDuration returns the duration of the previous pass, or that of the current one if it is already longer. It
// therefore stays high through a series of slow passes.
func (t *Trimmer) PassDuration() time.Duration {
	took := time.Duration(t.took.Load())
	if began := t.began.Load(); began != nil {
		return max(took, time.Since(*began))
	}
	return took
}

// Sweep trims all shards of a branch now.
func (t *Trimmer) Sweep(ctx context.Context, branch uint32) (chunk.Collected, error) {
	return t.pass(ctx, branch, unlimited, true)
}

// pass trims the shards of a branch that are due to the start of the local history.
func (t *Trimmer) pass(ctx context.Context, branch uint32, rate int64, sweep bool) (got chunk.Collected, err error) {
	if err := t.one.LockContext(ctx); err != nil {
		return got, err
	}
	defer t.one.Unlock()
	t.began.Store(new(time.Now()))
	defer t.began.Store(nil)
	to := t.Start(branch)
	if to == 0 {
		return got, nil
	}
	list, err := t.candidates(ctx, branch)
	if err != nil {
		return got, err
	}
	maps.DeleteFunc(t.swept, func(k shardOf, at time.Time) bool {
		here := func(c candidate) bool { return c.layers.Shard == k.shard }
		return time.Since(at) >= sweepEvery || (k.branch == branch && (sweep || !slices.ContainsFunc(list, here)))
	})
	list = slices.DeleteFunc(list, func(c candidate) bool {
		return !c.due(to, backgroundShare) && !t.swept[shardOf{branch, c.layers.Shard}].IsZero()
	})
	var bytes uint64
	for _, c := range list {
		t.swept[shardOf{branch, c.layers.Shard}] = time.Now()
		bytes += c.bytes
	}
	rate = max(rate, pace(bytes, t.opt.History))
	return t.trim(ctx, branch, list, to, chunk.CollectOptions{BytesPerSecond: rate, Worth: backgroundShare / 2})
}

// pace is the rate at which a pass over shards of so many bytes on disk takes about a quarter of the local history. A
// slower pass would let the history on disk grow to a multiple of its length.
func pace(bytes uint64, history time.Duration) int64 {
	const expansion = 4 // rates count versions before compression
	return int64(min(float64(bytes)*expansion/(history/4).Seconds(), unlimited))
}

// Shed trims the oldest versions, whatever their age, until about so many bytes are gone. more is false if nothing is left
// that is worth it. It does not wait for a pass in the background, which may be slow.
func (t *Trimmer) Shed(ctx context.Context, bytes uint64) (more bool, err error) {
	for _, branch := range t.store.Branches() {
		limit := t.Limit(branch)
		if limit == 0 {
			continue
		}
		list, err := t.candidates(ctx, branch)
		if err != nil {
			return false, err
		}
		to := pg.LSN(sort.Search(int(limit), func(to int) bool {
			var sum uint64
			for _, c := range list {
				if c.due(pg.LSN(to), shedShare) {
					sum += c.old(pg.LSN(to))
				}
			}
			return sum >= bytes
		}))
		if list = slices.DeleteFunc(list, func(c candidate) bool { return !c.due(to, shedShare) }); len(list) > 0 {
			_, err := t.trim(ctx, branch, list, to, chunk.CollectOptions{BytesPerSecond: unlimited, Worth: shedShare / 2})
			return err == nil, err
		}
	}
	return false, nil
}

// Limit is the newest LSN up to which a branch may be trimmed; 0 if it may not be.
func (t *Trimmer) Limit(branch uint32) pg.LSN {
	s := t.opt.State()
	p, ok := t.store.Durable(branch)
	if !ok || p.Consistent == 0 {
		return 0
	}
	to := min(p.Resume, t.opt.Registry.Current(branch, placement.Metadata).LSN) // no shard's layers end before these
	for _, b := range s.Branches {
		if _, here := t.store.Progress(b.Number); b.Parent == branch && !here {
			to = min(to, b.Fork) // its pages would have to be fetched again
		}
	}
	if to <= max(p.Consistent, p.Fork) {
		return 0
	}
	return to
}

// Start is the LSN at which the local history of a branch should start now; 0 if all of it belongs here.
func (t *Trimmer) Start(branch uint32) pg.LSN {
	limit := t.Limit(branch)
	if limit == 0 || t.opt.History == 0 {
		return 0
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute) // the next call continues a longer scan
	defer cancel()
	next, ok, err := clocks.CommitAfter(ctx, t.store, branch, pg.TimestampOf(time.Now().Add(-t.opt.History)))
	if err != nil {
		return 0
	}
	to := limit
	if ok {
		to = min(to, next.Start)
	}
	// WAL without commits has no time, and may be recent.
	last, _, err := t.store.Neighbours(branch, to)
	if p, _ := t.store.Progress(branch); err != nil || last == nil || last.End <= max(p.Consistent, p.Fork) {
		return 0
	}
	return last.End
}

// FillStart is Start for a shard that comes from the object store. If the disk is crowded, only the current pages are wanted.
func (t *Trimmer) FillStart(branch uint32, crowded bool) pg.LSN {
	if crowded {
		return t.Limit(branch)
	}
	return t.Start(branch)
}

// Verify fails unless the object store answers the reads of a shard from one LSN up to another. It returns the pins that
// the object store lacks.
func (t *Trimmer) Verify(ctx context.Context, branch uint32, shard placement.Shard, after, to pg.LSN) ([]pg.LSN, error) {
	if t.opt.Fenced != nil && t.opt.Fenced() {
		return nil, backup.ErrTaken
	}
	s := t.opt.State()
	p, _ := t.store.Progress(branch)
	horizon := max(p.Consistent, p.Fork, p.Horizon, s.Horizon(branch).Applied)
	return t.opt.Verifier.Verify(ctx, branch, shard, backup.Needs{After: after, To: to, Horizon: horizon, Pins: s.Pins(branch)})
}

// MayOmit tells whether the copy of a shard for another node may start at an LSN. This node may drop the shard afterwards,
// so the object store must be known to have what is left out.
func (t *Trimmer) MayOmit(ctx context.Context, branch uint32, shard placement.Shard, below pg.LSN) bool {
	from := t.store.Coverage(branch, shard).From
	if below <= from {
		return true
	}
	unserved, err := t.Verify(ctx, branch, shard, from, below)
	return err == nil && len(unserved) == 0
}

// candidate is a shard that is here, as a whole or with single chunks.
type candidate struct {
	layers *backup.Manifest
	from   pg.LSN // of its coverage
	kept   pg.LSN // where its local history starts: from, or the horizon
	bytes  uint64
}

// old is how much the versions that may go take in the layers.
func (c candidate) old(to pg.LSN) uint64 { return uint64(c.layers.BytesBetween(c.kept, to)) }

func (t *Trimmer) candidates(ctx context.Context, branch uint32) (list []candidate, err error) {
	manifests, err := t.opt.Verifier.Source.Manifests(ctx, []uint32{branch}, t.store.Shards())
	if err != nil {
		return nil, err
	}
	p, _ := t.store.Progress(branch)
	apart := map[placement.Shard]chunk.Coverage{}
	for _, k := range t.store.OwnedChunks(branch) {
		shard, have := placement.ShardOf(k, t.store.Shards()), t.store.ChunkCoverage(branch, k)
		if other, ok := apart[shard]; have.Complete && (!ok || have.From < other.From) {
			apart[shard] = have
		}
	}
	for _, m := range manifests {
		have, ok := apart[m.Shard]
		if !ok {
			have = t.store.Coverage(branch, m.Shard)
		}
		if m.Shard == placement.Metadata || !have.Complete {
			continue
		}
		bytes, err := t.store.ShardBytes(branch, m.Shard)
		if err != nil {
			return nil, err
		}
		list = append(list, candidate{m, have.From, max(have.From, p.Horizon), bytes})
	}
	return list, nil
}

// due tells whether at least a share of the shard may go.
func (c candidate) due(to pg.LSN, share float64) bool {
	return c.old(to) >= max(leastTrimmed, uint64(share*float64(c.bytes)))
}

// trim trims shards in batches, up to an LSN or to the start of the local history if that has passed it meanwhile. A
// shard that fails keeps its versions, and the others continue.
func (t *Trimmer) trim(ctx context.Context, branch uint32, list []candidate, to pg.LSN, opt chunk.CollectOptions) (total chunk.Collected, failed error) {
	for len(list) > 0 && ctx.Err() == nil {
		to = max(to, t.Start(branch))
		batch := chunk.Trimming{From: to}
		for bytes := uint64(0); len(list) > 0 && bytes < batchBytes; list = list[1:] {
			c := list[0]
			unserved, err := t.Verify(ctx, branch, c.layers.Shard, c.from, to)
			if err != nil {
				if failed == nil {
					failed = fmt.Errorf("old versions stay until the object store is known to have them: %w", err)
				}
				continue
			}
			batch.Shards, batch.Pins, bytes = append(batch.Shards, c.layers.Shard), append(batch.Pins, unserved...), bytes+c.bytes
		}
		if len(batch.Shards) == 0 {
			break
		}
		s := t.opt.State()
		batch.Pins = append(batch.Pins, fsm.LeasePins(s, branch)...)
		for _, b := range s.Named {
			if b.Parent == branch {
				batch.Pins = append(batch.Pins, b.Fork)
			}
		}
		got, err := t.store.Trim(ctx, branch, batch, opt)
		if err == nil {
			err = t.store.Reclaim(ctx)
		}
		if failed == nil {
			failed = err
		}
		total.Bytes, total.GoneBytes, total.GoneVersions = total.Bytes+got.Bytes, total.GoneBytes+got.GoneBytes, total.GoneVersions+got.GoneVersions
		t.opt.Log.Debug("removed old versions that the object store has", "branch", branch, "shards", len(batch.Shards), "up_to", to, "bytes", got.Bytes, "gone", got.GoneBytes)
	}
	return total, errors.Join(failed, ctx.Err())
}

// LocalHistory tells which history is on a node's disk.
type LocalHistory struct {
	Length time.Duration // that is asked for; 0: all
	Start  pg.LSN        // from here on, the node's shards of main are read without the object store
	Time   pg.Timestamp  // of the last commit before Start; 0: there is none
	Whole  bool          // nothing is retained before Start
	Err    error         // of the last pass in the background
}

// Status does not count evicted chunks, and shards that have not arrived yet.
func (t *Trimmer) Status() LocalHistory {
	t.mu.Lock()
	st := LocalHistory{Length: t.opt.History, Err: t.err}
	t.mu.Unlock()
	main := t.opt.State().MainBranch()
	oldest := t.store.Oldest(main)
	st.Start = max(t.localStart(main), oldest)
	st.Whole = st.Start == oldest
	if last, _, err := t.store.Neighbours(main, st.Start); err == nil && last != nil {
		st.Time = last.Time
	}
	return st
}

func (t *Trimmer) localStart(branch uint32) (start pg.LSN) {
	for shard := range placement.Shard(t.store.Shards()) {
		if have := t.store.Coverage(branch, shard); have.Complete {
			start = max(start, have.From)
		}
	}
	if p, _ := t.store.Progress(branch); p.Fork != 0 && start <= p.Fork {
		return min(t.localStart(p.Parent), p.Fork)
	}
	return start
}
