// Package freespace carries free space maps from a server to its successor: a branch's through a Cache, and a primary's
// through the Store of each node. WAL does not cover them, and VACUUM skips all-visible pages, so a server without them
// would never reuse what an earlier one has freed.
//
// PostgreSQL checks each page that a map proposes, so a map may be outdated or wrong. But it must not name a block beyond
// its relation's end, on which the minor releases before May 2024 fail.
package freespace

import (
	"context"
	"sync"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"everpage/cmd/internal/session"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// Maps has, for some relations, a byte for each block that tells its free space.
type Maps map[pg.RelFileLocator][]byte

// listMaps selects the maps of the largest permanent relations. Its limits bound the cost of waking.
const listMaps = `WITH spaces (path) AS (
	SELECT 'base' UNION ALL SELECT concat_ws('/', 'pg_tblspc', oid, $1::text) FROM pg_ls_dir('pg_tblspc') oid
), databases AS MATERIALIZED (
	SELECT path || '/' || oid AS path FROM spaces, pg_ls_dir(path, true, false) oid WHERE oid ~ '^[0-9]+$'
), relations AS MATERIALIZED (
	SELECT path || '/' || left(name, -4) AS path FROM databases, pg_ls_dir(path, true, false) name WHERE name ~ '^[0-9]+_fsm$'
), maps AS (
	SELECT path, sum(fsm.size) OVER (ORDER BY main.size DESC, fsm.size, path) AS total
	FROM relations, pg_stat_file(path, true) main, pg_stat_file(path || '_fsm', true) fsm, pg_stat_file(path || '_init', true) init
	WHERE main.size >= 64 << 10 AND fsm.size <= 32 << 20 AND init.size IS NULL
)
SELECT path FROM maps WHERE total <= 64 << 20 ORDER BY total LIMIT 256`

// Read returns a server's maps. It uses a superuser's session, since the server's users may control its files.
func Read(ctx context.Context, conn *pgconn.PgConn, major pg.Major) (Maps, error) {
	paths, err := session.Query(ctx, conn, listMaps, major.TablespaceVersionDir())
	if err != nil || len(paths) == 0 {
		return nil, err
	}
	if err := session.Exec(ctx, conn, "CHECKPOINT"); err != nil {
		return nil, err
	}
	maps := Maps{}
	for _, row := range paths {
		rel, err := pg.ParseRel(row[0])
		if err != nil {
			return nil, err
		}
		const readMap = "SELECT pg_read_binary_file($1 || '_fsm', 0, 32 << 20, true)"
		result := conn.ExecParams(ctx, readMap, [][]byte{[]byte(row[0])}, nil, nil, []int16{binaryFormat}).Read()
		if result.Err != nil {
			return nil, result.Err
		}
		for _, fork := range result.Rows {
			if space := decodeFork(fork[0]); len(space) > 0 {
				maps[rel] = space
			}
		}
	}
	return maps, nil
}

const (
	binaryFormat = 1
	sizesAtOnce  = 16
)

// Forks returns the maps' files for a server that starts at a position. Relations may have been dropped or truncated
// since the maps were read. Even if not, they lose the empty blocks at their ends, which WAL does not record.
func (m Maps) Forks(ctx context.Context, client *pageapi.Client, at pageapi.Position) (map[pg.RelFork][]byte, error) {
	var mu sync.Mutex
	forks := map[pg.RelFork][]byte{}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(sizesAtOnce)
	for rel, space := range m {
		g.Go(func() error {
			blocks, _, err := client.RelSize(ctx, at, pg.RelFork{RelFileLocator: rel})
			if pageapi.CodeOf(err) == pageapi.NotFound {
				return nil
			}
			if err != nil || blocks == 0 {
				return err
			}
			fork := encodeFork(space[:min(len(space), int(blocks))])
			mu.Lock()
			defer mu.Unlock()
			forks[pg.RelFork{RelFileLocator: rel, Fork: pg.FSMFork}] = fork
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	return forks, nil
}
