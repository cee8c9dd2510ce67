package rpc

import (
	"context"
	"time"

	"everpage/backup"
	"everpage/chunk"
	"everpage/cmd/node/internal/branchrpc"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// relationName is how usage names what a chunk is of: as rel list names relations, and the directory of what is none.
func relationName(rel pg.RelFileLocator) string {
	if rel.Spc == 0 {
		return pg.SLRU(rel.DB).String()
	}
	return rel.String()
}

// historyOf returns the lineages whose versions count as the history of one. That includes what it has inherited from before
// failovers and restores. A named branch counts only what it has written itself.
func (n *Services) historyOf(branch uint32) []uint32 {
	s := n.cluster.State()
	lineages := []uint32{branch}
	if s.Named.Number(branch) != nil {
		return lineages
	}
	for _, ancestor := range s.Line(branch) {
		if ancestor.Number != branch {
			lineages = append(lineages, ancestor.Number)
		}
	}
	return lineages
}

// diskUsage adds up the chunks that this node answers for first.
func (n *Services) diskUsage(ctx context.Context, branch uint32) (*pb.DiskUsageResponse, error) {
	m := n.pages.Map()
	sums := map[string]uint64{}
	add := func(u chunk.ChunkUsage) error {
		blocks := n.store.SegmentBlocks()
		if u.Chunk.Spc == 0 {
			blocks = pg.SLRUPagesPerSegment
		}
		if m != nil {
			owners := m.Owners(pg.PageKey{RelFork: u.Chunk.RelFork, Block: u.Chunk.Segment * blocks})
			if len(owners) > 0 && owners[0].Name != n.opt.Node {
				return nil
			}
		}
		sums[relationName(u.Chunk.RelFileLocator)] += u.Bytes
		return nil
	}
	for _, lineage := range n.historyOf(branch) {
		if err := n.store.Usage(ctx, lineage, add); err != nil {
			return nil, err
		}
	}
	resp := &pb.DiskUsageResponse{Branch: branch, LocalBytes: n.store.Stats().DiskBytes, SpoolBytes: uint64(disk.Length(n.opt.Spool))}
	if n.cluster.State().Named.Number(branch) != nil {
		resp.LocalBytes, resp.SpoolBytes = n.store.BranchBytes(branch), 0
	}
	for name, bytes := range sums {
		resp.Relations = append(resp.Relations, &pb.RelationUsage{Relation: name, Bytes: bytes})
	}
	return resp, nil
}

// currentSizes are the sizes of all relations at an LSN, as PostgreSQL has them.
func (n *Services) currentSizes(ctx context.Context, branch uint32, at pg.LSN) (map[string]uint64, error) {
	out := map[string]uint64{}
	if err := n.store.Relations(ctx, branch, at, pg.RelFork{}, func(f pg.RelFork, blocks uint32) error {
		out[relationName(f.RelFileLocator)] += uint64(blocks) * pg.BlockSize
		return nil
	}); err != nil {
		return nil, err
	}
	for _, slru := range pg.SLRUs() {
		if err := n.store.SLRUSegments(branch, slru, at, func(_, pages uint32) error {
			out[slru.String()] += uint64(pages) * pg.BlockSize
			return nil
		}); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// stored describes the current layers of a branch.
type stored struct {
	oldest pg.LSN
	layers uint64 // bytes
}

// inStore describes the layers of a branch, as far as its manifests can be read. It requires an object store.
func (n *Services) inStore(ctx context.Context, branch uint32) stored {
	out := stored{oldest: n.store.Oldest(branch)}
	if named := n.cluster.State().Named.Number(branch); named != nil {
		out.layers = branchrpc.StoreBytes(named)
		return out
	}
	ctx, cancel := context.WithTimeout(ctx, manifestsWait)
	defer cancel()
	if list, err := n.objects.Source.Manifests(ctx, []uint32{branch}, n.store.Shards()); err == nil {
		for _, s := range backup.Summarize(list) {
			out.oldest, out.layers = max(out.oldest, s.Oldest), uint64(s.Bytes)
		}
	}
	return out
}

// lagSeconds is the age of the oldest commit behind an LSN, 0 if there is none.
func (n *Services) lagSeconds(branch uint32, at pg.LSN) float64 {
	_, next, err := n.store.Neighbours(branch, at)
	if err != nil || next == nil {
		return 0
	}
	return n.opt.Journal.CommitAge(n.store, branch, *next, time.Now()).Seconds()
}

// backupInfo adds how far the store is behind, and what is taken here and there.
func (n *Services) backupInfo(ctx context.Context, branch uint32, info *pb.BranchInfo) {
	info.LocalBytes = n.store.BranchBytes(branch)
	if n.objects == nil {
		return
	}
	info.BackedUp = true
	kept := n.inStore(ctx, branch)
	info.StoreBytes = kept.layers
	reach, _ := n.objects.Recoverable(ctx) // "backup list" reports the error
	if end := reach[branch].End; end != 0 && end >= kept.oldest {
		info.StoreOldestLsn, info.StoreNewestLsn = uint64(kept.oldest), uint64(end)
	}
	lag := n.Lag(branch)
	info.BackupLagBytes, info.BackupLagSeconds = lag.BackupBytes, lag.BackupSeconds
	info.ArchiveLagBytes, info.ArchiveLagSeconds = lag.ArchiveBytes, lag.ArchiveSeconds
}

// Lag is how far the object store is behind a branch.
type Lag struct {
	BackedUp      bool // there is an object store
	BackupBytes   uint64
	BackupSeconds float64 // age of the oldest commit that it lacks

	Archived       bool // this node writes the branch's WAL there
	ArchiveBytes   uint64
	ArchiveSeconds float64
}

// Lag tells how far the object store is behind.
func (n *Services) Lag(branch uint32) (l Lag) {
	if n.objects == nil || branch == 0 {
		return l
	}
	l.BackedUp = true
	p, _ := n.store.Progress(branch)
	at, _ := n.cluster.State().BackedUp(branch)
	if named := n.cluster.State().Named.Number(branch); named != nil {
		at = named.BackedUp()
	}
	if p.Readable > at {
		l.BackupBytes, l.BackupSeconds = uint64(p.Readable-at), n.lagSeconds(branch, at)
	}
	if st, ok := n.follow.Archiver.Status(); ok && branch == n.home().pages.main() {
		l.Archived = true
		if l.ArchiveBytes = st.Lag(); st.Lag() > 0 {
			l.ArchiveSeconds = n.lagSeconds(branch, st.End)
		}
	}
	return l
}
