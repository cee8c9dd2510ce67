package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// Source serves pages that a node lacks from the object store, reading only the table blocks that hold their versions.
// It implements chunk.LayerSource.
type Source struct {
	store    store.Store
	registry Registry
	// Kept, optionally reports whether a page's state at an LSN survives garbage collection, because a database was
	// copied just after it or a lineage forked there. Base layers retain such states below their start.
	Kept func(branch uint32, key pg.PageKey, at pg.LSN) (bool, error)
	// Caches, if set, is the memory limit that this Source shares with others.
	Caches *Caches
	// Damage, if set, learns of damaged objects, and keeps fills and verifications away from them.
	Damage *DamageRecord

	mu          sync.Mutex
	manifests   map[shardKey]*Manifest
	refs        map[shardKey]string
	last        map[shardKey]time.Time
	imageFailed map[shardKey]time.Time
	layers      map[layerKey]*openLayer
	layerMemory int64 // sum of their memory fields
	extents     *extents
	clock       uint64
	scanned     int          // pages that scans have asked for
	latest      []pg.PageKey // where their latest requests began
}

type layerKey struct {
	object    string
	offset    int64
	confirmed bool // see confirmed.go
}

// openLayer is a layer whose index is in memory.
type openLayer struct {
	done chan struct{} // closed once file and err are set
	file *chunk.LayerFile
	err  error

	// Only of a layer that is read from confirmed bytes.
	confirmed *confirmed
	opened    time.Time

	// Under Source.mu.
	used   uint64 // Source.clock at its last use; 0 until file is open
	memory int64  // of file at that time
}

// maxLayerMemory bounds the indexes and filters of the layers that are held open.
const maxLayerMemory = 24 << 20

// NewSource returns a Source for the manifests in a registry.
func NewSource(s store.Store, r Registry) *Source {
	return &Source{store: s, registry: r, manifests: map[shardKey]*Manifest{}, refs: map[shardKey]string{}, last: map[shardKey]time.Time{},
		imageFailed: map[shardKey]time.Time{}, layers: map[layerKey]*openLayer{}, extents: newExtents()}
}

// asked is when a page of a shard was read last.
func (s *Source) asked(key shardKey) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.last[key]
}

// scanPause is how long a scan may download nothing and still count as going on.
const scanPause = time.Second

// shortScan is how many pages scans ask for before filling yields to them. A scan of a small table is over too soon for that.
const shortScan = 4 * scanPages

// noteScan notes a request of a scan, and counts the scans. A request belongs to the same one as another that lies shortly before it. The caller holds mu.
func (s *Source) noteScan(first pg.PageKey, n int) {
	s.scanned += n
	s.extents.askedAt.Store(time.Now().UnixNano())
	if slices.Contains(s.latest, first) {
		return
	}
	s.latest = append(slices.Delete(s.latest, 0, len(s.latest)/latestRequests), first)
	scans := int32(0)
	for _, k := range s.latest {
		if !slices.ContainsFunc(s.latest, func(o pg.PageKey) bool {
			return o.RelFork == k.RelFork && o.Block < k.Block && k.Block-o.Block <= latestRequests*scanPages
		}) {
			scans++
		}
	}
	s.extents.scans.Store(scans)
}

const latestRequests = 16

// firstScan tells whether somebody scans layers, as a restore does. It is false once scans have downloaded much more than there is: then they repeat each other.
func (s *Source) firstScan() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.scanned < shortScan || time.Since(time.Unix(0, s.extents.downloadedAt.Load())) >= scanPause {
		return false
	}
	all := int64(0)
	for _, m := range s.manifests {
		all += m.Bytes()
	}
	return s.extents.scannedBytes.Load() < all+all/2
}

// manifest is a shard's current manifest, from memory where that is it.
func (s *Source) manifest(ctx context.Context, key shardKey) (*Manifest, error) {
	current := s.registry.Current(key.branch, key.shard)
	if current.Ref == "" {
		return nil, fmt.Errorf("shard %d of lineage %d was never backed up", key.shard, key.branch)
	}
	s.mu.Lock()
	m, ref := s.manifests[key], s.refs[key]
	s.mu.Unlock()
	if m != nil && ref == current.Ref {
		return m, nil
	}
	m, err := readManifestOf(ctx, s.store, key, current.Ref)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.manifests[key], s.refs[key] = m, current.Ref
	return m, nil
}

// Versions implements chunk.LayerSource.
func (s *Source) Versions(ctx context.Context, branch uint32, key pg.PageKey, at pg.LSN) ([]chunk.PageVersion, error) {
	lists, err := s.VersionsFrom(ctx, branch, key, 1, at)
	if err != nil {
		return nil, err
	}
	return lists[0], nil
}

// VersionsFrom implements chunk.PagesSource.
func (s *Source) VersionsFrom(ctx context.Context, branch uint32, first pg.PageKey, n int, at pg.LSN) ([][]chunk.PageVersion, error) {
	return s.tryTwice(ctx, branch, first, n, at, true)
}

// VersionsFromBase is like Versions without image layers: it reads what a shard is filled from.
func (s *Source) VersionsFromBase(ctx context.Context, branch uint32, key pg.PageKey, at pg.LSN) ([]chunk.PageVersion, error) {
	lists, err := s.tryTwice(ctx, branch, key, 1, at, false)
	if err != nil {
		return nil, err
	}
	return lists[0], nil
}

func (s *Source) tryTwice(ctx context.Context, branch uint32, first pg.PageKey, n int, at pg.LSN, shortCut bool) (lists [][]chunk.PageVersion, err error) {
	// A manifest that was replaced while it was read may name objects that are gone by now: then the new one is asked, once.
	for range 2 {
		lists, err = s.versions(ctx, branch, first, n, at, shortCut)
		if !errors.Is(err, store.ErrNotExist) {
			break
		}
	}
	return lists, err
}

func (s *Source) versions(ctx context.Context, branch uint32, first pg.PageKey, n int, at pg.LSN, shortCut bool) ([][]chunk.PageVersion, error) {
	// The shard depends on how the cluster was made, which every manifest says.
	small, err := s.manifest(ctx, shardKey{branch, placement.Metadata})
	if err != nil {
		return nil, err
	}
	k := shardKey{branch, placement.ShardOf(placement.ChunkOf(first, small.SegmentBlocks), small.Shards)}
	s.mu.Lock()
	s.last[k] = time.Now()
	imageFirst := time.Since(s.imageFailed[k]) > imagePause
	if n >= scanPages {
		s.noteScan(first, n)
	}
	s.mu.Unlock()
	m, err := s.manifest(ctx, k)
	if err != nil {
		return nil, err
	}
	if err := s.checkCovers(ctx, m, first, at); err != nil {
		return nil, err
	}
	paths := [][]Layer{m.path(at, false)}
	if viaImage := m.path(at, shortCut); !slices.Equal(viaImage, paths[0]) {
		paths = append(paths, viaImage)
	}
	if imageFirst {
		slices.Reverse(paths)
	}
	// An image layer and the layers below it are copies of each other, so a page is lost only if both paths fail.
	var errs []error
	for _, layers := range paths {
		search := lookup{s: s, m: m, first: first, at: at, skip: make([]bool, n), layers: layers}
		lists, err := search.run(ctx)
		if err == nil {
			return lists, nil
		}
		if ctx.Err() != nil {
			return nil, chunk.WithFinding(err, chunk.Inconclusive)
		}
		errs = append(errs, err)
		if slices.Contains(m.Images(), search.current) {
			s.mu.Lock()
			s.imageFailed[k] = time.Now()
			s.mu.Unlock()
		}
		if !slices.ContainsFunc(paths, func(other []Layer) bool { return !slices.Contains(other, search.current) }) {
			break // every path has that layer
		}
	}
	return nil, chunk.JoinCopies(errs...)
}

// checkCovers fails unless the layers of a manifest serve the chunk of a page at an LSN.
func (s *Source) checkCovers(ctx context.Context, m *Manifest, key pg.PageKey, at pg.LSN) error {
	if at >= m.Lo() && at <= m.Hi {
		return nil
	}
	outside := fmt.Errorf("the backup of shard %d covers %s to %s, which does not include %s", m.Shard, m.Lo(), m.Hi, at)
	if at > m.Hi {
		return outside // the archived WAL may have it
	}
	if s.Kept != nil { // of a database or a branch, so that it holds for all pages of a chunk
		if kept, err := s.Kept(m.Branch, key, at); kept || err != nil {
			return err
		}
	}
	leased := false // only the header of the base layer says which leases it was made for
	err := s.readLayer(ctx, m, m.Layers[0], func(base *chunk.LayerFile) error {
		leased = slices.Contains(base.Leased, at)
		return nil
	})
	if leased || err != nil {
		return err
	}
	if _, err := s.open(m, m.Layers[0]); err != nil { // the header may be what is damaged
		return s.failed(ctx, m.Layers[0], err)
	}
	return chunk.WithFinding(outside, chunk.NoCopy)
}

// scanPages are so many pages that only a scan asks for them at once.
const scanPages = 128

// damagedLayer is what came from the store and is not what was written.
type damagedLayer struct {
	layer Layer
	err   error
}

func (e *damagedLayer) Error() string { return e.layer.named(e.err).Error() }
func (e *damagedLayer) Unwrap() error { return e.err }

// named adds the layer's object to an error.
func (l Layer) named(err error) error {
	return fmt.Errorf("layer in %s at %d: %w", l.Object, l.Offset, err)
}

// failed names the layer that could not be read. Unless the store itself tells the reason, what was read of it is forgotten: it may have been damaged on its
// way here only.
func (s *Source) failed(ctx context.Context, l Layer, err error) error {
	_, told := errors.AsType[*store.Error](err)
	if ctx.Err() != nil || (told && store.Temporary(err)) || errors.Is(err, store.ErrNotExist) {
		return l.named(err)
	}
	s.discard(l)
	return &damagedLayer{l, err}
}

// discard forgets all that ordinary reads have downloaded of a layer.
func (s *Source) discard(l Layer) {
	s.mu.Lock()
	s.forget(l.key())
	s.mu.Unlock()
	s.extents.forget(l.Object, l.Offset, l.Length)
}

func (l Layer) key() layerKey { return layerKey{object: l.Object, offset: l.Offset} }

func (s *Source) rangedOf(m *Manifest, l Layer) *ranged {
	return &ranged{store: s.store, extents: s.extents, name: l.Object, offset: l.Offset, size: l.Length, lead: leadOf(m, l)}
}

// readIndex downloads the index of a layer, and checks it against the manifest.
func (s *Source) readIndex(m *Manifest, l Layer) (*chunk.LayerFile, error) {
	file, err := chunk.OpenLayer(s.rangedOf(m, l), l.Length)
	if err != nil {
		return nil, err
	}
	return file, checkRange(file, l)
}

// checkRange compares the header of a layer with its manifest.
func checkRange(file *chunk.LayerFile, l Layer) error {
	if file.Lo != l.Lo || file.Hi != l.Hi || file.Delta != l.Delta {
		mismatch := fmt.Errorf("the layer at %d covers %s to %s, but its manifest records %s to %s", l.Offset, file.Lo, file.Hi, l.Lo, l.Hi)
		return &store.Error{Op: "get", Name: l.Object, Kind: store.ErrCorrupt, Err: mismatch}
	}
	return nil
}

// open opens a layer of a manifest, or finds it open.
func (s *Source) open(m *Manifest, l Layer) (*chunk.LayerFile, error) {
	o := s.openOnce(l.key(), func(*openLayer) (*chunk.LayerFile, error) { return s.readIndex(m, l) })
	return o.file, o.err
}

// openOnce returns an open layer, and calls open for it unless another caller has done so.
func (s *Source) openOnce(key layerKey, open func(*openLayer) (*chunk.LayerFile, error)) *openLayer {
	s.Caches.use(s)
	s.mu.Lock()
	o, requested := s.layers[key]
	if !requested {
		o = &openLayer{done: make(chan struct{})}
		s.layers[key] = o
	}
	s.mu.Unlock()
	if !requested {
		o.file, o.err = open(o)
		close(o.done)
	}
	<-o.done
	s.mu.Lock()
	defer s.mu.Unlock()
	if o.err != nil {
		if s.layers[key] == o {
			s.forget(key)
		}
		return o
	}
	if s.layers[key] == o {
		memory := o.file.Memory()
		s.clock++
		s.layerMemory += memory - o.memory
		o.memory, o.used = memory, s.clock
		s.evict()
	}
	return o
}

// prepared reports whether a layer is open, and has its filter for a page in memory.
func (s *Source) prepared(l Layer, key pg.PageKey) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	o := s.layers[l.key()]
	return o != nil && o.used != 0 && o.file.Prepared(key)
}

// evict forgets the least recently used layers until the others fit into maxLayerMemory. The caller holds mu.
func (s *Source) evict() {
	for s.layerMemory > maxLayerMemory {
		var oldest layerKey
		var used uint64
		for k, o := range s.layers {
			if o.used != 0 && (used == 0 || o.used < used) {
				oldest, used = k, o.used
			}
		}
		s.forget(oldest)
	}
}

// forget drops an open layer. Reads that use it continue, since it holds nothing but memory. The caller holds mu.
func (s *Source) forget(key layerKey) {
	if o := s.layers[key]; o != nil {
		s.layerMemory -= o.memory
		delete(s.layers, key)
	}
}
