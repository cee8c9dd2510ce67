package node

import (
	"context"
	"path/filepath"

	"everpage/cmd/node/internal/accidents"
	"everpage/wal/pg"
)

// unjudgedFile is within storeDir, so that it goes with the lineages that it refers to.
const unjudgedFile = "unjudged.json"

// newAccidents returns nil if the node serves no metrics, or cannot tell routine.
func (s *source) newAccidents() *accidents.Counter {
	n := s.node
	if n.cfg.HTTP == "" || n.cfg.Routine == nil {
		return nil
	}
	return accidents.New(accidents.Options{
		Routine: s.routine, Turn: n.judging, File: filepath.Join(s.path(storeDir), unjudgedFile), Scale: s.duties.Scale, Log: s.log,
	})
}

// routine reads through the page API, because other nodes may have the shards of the catalogs.
func (s *source) routine(ctx context.Context, lineage uint32, first, last pg.LSN) (map[pg.LSN]bool, error) {
	client, err := s.connect()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	return s.node.cfg.Routine(ctx, client, lineage, first, last)
}

// runFollower runs the follower, and the counter that it feeds.
func (s *source) runFollower(ctx context.Context) error {
	if s.accidents == nil {
		return s.follower.Run(ctx)
	}
	defer s.accidents.Save()
	return runAll(ctx, []func(context.Context) error{s.follower.Run, s.accidents.Run})
}
