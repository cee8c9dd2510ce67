package backup

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// ShardRestorer downloads, in the background, the shards that a page store owns but lacks. Shards that are being read
// come first.
type ShardRestorer struct {
	Source *Source
	Store  store.Store // the store of Source, optionally rate-limited
	Target Target
	Log    *slog.Logger
	Room   func(bytes int64) bool // reports whether a shard of this stored size fits; nil: always
	// Start returns the LSN from which Target needs a lineage's history; 0 or a nil function means all of it. crowded
	// is set if the full history does not fit.
	Start func(branch uint32, crowded bool) pg.LSN

	choosing retry.Mutex // what is missing is found out by one at a time
	mu       sync.Mutex
	left     int
	crowded  bool // the whole history of the missing shards did not fit, as of the last look
	filling  map[shardKey]bool
	failed   map[shardKey]error     // why they could not be filled
	resting  map[shardKey]time.Time // since when they wait for a damaged object
}

// damagePause is how often a shard that cannot be filled asks whether its damaged object was put back.
const damagePause = 30 * time.Second

// fillers is how many shards are filled side by side: each takes a core.
const fillers = 2

// Status returns the number of shards left to fill, and any error that delays them.
func (f *ShardRestorer) Status() (left int, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, err = range f.failed {
		break
	}
	return f.left, err
}

// missing lists the shards that are to be filled, those that were asked for last first.
func (f *ShardRestorer) missing() (list []shardKey) {
	for _, b := range f.Target.Branches() {
		for shard := range f.Target.Shards() {
			// What the node has itself begins at From. Where the backup ends before that, only another replica can fill the shard.
			c := f.Target.Coverage(b, placement.Shard(shard))
			if !c.Owned || c.Complete {
				continue
			}
			if have := f.Source.registry.Current(b, placement.Shard(shard)); have.Ref != "" && c.From <= have.LSN {
				list = append(list, shardKey{b, placement.Shard(shard)})
			}
		}
	}
	slices.SortStableFunc(list, func(a, b shardKey) int { return f.Source.asked(b).Compare(f.Source.asked(a)) })
	return list
}

// Run fills missing shards and periodically checks for more, until ctx is done. It also reads ahead for scans of
// Source.
func (f *ShardRestorer) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { f.Source.extents.readAhead(ctx); return nil })
	work := make(chan struct{}, fillers)
	for i := range fillers {
		g.Go(func() error { return f.run(ctx, i == 0, work) })
	}
	return g.Wait()
}

// run is one filler. While nothing is missing only the one that polls looks again; it wakes the others through work.
func (f *ShardRestorer) run(ctx context.Context, polls bool, work chan struct{}) error {
	// Whoever has waited for this node to start comes first. If that is a restore, filling goes on yielding.
	f.mu.Lock()
	f.left = len(f.missing())
	f.mu.Unlock()
	if err := retry.Sleep(ctx, scanPause); err != nil {
		return err
	}
	for failures := 1; ; {
		wait := backoff.After(failures)
		key, ok := f.next(ctx)
		if !ok && !polls {
			select {
			case <-ctx.Done():
				return context.Cause(ctx)
			case <-work:
				continue
			}
		}
		if ok {
			select {
			case work <- struct{}{}:
			default:
			}
			err := f.fill(ctx, key)
			f.filled(ctx, key, err)
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			if err == nil || isProven(err) { // the other shards need not wait
				failures = 1
				continue
			}
			f.Log.Warn("could not fetch a shard from the object store", "branch", key.branch, "shard", key.shard, "error", err, "retry_in", wait)
		} else {
			wait = retry.UntilTick(lookEvery)
		}
		if err := retry.Sleep(ctx, wait); err != nil {
			return err
		}
		if ok {
			failures++
		}
	}
}

// filled takes note of how an attempt has ended.
func (f *ShardRestorer) filled(ctx context.Context, key shardKey, err error) {
	f.choosing.Lock() // who looks for missing shards now may still have seen this one
	defer f.choosing.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.filling, key)
	switch {
	case err == nil:
		delete(f.failed, key)
	case isProven(err):
		f.failed[key] = fmt.Errorf("%s stays in the object store, where its intact pages are read: %w", key, err)
		f.resting[key] = time.Now()
	case ctx.Err() == nil:
		f.failed[key] = err
	}
}

// next takes the first shard that is missing and that nobody fills. Those that could not be filled come after all others.
func (f *ShardRestorer) next(ctx context.Context) (key shardKey, ok bool) {
	if err := f.choosing.LockContext(ctx); err != nil {
		return key, false
	}
	defer f.choosing.Unlock()
	list := f.fitting(ctx, f.missing())
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.filling == nil {
		f.filling, f.failed = map[shardKey]bool{}, map[shardKey]error{}
		f.resting = map[shardKey]time.Time{}
	}
	repaired := len(f.Source.Damage.Objects()) == 0
	maps.DeleteFunc(f.resting, func(_ shardKey, since time.Time) bool { return repaired || time.Since(since) >= damagePause })
	f.left = len(list)
	maps.DeleteFunc(f.failed, func(key shardKey, _ error) bool { return !slices.Contains(list, key) })
	list = slices.DeleteFunc(list, func(key shardKey) bool { return f.filling[key] || !f.resting[key].IsZero() })
	if len(list) == 0 {
		return key, false
	}
	key = list[max(0, slices.IndexFunc(list, func(key shardKey) bool { return f.failed[key] == nil }))]
	f.filling[key] = true
	return key, true
}

// fitting leaves out the shards that there is no room for beside those that are being filled.
func (f *ShardRestorer) fitting(ctx context.Context, list []shardKey) []shardKey {
	if f.Room == nil {
		return list
	}
	var all int64
	for _, key := range list {
		if m, err := f.Source.manifest(ctx, key); err == nil {
			all += m.Bytes()
		}
	}
	crowded := len(list) > 0 && !f.Room(all)
	f.mu.Lock()
	f.crowded = crowded
	filling := maps.Clone(f.filling)
	f.mu.Unlock()
	size, coming := f.sizer(ctx, crowded), int64(0)
	for key := range filling {
		coming += size(key)
	}
	return slices.DeleteFunc(list, func(key shardKey) bool { return crowded && !filling[key] && !f.Room(coming+size(key)) })
}

func (f *ShardRestorer) manifestOf(ctx context.Context, branch uint32, k placement.Chunk) (*Manifest, error) {
	return f.Source.manifest(ctx, shardKey{branch, placement.ShardOf(k, f.Target.Shards())})
}

// ChunkBytes estimates the bytes fetched to fill a chunk.
func (f *ShardRestorer) ChunkBytes(ctx context.Context, branch uint32, k placement.Chunk) (n int64, err error) {
	m, err := f.manifestOf(ctx, branch, k)
	if err != nil {
		return 0, err
	}
	layers, limit := m.Layers, m.Bytes()
	if start := f.recent(branch, true); start != 0 {
		layers, limit = m.path(m.Hi, true), recentChunkBytes(f.Target, m, k, start)
	}
	for _, l := range layers {
		file, err := f.Source.open(m, l)
		switch {
		case err == nil:
			n += file.ChunkBytes(k)
		case slices.Contains(m.Images(), l) && !isUnavailable(err): // the fill can do without it
			n += l.Length
		default:
			if !isUnavailable(err) {
				f.Source.Damage.suspect(l.Object)
			}
			return 0, f.Source.failed(ctx, l, err)
		}
	}
	return min(n, limit), nil
}

// Chunk refills a chunk from which the page store has evicted versions.
func (f *ShardRestorer) Chunk(ctx context.Context, branch uint32, k placement.Chunk) error {
	m, err := f.manifestOf(ctx, branch, k)
	if err != nil {
		return err
	}
	// What lies below the layers was collected in the store since.
	start := f.recent(branch, true)
	if have := f.Target.ChunkCoverage(branch, k); have.From < f.oldestFilled(m, start) && !have.Complete {
		if err := f.Target.Evict(ctx, branch, chunk.Eviction{Chunk: k, UpTo: m.Hi}); err != nil {
			return err
		}
	}
	if start != 0 {
		return f.fillRecent(ctx, m, &k, start, f.Target.ChunkCoverage(branch, k).From)
	}
	return f.download(ctx, m, m.Layers, func() error { return f.importChunk(ctx, m, k) })
}

// download calls read for some layers of a manifest, unless they are damaged.
func (f *ShardRestorer) download(ctx context.Context, m *Manifest, layers []Layer, read func() error) error {
	return f.Source.Damage.download(ctx, f.Store, shardKey{m.Branch, m.Shard}, layers, read)
}

func (f *ShardRestorer) importChunk(ctx context.Context, m *Manifest, k placement.Chunk) error {
	im, err := f.beginImport(ctx, m, &k)
	if err != nil {
		return err
	}
	for _, l := range m.Layers {
		file, err := f.Source.open(m, l)
		if err != nil {
			return f.Source.failed(ctx, l, err)
		}
		if err := im.AddFile(ctx, file, func(offset, length int64) io.ReadCloser {
			r := newLayerReader(ctx, f.Store, Layer{Object: l.Object, Offset: l.Offset + offset, Length: length})
			r.part = true // its tables have checksums of their own
			return r
		}); err != nil {
			return inputError(ctx, l, err)
		}
	}
	return im.Finish()
}

// checkedManifest returns the manifest of a shard, or proves its damage.
func (f *ShardRestorer) checkedManifest(ctx context.Context, key shardKey) (m *Manifest, _ error) {
	ref, err := ParseRef(f.Source.registry.Current(key.branch, key.shard).Ref)
	if err != nil {
		return nil, err
	}
	err = f.Source.Damage.download(ctx, f.Store, key, []Layer{ref.extent()}, func() (err error) {
		m, err = f.Source.manifest(ctx, key)
		if err != nil && ref.Object != "" {
			return inputError(ctx, ref.extent(), err)
		}
		return err
	})
	return m, err
}

func (f *ShardRestorer) fill(ctx context.Context, key shardKey) error {
	m, err := f.checkedManifest(ctx, key)
	if err != nil {
		return err
	}
	f.mu.Lock()
	crowded := f.crowded
	f.mu.Unlock()
	start := f.recent(key.branch, crowded)
	if have := f.Target.Coverage(key.branch, key.shard); have.From < f.oldestFilled(m, start) && !have.Complete { // as in Chunk
		if err := f.Target.EvictShards(ctx, key.branch, key.shard, []pg.LSN{m.Hi}); err != nil {
			return err
		}
	}
	if have := f.Target.Coverage(key.branch, key.shard); have.Complete { // another replica has sent it meanwhile
		return nil
	} else if start != 0 {
		return f.fillRecent(ctx, m, nil, start, have.From)
	}
	return f.download(ctx, m, m.Layers, func() error { return f.importShard(ctx, m) })
}

func (f *ShardRestorer) importShard(ctx context.Context, m *Manifest) error {
	im, err := f.beginImport(ctx, m, nil)
	if err != nil {
		return err
	}
	for _, l := range m.Layers {
		if l.Delta && l.Empty {
			err = im.AddEmpty(l.Lo, l.Hi)
		} else {
			r := newLayerReader(ctx, f.Store, l)
			_, err = im.Add(ctx, yielding{ctx, r, f.Source})
			r.close()
		}
		if err != nil {
			return inputError(ctx, l, err)
		}
	}
	return im.Finish()
}

// beginImport starts to import a manifest's layers into their shard, or into one chunk of it. Layers that the backup has
// replaced may have pages of files that the target has forgotten since, so they are refused. Whatever is forgotten after
// that check invalidates the import.
func (f *ShardRestorer) beginImport(ctx context.Context, m *Manifest, k *placement.Chunk) (*chunk.Import, error) {
	im, err := f.Target.Import(m.Branch, m.Shard, k)
	if err != nil {
		return nil, err
	}
	current, err := f.Source.manifest(ctx, shardKey{m.Branch, m.Shard})
	if err != nil {
		return nil, err
	}
	kept := slices.Concat(current.Layers, current.Images())
	for _, l := range slices.Concat(m.Layers, m.Images()) {
		if !l.Empty && !slices.Contains(kept, l) {
			return nil, fmt.Errorf("the layers of shard %d of lineage %d were just replaced: %w", m.Shard, m.Branch, chunk.ErrBusy)
		}
	}
	return im, nil
}

// yielding reads a layer slowly while a restore scans the layers. Somebody waits for the restore, and both need the same network, cores and disk.
type yielding struct {
	ctx  context.Context
	from io.Reader
	to   *Source
}

func (y yielding) Read(p []byte) (int, error) {
	if y.to.firstScan() {
		if err := retry.Sleep(y.ctx, scanPause); err != nil {
			return 0, err
		}
	}
	return y.from.Read(p)
}
