package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// branch uploads this node's shards of a branch if they are below its cut. Then, if the node leads, it uploads the metadata.
// That never goes beyond the last shard, so that metadata and shards are complete as of the metadata's end, and never beyond
// the archived WAL, with which a recovery goes on from there.
func (u *Uploader) branch(ctx context.Context, branch uint32) error {
	p, ok := u.opt.History.Progress(branch)
	cut, isCut := u.schedule.cuts[branch]
	if !ok || !isCut || len(u.schedule.seen[branch]) == 0 {
		return nil
	}
	seen := u.schedule.seen[branch]
	newest := seen[len(seen)-1]
	mine := slices.DeleteFunc(slices.Clone(u.opt.Registry.Mine(branch)), func(s placement.Shard) bool { return s == placement.Metadata })
	if err := u.shards(ctx, branch, mine, cut, newest); err != nil || !u.opt.Registry.Leads() {
		return err
	}
	to := u.metadataEnd(branch)
	if to < p.Consistent {
		return nil
	}
	if err := u.shards(ctx, branch, []placement.Shard{placement.Metadata}, to, to); err != nil {
		return err
	}
	u.mu.Lock()
	u.st.LSN = to
	u.mu.Unlock()
	return nil
}

// metadataEnd is the last LSN between records that all shards and the archived WAL of a branch have reached.
func (u *Uploader) metadataEnd(branch uint32) pg.LSN {
	seen := slices.Clone(u.schedule.seen[branch])
	newest := seen[len(seen)-1]
	for shard := range u.opt.History.Shards() { // their nodes could be resumed there, so these are between records, too
		seen = append(seen, u.opt.Registry.Current(branch, placement.Shard(shard)).LSN)
	}
	to, limit := pg.LSN(0), min(newest, u.schedule.archived(branch), u.shardsEnd(branch))
	for _, at := range seen {
		if at <= limit {
			to = max(to, at)
		}
	}
	return to
}

// shardsEnd is the LSN that the layers of all shards of a branch reach.
func (u *Uploader) shardsEnd(branch uint32) pg.LSN {
	end := ^pg.LSN(0)
	for shard := range u.opt.History.Shards() {
		end = min(end, u.opt.Registry.Current(branch, placement.Shard(shard)).LSN)
	}
	return end
}

// shards extends the layers of those shards that end below cut up to another LSN.
func (u *Uploader) shards(ctx context.Context, branch uint32, shards []placement.Shard, cut, to pg.LSN) error {
	g := &gathering{u: u, branch: branch}
	defer g.close()
	var damage error // of a shard's manifest, which must not hold the others back
	for _, shard := range shards {
		if err := ctx.Err(); err != nil {
			return err
		}
		c, err := u.extend(ctx, shardKey{branch, shard}, cut, to)
		if errors.Is(err, chunk.ErrNotHere) && u.hasLeft(branch, shard) {
			continue // its new node uploads it
		}
		if store.IsDamage(err) {
			damage = cmp.Or(damage, err)
			continue
		}
		if c != nil {
			u.schedule.mergePending, u.extended[branch] = true, append(u.extended[branch], shard)
			err = g.add(ctx, c)
		}
		if err != nil {
			return err
		}
	}
	return errors.Join(g.finish(ctx), damage)
}

// hasLeft reports whether a shard that this node was to upload is no longer its own.
func (u *Uploader) hasLeft(branch uint32, shard placement.Shard) bool {
	return shard != placement.Metadata && !slices.Contains(u.opt.Registry.Mine(branch), shard)
}

// extend exports the next layer of a shard; nil if the shard has reached cut.
func (u *Uploader) extend(ctx context.Context, key shardKey, cut, to pg.LSN) (*change, error) {
	old, history := u.opt.Registry.Current(key.branch, key.shard), u.opt.History
	m := u.emptyManifest(key)
	if old.Ref != "" {
		current, err := u.manifest(ctx, key, old.Ref)
		switch {
		case errors.Is(err, store.ErrNotExist), errors.Is(err, store.ErrCorrupt) && u.isCorrupt(ctx, old.Ref):
			err = u.checkRebuild(ctx, key, old, err)
		case err == nil && current.Hi >= cut:
			return nil, nil
		case err == nil:
			m = current
		}
		if err != nil {
			return nil, err
		}
	}
	if d, _ := history.Durable(key.branch); d.Readable < to {
		if err := history.Flush(); err != nil {
			return nil, err
		}
	}
	s := span{len(m.Layers), len(m.Layers)}
	if p, _ := history.Progress(key.branch); m.Hi < p.Horizon { // what a delta would need was collected
		s.from = 0
	}
	return u.replace(ctx, old, m, s, func(w *pack) (chunk.Layer, error) { return u.export(ctx, m, s.from, to, w) })
}

func (u *Uploader) emptyManifest(key shardKey) *Manifest {
	history := u.opt.History
	return &Manifest{Format: manifestFormat, Branch: key.branch, Shard: key.shard, Shards: history.Shards(), SegmentBlocks: history.SegmentBlocks()}
}

// isCorrupt reports whether a manifest proves to be corrupt.
func (u *Uploader) isCorrupt(ctx context.Context, manifest string) bool {
	ref, err := ParseRef(manifest)
	return err == nil && errors.Is(u.opt.Damage.Check(ctx, u.opt.Store, ref.extent()), store.ErrCorrupt)
}

// checkRebuild decides whether a shard whose manifest is damaged can start again with a base layer. If not, its error wraps
// damage.
func (u *Uploader) checkRebuild(ctx context.Context, key shardKey, old Current, damage error) error {
	if err := u.opt.Registry.ReadBarrier(ctx); err != nil {
		return err
	}
	if u.opt.Registry.Current(key.branch, key.shard).Ref != old.Ref { // it was replaced and collected
		return damage
	}
	if ref, err := ParseRef(old.Ref); err == nil {
		u.opt.Damage.suspect(ref.Object) // it has the manifests of other shards too
	}
	if !u.hasHistory(key) {
		return fmt.Errorf("cannot upload shard %d again, because some of its pages were only in the object store; "+
			`run "everpage attach CONNINFO --new-history" to take a new base backup: %w`, key.shard, damage)
	}
	u.opt.Log.Warn("a manifest is missing or corrupt in the object store; uploading the shard again", "branch", key.branch, "shard", key.shard)
	return nil
}

// hasHistory reports whether the page store has all of a shard from the horizon on.
func (u *Uploader) hasHistory(key shardKey) bool {
	if key.shard == placement.Metadata { // every node has all of it, and the page store knows no such shard
		return true
	}
	from, whole := u.opt.History.Since(key.branch, key.shard)
	p, _ := u.opt.History.Progress(key.branch)
	return whole && from <= oldestOwn(p)
}

// oldestOwn is the oldest LSN, pins aside, at which a branch is read from its own versions.
func oldestOwn(p chunk.Progress) pg.LSN { return max(p.Consistent, p.Fork, p.Horizon) }

var errIncomplete = errors.New("this node does not have all of the shard's history")

// export writes from the page store the layer that follows the first keep layers of a manifest, up to an LSN.
func (u *Uploader) export(ctx context.Context, m *Manifest, keep int, to pg.LSN, w io.Writer) (l chunk.Layer, err error) {
	spec := chunk.LayerSpec{Branch: m.Branch, Shard: m.Shard, To: to, Delta: keep > 0}
	if spec.Delta {
		spec.From = m.Layers[keep-1].Hi
	}
	replacesBase := keep == 0 && u.opt.Registry.Current(m.Branch, m.Shard).Ref != ""
	switch {
	case m.Shard == placement.Metadata:
		l, err = u.opt.History.ExportMetadata(ctx, m.Branch, spec.From, to, w)
	case !replacesBase:
		l, err = u.opt.History.ExportLayer(ctx, spec, w)
	case !u.hasHistory(shardKey{m.Branch, m.Shard}):
		err = errIncomplete
	default:
		l, err = u.exportRetained(ctx, m, spec, w)
		if err == nil {
			err = u.checkComplete(l)
		}
	}
	if err == nil && l.Hi != to {
		err = fmt.Errorf("the layer of shard %d ends at %s, expected %s", m.Shard, l.Hi, to)
	}
	return l, err
}

// checkComplete makes sure that a base layer from the page store answers every read that the layers it replaces must answer.
func (u *Uploader) checkComplete(l chunk.Layer) error {
	p, _ := u.opt.History.Progress(l.Branch)
	for _, at := range slices.Concat([]pg.LSN{oldestOwn(p)}, p.Pins, u.forks(l.Branch)) {
		if at < l.Lo && !slices.Contains(l.Pins, at) {
			return fmt.Errorf("%w: it lacks shard %d at %s", errIncomplete, l.Shard, at)
		}
	}
	return nil
}

// forks lists where other branches forked off a branch, whether this node has them or not.
func (u *Uploader) forks(branch uint32) (list []pg.LSN) {
	root, _ := u.opt.Root()
	for _, l := range root.Lines {
		if l.Parent == branch {
			list = append(list, l.Fork)
		}
	}
	return list
}
