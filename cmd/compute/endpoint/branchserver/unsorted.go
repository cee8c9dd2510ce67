package branchserver

import (
	"context"
	"fmt"

	"everpage/cmd/compute/sortorder"
	"everpage/cmd/internal/session"
	"everpage/wal/pg"
)

// Unsorted returns a warning if a database has indexes that await REINDEX for their order. It is empty if there are
// none, or if the server cannot be asked: the login does not depend on it.
func (s *Session) Unsorted(ctx context.Context, database string) string {
	_, rebuilt := s.server.rebuilt.Load(database)
	if rebuilt || len(s.server.writer.Unsorted) == 0 {
		return ""
	}
	marked, err := s.server.markedIndexes(ctx, database)
	if err != nil {
		s.server.log.Warn("could not list the indexes that await REINDEX", "error", err)
		return ""
	}
	if len(marked) == 0 {
		s.server.rebuilt.Store(database, true)
		return ""
	}
	which := fmt.Sprintf("index %s is", pg.Text(marked[0][1]))
	if len(marked) > 1 {
		which = fmt.Sprintf("index %s and %d more are", pg.Text(marked[0][1]), len(marked)-1)
	}
	return fmt.Sprintf("%s invalid until REINDEX, because %s", which, s.server.writer.SortOrder)
}

// PartitionWarning names the tables whose rows may be in the wrong range partitions, if there are any.
func (s *Session) PartitionWarning() string { return s.server.writer.PartitionWarning() }

func (s *server) markedIndexes(ctx context.Context, database string) ([][]string, error) {
	ctx, cancel := context.WithTimeout(ctx, probeWait)
	defer cancel()
	conn, err := s.connectTo(ctx, database)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	return session.Query(ctx, conn, sortorder.SelectMarked)
}
