package archive

import (
	"context"
	"errors"

	"everpage/backup/store"
	"everpage/wal/pg"
)

// HasTimeline reports whether an archive has any WAL of a timeline.
func HasTimeline(ctx context.Context, s store.Store, id ID, tli pg.TimelineID) (bool, error) {
	found := errors.New("found")
	err := s.List(ctx, id.timelineDir(tli), func(i store.Info) error {
		if _, isWAL := id.parse(i.Name); isWAL {
			return found
		}
		return nil
	})
	if errors.Is(err, found) {
		return true, nil
	}
	return false, err
}
