package branchserver

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"everpage/cmd/internal/freespace"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// freeSpaceWait bounds saving and loading free space maps. A branch works without them, and a session may be waiting.
const freeSpaceWait = 5 * time.Second

// freeSpace is among the clones, under a name that no clone can have.
func (h *Host) freeSpace() freespace.Cache {
	return freespace.Cache(filepath.Join(string(h.Pool.Home), ".freespace"))
}

// lineageKey identifies the lineage, so that no files pass to another branch, or across a reset or restore.
func (s *server) lineageKey() string {
	b := s.granted.Branch
	return fmt.Sprintf("%s %s %d %d", b.Source, b.Name, b.Number, b.CreatedUs)
}

func (s *server) saveFreeSpace(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, freeSpaceWait)
	defer cancel()
	conn, err := s.connect(ctx)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	maps, err := freespace.Read(ctx, conn, s.writer.Major)
	if err != nil {
		return err
	}
	return s.host.freeSpace().Save(s.lineageKey(), maps)
}

func (s *server) loadFreeSpace(ctx context.Context, at pageapi.Position) (map[pg.RelFork][]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, freeSpaceWait)
	defer cancel()
	maps, err := s.host.freeSpace().Load(s.lineageKey())
	if err != nil {
		return nil, err
	}
	return maps.Forks(ctx, s.client, at)
}
