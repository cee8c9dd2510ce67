package rpc

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/chunk"
	"everpage/chunk/ingest"
	"everpage/cluster/fsm"
	"everpage/cluster/pki"
	"everpage/cluster/placement"
	"everpage/cmd/internal/threads"
	"everpage/cmd/node/internal/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

// maxDamage bounds the damaged pages that a cluster state lists.
const maxDamage = 200

// pages answers the page service from the store.
type pages struct {
	store *chunk.Store
	main  func() uint32 // the number of the branch that the alias main (0 on the wire) names; 0: there is none yet
	maps  *atomic.Pointer[placement.Map]
	// read is told of every page that is read.
	read func(key pg.PageKey, at pg.LSN)
	// name is what a damaged relation is called, if that is known already.
	name func(fork pg.RelFork) string
	// behind explains why an LSN is not readable yet: which link is behind.
	behind func(branch uint32, lsn pg.LSN) string
	// awaitLatest waits until the latest LSN of a branch is known.
	awaitLatest func(ctx context.Context, branch uint32) error
	state       func() *fsm.State
	// catchUp waits for the commits that have returned, and says why some may be missing.
	catchUp func(ctx context.Context, t *pageapi.Target) (staleness, error)
	// checkReplayed fails while this node replays WAL that a lineage needs.
	checkReplayed func(branch uint32) error
	// files are a branch's configuration files. askForFiles has the cluster learn those that count at an LSN first, if the primary can be asked.
	files       func(branch uint32, at pg.LSN) (files []ingest.ConfigFile, known, partly bool, err error)
	askForFiles func(ctx context.Context, branch uint32, at pg.LSN) (current bool)
	// history is the descent of a timeline that a branch goes through.
	history func(branch uint32, tli pg.TimelineID) (wal.History, bool)
	// parent tells what a branch forked off and where.
	parent func(ctx context.Context, branch uint32) (uint32, pg.LSN)
	// isMain refuses a branch that main is not any more at an LSN, and waits for a time where it is not yet.
	isMain func(ctx context.Context, branch uint32, lsn pg.LSN, wait time.Duration) error
	// backup finds changes in the object store; nil: there is none.
	backup chunk.ChangeSource
}

func (p *pages) branch(n uint32) uint32 {
	if n == 0 {
		return p.main()
	}
	return n
}

// coded gives the store's errors their codes.
func coded(err error) error {
	if err == nil {
		return nil
	}
	var corrupt *chunk.CorruptError
	var damaged *chunk.DamagedError
	code := pageapi.Internal
	switch {
	case errors.As(err, &damaged) && errors.Is(damaged.Err, chunk.ErrBelowHorizon):
		code = pageapi.OutOfWindow
	case errors.As(err, &corrupt), errors.As(err, &damaged):
		code = pageapi.Corrupt
	case errors.Is(err, chunk.ErrBelowHorizon), errors.Is(err, chunk.ErrNotConsistent):
		code = pageapi.OutOfWindow
	case errors.Is(err, chunk.ErrNotHere):
		code = pageapi.WrongOwner
	case errors.Is(err, chunk.ErrNotFound), errors.Is(err, chunk.ErrNoBranch):
		code = pageapi.NotFound
	case errors.Is(err, chunk.ErrNoRedoer), errors.Is(err, chunk.ErrNotYet), errors.Is(err, chunk.ErrClosed),
		errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		code = pageapi.Unavailable
	}
	return pageapi.Errorf(code, "%w", err)
}

func noData(branch uint32) error {
	if branch == 0 {
		return pageapi.Errorf(pageapi.NotFound, "the cluster has no data; run \"everpage attach CONNINFO\" to attach a primary")
	}
	return pageapi.Errorf(pageapi.NotFound, "lineage %d has no data; run \"everpage attach CONNINFO\" to attach a primary", branch)
}

// Position waits until the LSN is readable.
func (p *pages) Position(ctx context.Context, at pageapi.Position, wait time.Duration) (pageapi.Position, error) {
	if at.Main {
		if err := p.isMain(ctx, at.Branch, at.LSN, wait); err != nil {
			return at, err
		}
		at.Main = false
	}
	if at.Branch = p.branch(at.Branch); at.LSN == 0 {
		if err := p.awaitLatest(ctx, at.Branch); err != nil {
			return at, err
		}
	}
	progress, ok := p.store.Progress(at.Branch)
	if !ok {
		parent, fork := p.parent(ctx, at.Branch)
		switch {
		case parent == 0:
			return at, noData(at.Branch)
		case at.LSN != 0 && at.LSN <= fork && p.state().Named.Number(at.Branch) == nil: // the same there
			at.Branch = parent
			return p.Position(ctx, at, wait)
		}
		// The primary has just failed over. What is newest must not be answered from the timeline that it left.
		if err := p.forked(ctx, at.Branch, fork, wait); err != nil {
			return at, err
		}
		progress, _ = p.store.Progress(at.Branch)
	}
	return p.positionOn(ctx, at, progress, wait)
}

var _ pageapi.PageCache = (*pages)(nil)

// ReadablePosition implements pageapi.PageCache.
func (p *pages) ReadablePosition(at pageapi.Position) (pageapi.Position, bool) {
	const noWait = 0
	if at.Main && p.isMain(context.Background(), at.Branch, at.LSN, noWait) != nil {
		return at, false
	}
	at.Branch, at.Main = p.branch(at.Branch), false
	progress, ok := p.store.Progress(at.Branch)
	if !ok || at.LSN > progress.Readable || at.LSN == 0 && progress.Unsharded {
		return at, false
	}
	at, err := p.positionOn(context.Background(), at, progress, noWait)
	return at, err == nil
}

// positionOn is Position on a branch that this node has.
func (p *pages) positionOn(ctx context.Context, at pageapi.Position, progress chunk.Progress, wait time.Duration) (pageapi.Position, error) {
	switch {
	case at.LSN == 0 && progress.Consistent == 0:
		return at, pageapi.Errorf(pageapi.OutOfWindow, "lineage %d is not consistent yet: %s", at.Branch, p.behind(at.Branch, 0))
	case at.LSN == 0:
		at.LSN = progress.Readable
	case progress.Consistent != 0 && at.LSN < p.store.Oldest(at.Branch) && !p.leased(at):
		return at, tooOld(at, p.store.Oldest(at.Branch))
	}
	if err := target.CheckExpired(p.state(), at.Branch, at.LSN); err != nil {
		return at, err
	}
	if at.LSN > progress.Readable {
		if err := p.reached(ctx, at, wait); err != nil {
			return at, err
		}
		progress, _ = p.store.Progress(at.Branch)
	}
	if progress.Consistent == 0 || at.LSN < progress.Consistent {
		return at, pageapi.Errorf(pageapi.OutOfWindow, "%s is before the oldest readable LSN of lineage %d: %s", at.LSN, at.Branch, p.behind(at.Branch, 0))
	}
	if progress.Unproven != 0 && at.LSN >= progress.Unproven {
		return at, pageapi.Errorf(pageapi.Corrupt, "lineage %d is unproven from %s on: %s; earlier LSNs can still be read", at.Branch, progress.Unproven, progress.UnprovenReason)
	}
	return at, nil
}

// reached waits until an LSN is readable.
func (p *pages) reached(ctx context.Context, at pageapi.Position, wait time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	err := p.store.Wait(ctx, at.Branch, at.LSN)
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return pageapi.Errorf(pageapi.Unavailable, "%s is not readable yet: %s", at.LSN, p.behind(at.Branch, at.LSN))
	}
	return coded(err)
}

// tooOld refuses what lies below the horizon.
func tooOld(at pageapi.Position, oldest pg.LSN) error {
	return pageapi.Errorf(pageapi.OutOfWindow, "%s is before the oldest readable LSN of lineage %d, which is %s", at.LSN, at.Branch, oldest)
}

// forked waits until a branch is here that forks off another one.
func (p *pages) forked(ctx context.Context, branch uint32, fork pg.LSN, wait time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	err := p.store.Wait(ctx, branch, fork)
	if b := p.state().Named.Number(branch); b != nil && err != nil {
		return pageapi.Errorf(pageapi.Unavailable, "branch %q is not available on this node yet: it needs its parent up to %s", b.Name, fork)
	}
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return pageapi.Errorf(pageapi.Unavailable, "lineage %d is not available yet: the primary switched to it at %s, and the old timeline is still being ingested up to there; earlier LSNs can be read", branch, fork)
	}
	return coded(err)
}

// CachedPage implements pageapi.PageCache.
func (p *pages) CachedPage(at pageapi.Position, key pg.PageKey, dst []byte) bool {
	if !p.store.CachedPage(at.Branch, key, at.LSN, dst) {
		return false
	}
	p.read(key, at.LSN)
	return true
}

func (p *pages) Page(ctx context.Context, at pageapi.Position, key pg.PageKey, dst []byte) error {
	threads.NoteRequest()
	p.read(key, at.LSN)
	return p.named(p.store.Page(ctx, at.Branch, key, at.LSN, dst))
}

// Scan implements pageapi.Pages.
func (p *pages) Scan(ctx context.Context, at pageapi.Position, fork pg.RelFork, first pg.BlockNumber, dst []byte) error {
	for i := range len(dst) / pg.BlockSize {
		p.read(pg.PageKey{RelFork: fork, Block: first + pg.BlockNumber(i)}, at.LSN)
	}
	return p.named(p.store.Pages(ctx, at.Branch, fork, first, at.LSN, dst))
}

// ScanBlocks implements pageapi.BlockScanner.
func (p *pages) ScanBlocks(ctx context.Context, at pageapi.Position, fork pg.RelFork, blocks []pg.BlockNumber, dst []byte) error {
	for _, block := range blocks {
		p.read(pg.PageKey{RelFork: fork, Block: block}, at.LSN)
	}
	return p.named(p.store.ScanBlocks(ctx, at.Branch, fork, blocks, at.LSN, dst))
}

// named gives an error of the store its code, and tells what a damaged relation is called.
func (p *pages) named(err error) error {
	if damaged, ok := errors.AsType[*chunk.DamagedError](err); ok {
		if name := p.name(damaged.Key.RelFork); name != "" {
			err = fmt.Errorf("%s: %w", name, err)
		}
	}
	if err != nil && chunk.IsLost(err) {
		return pageapi.ReportLost(err)
	}
	return coded(err)
}

func (p *pages) Size(_ context.Context, at pageapi.Position, fork pg.RelFork) (pg.BlockNumber, error) {
	blocks, ok, err := p.store.Size(at.Branch, fork, at.LSN)
	if err == nil && !ok {
		return 0, pageapi.Errorf(pageapi.NotFound, "relation %s does not exist at %s", fork, at.LSN)
	}
	return blocks, coded(err)
}

func (p *pages) Relations(ctx context.Context, at pageapi.Position, fn func(pg.RelFork, pg.BlockNumber) error) error {
	return coded(p.store.Relations(ctx, at.Branch, at.LSN, pg.RelFork{}, fn))
}

func (p *pages) SLRUSegments(_ context.Context, at pageapi.Position, slru pg.SLRU) ([]pageapi.SLRUSegment, error) {
	var list []pageapi.SLRUSegment
	err := p.store.SLRUSegments(at.Branch, slru, at.LSN, func(segment, pages uint32) error {
		list = append(list, pageapi.SLRUSegment{Number: segment, Pages: pages})
		return nil
	})
	return list, coded(err)
}

func (p *pages) SLRUSegment(ctx context.Context, at pageapi.Position, slru pg.SLRU, segment uint32) ([]byte, error) {
	var n uint32
	found := false
	err := p.store.SLRUSegments(at.Branch, slru, at.LSN, func(s, pages uint32) error {
		if s == segment {
			n, found = pages, true
		}
		return nil
	})
	if err != nil {
		return nil, coded(err)
	}
	if !found {
		return nil, pageapi.Errorf(pageapi.NotFound, "%s/%s does not exist at %s", slru, pg.SLRUSegmentName(segment), at.LSN)
	}
	b := make([]byte, n*pg.BlockSize)
	var g errgroup.Group
	g.SetLimit(slruReads)
	for i := range n {
		key, page := pg.SLRUPage(slru, segment*pg.SLRUPagesPerSegment+i), b[i*pg.BlockSize:][:pg.BlockSize]
		if !p.store.CachedPage(at.Branch, key, at.LSN, page) {
			g.Go(func() error { return p.store.Page(ctx, at.Branch, key, at.LSN, page) })
		}
	}
	if err := g.Wait(); err != nil {
		return nil, coded(err)
	}
	return b, nil
}

// slruReads is how many pages of a segment are read concurrently. Each may need requests to the object store.
const slruReads = 8

var kindNames = map[chunk.VersionKind]string{
	chunk.KindImage: "image", chunk.KindDelta: "delta", chunk.KindInit: "init", chunk.KindOptional: "delta", chunk.KindZeroed: "delta",
	chunk.KindDamaged: "damaged", chunk.KindMissing: "missing",
}

var errEnough = errors.New("enough")

func (p *pages) History(ctx context.Context, at pageapi.Position, key pg.PageKey, fn func(pageapi.Version) error) error {
	note, err := p.note(at.Branch)
	if err != nil {
		return err
	}
	last := at.LSN // at which the page can have the next version
	return coded(p.store.HistoryAt(ctx, at.Branch, key, at.LSN, func(v chunk.Version) error {
		record := "import"
		if v.Origin.Rmgr != ingest.ImportOrigin {
			rmgr := wal.Rmgr(v.Origin.Rmgr)
			record = rmgr.String() + "/" + redo.RecordName(note.Major, rmgr, v.Origin.Info)
		}
		if v.Reason != "" {
			record += ": " + v.Reason
		}
		version := pageapi.Version{LSN: v.LSN, Kind: kindNames[v.Kind], Record: record, Bytes: v.Bytes, XID: v.XID}
		if !p.isRetained(pageapi.Position{Branch: at.Branch, LSN: v.LSN}) {
			readable, err := p.laterReadable(at, key, v.LSN, last)
			if err != nil {
				return err
			}
			version.ReadableLSN, version.Unreadable = readable, readable == 0
		}
		last = v.LSN - 1
		return fn(version)
	}))
}

// isRetained reports whether a position is not too old to be read.
func (p *pages) isRetained(at pageapi.Position) bool {
	if at.LSN < p.store.Oldest(at.Branch) && !p.leased(at) {
		return false
	}
	return target.CheckExpired(p.state(), at.Branch, at.LSN) == nil
}

// laterReadable finds where to read a version that is current from first to last, but was written before the readable
// history. That is at the start of that history or, if the listing is for a kept point or a lease before it, at the
// listing's own position. It returns 0 if the version was replaced or truncated by then.
func (p *pages) laterReadable(listed pageapi.Position, key pg.PageKey, first, last pg.LSN) (pg.LSN, error) {
	for _, lsn := range []pg.LSN{p.store.Oldest(listed.Branch), listed.LSN} {
		if lsn < first || lsn > last || !p.isRetained(pageapi.Position{Branch: listed.Branch, LSN: lsn}) {
			continue
		}
		blocks, exists, err := p.store.Size(listed.Branch, key.RelFork, lsn)
		if errors.Is(err, chunk.ErrBelowHorizon) { // the horizon has just advanced
			continue
		}
		if _, damaged := errors.AsType[*chunk.DamagedError](err); damaged { // a read says so, as for a damaged version
			return lsn, nil
		}
		if err != nil || !exists || key.Block >= blocks {
			return 0, err
		}
		return lsn, nil
	}
	return 0, nil
}

// Readable is the newest LSN that can be read of a branch.
func (p *pages) Readable(branch uint32) pg.LSN {
	progress, _ := p.store.Progress(p.branch(branch))
	if progress.Consistent == 0 {
		return 0
	}
	return progress.Readable
}

func (p *pages) note(branch uint32) (ingest.Note, error) {
	progress, ok := p.store.Progress(branch)
	if !ok {
		return ingest.Note{}, pageapi.Errorf(pageapi.NotFound, "lineage %d has no data", branch)
	}
	n, err := ingest.NoteOf(progress.Note)
	if err != nil {
		return n, pageapi.Errorf(pageapi.Internal, "lineage %d: %w", branch, err)
	}
	return n, nil
}

func (p *pages) State(ctx context.Context, at pageapi.Position, files bool) (*pageapi.ClusterState, error) {
	note, err := p.note(at.Branch)
	if err != nil {
		return nil, err
	}
	control, err := ingest.LoadState(p.store, at.Branch, at.LSN)
	if err != nil {
		return nil, coded(err)
	}
	file, err := pg.ReadControl(note.ControlFile)
	if err != nil {
		return nil, pageapi.Errorf(pageapi.Corrupt, "lineage %d: pg_control of the import: %w", at.Branch, err)
	}
	control.Fill(&file)
	st := &pageapi.ClusterState{LSN: at.LSN, Cluster: datadir.Cluster{Control: file}}
	if h, ok := p.history(at.Branch, control.Timeline); ok && len(h.Parents) > 0 {
		st.TimelineHistory = p.historyFile(h, at.Branch, at.LSN)
	} else if control.Timeline > 1 {
		return nil, pageapi.Errorf(pageapi.Internal, "the history of timeline %d is unknown", control.Timeline)
	}
	for kind, add := range objectReaders {
		if err := p.store.MetaAll(at.Branch, kind, at.LSN, func(id [2]uint32, _ pg.LSN, value []byte) error {
			return add(&st.Cluster, id, append([]byte{}, value...))
		}); err != nil {
			return nil, coded(err)
		}
	}
	if files {
		current := at.Branch != p.main() || p.askForFiles(ctx, at.Branch, at.LSN)
		if err := p.configFiles(&st.Cluster, at, current); err != nil {
			return nil, coded(err)
		}
	}
	err = p.store.DamagedPages(ctx, at.Branch, at.LSN, func(e *chunk.DamagedError) error {
		if len(st.Damage) == maxDamage {
			return errEnough
		}
		st.Damage = append(st.Damage, pageapi.Damage{Key: e.Key, Since: e.LSN, Reason: e.Reason})
		return nil
	})
	if err != nil && !errors.Is(err, errEnough) {
		return nil, coded(err)
	}
	return st, nil
}

// objectReaders put the small objects of each kind where a data directory has them.
var objectReaders = map[redo.MetaKind]func(c *datadir.Cluster, id [2]uint32, value []byte) error{
	redo.MetaRelMap: func(c *datadir.Cluster, id [2]uint32, value []byte) error {
		c.RelMaps = append(c.RelMaps, datadir.RelMap{Spc: id[0], DB: id[1], Data: value})
		return nil
	},
	redo.MetaTwoPhase: func(c *datadir.Cluster, id [2]uint32, value []byte) error {
		c.TwoPhase = append(c.TwoPhase, datadir.TwoPhase{XID: id[0], State: value})
		return nil
	},
	redo.MetaTablespace: func(c *datadir.Cluster, id [2]uint32, value []byte) error {
		c.Tablespaces = append(c.Tablespaces, datadir.Tablespace{Oid: id[0], Location: string(value)})
		return nil
	},
	redo.MetaDatabase: func(c *datadir.Cluster, id [2]uint32, value []byte) error {
		c.Databases = append(c.Databases, datadir.Database{Spc: id[0], DB: id[1], Version: value})
		return nil
	},
	redo.MetaOrigin: func(c *datadir.Cluster, id [2]uint32, value []byte) error {
		if len(value) != 8 {
			return fmt.Errorf("replication origin %d: value of %d bytes", id[0], len(value))
		}
		c.Origins = append(c.Origins, datadir.Origin{ID: uint16(id[0]), RemoteLSN: pg.LSN(binary.LittleEndian.Uint64(value))})
		return nil
	},
}

// configFiles adds the configuration files.
func (p *pages) configFiles(c *datadir.Cluster, at pageapi.Position, current bool) error {
	files, known, partly, err := p.files(at.Branch, at.LSN)
	named := p.state().Named.Number(at.Branch)
	for _, f := range files {
		if named != nil && named.Masked {
			f.Content = pg.WithoutCustomSettings(f.Path, f.Content)
		}
		c.Files = append(c.Files, datadir.ConfigFile{Path: f.Path, Mode: fs.FileMode(f.Mode), Content: f.Content})
	}
	switch {
	case partly:
		c.FilesKnown = datadir.SettingsKnown
	case known && current:
		c.FilesKnown = datadir.AllFilesKnown
	case known:
		c.FilesKnown = datadir.LastFilesKnown
	case p.state().Follow.Kind != pg.KindReplay:
		c.FilesKnown = datadir.FilesRefused
	}
	return err
}

func (p *pages) Map() *placement.Map { return p.maps.Load() }

// Main is the number of the branch that main is.
func (p *pages) Main() uint32 { return p.main() }

// resolveWait is how long a target waits for a branch that is about to be here.
const resolveWait = 5 * time.Second

// Resolve turns a target into an LSN.
func (p *pages) Resolve(ctx context.Context, t pageapi.Target) (*pageapi.Resolution, error) {
	who, named := pageapi.Caller(ctx), p.state().Named
	if b, main := named.Number(p.branch(t.Branch)), named.Number(p.main()); who.Role == pki.Developer && b != main && !b.SameHistory(main) {
		return nil, pageapi.Errorf(pageapi.Denied, "%s may not look into lineage %d", who, t.Branch)
	}
	resolver := target.Resolver{Store: p.store, State: p.state, Locate: p.locate, Coded: coded}
	var stale staleness
	if t.CatchUp > 0 || t.AwaitReplay {
		var err error
		if stale, err = p.catchUp(ctx, &t); err != nil {
			return nil, err
		}
	}
	r, err := resolver.Resolve(ctx, t)
	if pageapi.CodeOf(err) == pageapi.Unavailable { // the replay may have yet to reach the lineage's fork
		return nil, cmp.Or(p.checkReplayed(p.branch(t.Branch)), err)
	}
	if err == nil {
		r.Stale = stale.reason
		r.Lagging = stale.lagging
	}
	return r, err
}

// locate is target.Resolver.Locate.
func (p *pages) locate(ctx context.Context, t pageapi.Target) (uint32, chunk.Progress, error) {
	branch := p.branch(t.Branch)
	if err := p.awaitLatest(ctx, branch); err != nil {
		return 0, chunk.Progress{}, err
	}
	progress, ok := p.store.Progress(branch)
	if !ok {
		parent, fork := p.parent(ctx, branch)
		switch {
		case parent == 0:
			return 0, progress, noData(branch)
		case t.LSN != 0 && !t.Before && t.LSN <= fork: // the same there
			t.Branch = parent
			return p.locate(ctx, t)
		}
		if err := p.forked(ctx, branch, fork, resolveWait); err != nil {
			return 0, progress, err
		}
		progress, _ = p.store.Progress(branch)
	}
	if progress.Consistent == 0 {
		return 0, progress, pageapi.Errorf(pageapi.OutOfWindow, "lineage %d cannot be read yet: %s", branch, p.behind(branch, 0))
	}
	return branch, progress, nil
}
