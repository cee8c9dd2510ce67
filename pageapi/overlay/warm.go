package overlay

import (
	"errors"
	"io/fs"
	"slices"

	"golang.org/x/sync/errgroup"

	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// firstRead are the catalogs and indexes that the first session of a server reads, by the numbers that initdb gives their files. The few that were rewritten since are not
// found by these: they are read when they are needed.
var firstRead = []pg.Oid{
	1213, 1247, 1249, 1259, 1260, 1262, 2228, 2601, 2602, 2603, 2605, 2610, 2615, 2616, 2617, 2653, 2654, 2655, 2659, 2661, 2662, 2663, 2671, 2672, 2676, 2677, 2678, 2679, 2684, 2686,
	2687, 2688, 2689, 2690, 2696, 2697, 2703, 2704, 2965, 3085, 3379, 3456, 3542,
}

// sessionsFile is a summary of the catalogs that the first session leaves for later ones (RELCACHE_INIT_FILENAME).
const sessionsFile = "global/pg_internal.init"

const (
	warmPages  = 64 // of each: the rows about the catalogs themselves come first
	warmAtOnce = 4
)

// Warm fetches what the first session will read, a file by one request, while the server starts. The session would ask for one page after another, and wait for each. It does
// nothing if the server has had a session before.
func (d *Dir) Warm() {
	if _, err := d.disk.lstat(sessionsFile); d.origin.Database == 0 || !errors.Is(err, fs.ErrNotExist) {
		return
	}
	var all errgroup.Group
	all.SetLimit(warmAtOnce)
	for _, rel := range d.rels.list {
		if rel.Fork != pg.MainFork || rel.Blocks == 0 || rel.DB != 0 && rel.DB != d.origin.Database {
			continue
		}
		if _, found := slices.BinarySearch(firstRead, rel.Rel); !found {
			continue
		}
		all.Go(func() error {
			s := segment{rel.RelFork, 0}
			blocks, _ := segmentBlocks(rel.Blocks, 0)
			pages := make([]byte, int(min(blocks, warmPages))*pg.BlockSize)
			// Whoever needs a page that can't be read finds out.
			if datadir.ReadPages(d.ctx, d.pages, s.RelFork, 0, d.origin.LSN, d.origin.Checksums, pages) == nil {
				d.kept.add(s, blocks, 0, pages)
			}
			return nil
		})
	}
	_ = all.Wait()
}
