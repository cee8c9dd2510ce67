package mountserver

import (
	"cmp"
	"sync"

	"everpage/pageapi"
	"everpage/wal/pg"
)

// serverState is what the data directory tells about its server.
type serverState struct {
	role        pageapi.MountRole
	timeline    pg.TimelineID
	shutdown    pg.LSN // as in pageapi.Mount
	segmentSize int64
	system      uint64
	checkpoint  pageapi.MountCheckpoint
}

// observed is the last known serverState.
type observed struct {
	mu    sync.Mutex
	state serverState
}

// role returns what the server is now. Standbys are promoted, and primaries become standbys.
func (s *server) role() pageapi.MountRole { return s.observe().role }

// observe reads the server's state. While pg_control is missing or being written, the last one stands.
func (s *server) observe() serverState {
	s.observed.mu.Lock()
	defer s.observed.mu.Unlock()
	state := &s.observed.state
	state.role = cmp.Or(state.role, pageapi.MountRole(s.Origin.Registration.Role))
	state.shutdown = 0
	control, err := s.dir.Control()
	if err != nil {
		return *state
	}
	state.role = s.roleAfter(state.role, control)
	state.timeline = timelineOf(control)
	state.segmentSize = int64(control.WALSegmentSize)
	state.system = control.SystemID
	if last := state.checkpoint; last.LSN != control.CheckPoint { // the first one that is seen is inherited
		state.checkpoint = pageapi.MountCheckpoint{LSN: control.CheckPoint, Time: control.Copy.Time, Own: last.LSN != 0}
	}
	if state.role == pageapi.MountPrimary && control.State == pg.DBShutdowned {
		state.shutdown = control.CheckPoint
	}
	return *state
}

// roleAfter returns the role of a server, given its previous one.
func (s *server) roleAfter(previous pageapi.MountRole, control pg.ControlFile) pageapi.MountRole {
	switch {
	case previous != pageapi.MountPrimary && previous != pageapi.MountStandby:
		return previous
	case control.State == pg.DBInArchiveRecovery, control.State == pg.DBShutdownedInRecovery:
		return pageapi.MountStandby
	case s.dir.Base().Final:
		return pageapi.MountPrimary
	case previous == pageapi.MountStandby && (s.has("backup_label") || s.has("standby.signal")):
		return pageapi.MountStandby // a base backup has replaced its files, including the primary's pg_control
	case control.State == pg.DBShutdowned && s.has("standby.signal"):
		return pageapi.MountStandby // it is about to start as one
	}
	return pageapi.MountPrimary
}

func (s *server) has(name string) bool {
	_, err := s.dir.Lstat(name)
	return err == nil
}
