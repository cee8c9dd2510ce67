package mountserver

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/cmd/internal/hint"
	"everpage/pageapi"
	"everpage/pageapi/overlay"
	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

const (
	hydrateRetry = 5 * time.Second
	lostRetry    = 10 * time.Minute
	roomPoll     = time.Second
)

// hydrate returns when all pages are local, or ctx has ended.
func (s *server) hydrate(ctx context.Context) {
	var logged string
	for ctx.Err() == nil {
		began := time.Now()
		err := s.hydrateWhileRoom(ctx)
		if err == nil {
			fmt.Fprintln(s.Output, "hydrated")
			return
		}
		if ctx.Err() != nil {
			return
		}
		if err.Error() != logged {
			logged = err.Error()
			s.Log.Warn("could not fetch all pages; retrying", "error", err)
		}
		s.dir.LimitCache(math.MaxInt64)
		if lost, ok := errors.AsType[*overlay.LostError](err); ok {
			s.awaitMending(ctx, lost, time.Since(began))
			continue
		}
		s.reporter.setProblem(fmt.Errorf("could not fetch all pages: %w", err))
		_ = retry.Sleep(ctx, hydrateRetry)
	}
}

// awaitMending reports that only lost pages are left, and returns when they are worth another try. The server may have
// dropped their relations by then, or the nodes may be repaired. took is the duration of the last try.
func (s *server) awaitMending(ctx context.Context, lost *overlay.LostError, took time.Duration) {
	problem := strings.ReplaceAll(lost.Error(), "\n", " ") + "; drop, truncate or reindex their relations"
	if s.Restore && s.role() != pageapi.MountStandby {
		problem += fmt.Sprintf(`, or stop the server and run "everpage restore %s --unmount --salvage"`, hint.Quote(s.Mountpoint))
	}
	fmt.Fprintln(s.Output, clone.LostLine+problem)
	s.reporter.setProblem(errors.New(problem))
	remote, _ := s.dir.RemoteBytes() // the next try reports a failure
	again := time.After(max(lostRetry, min(20*took, time.Hour)))
	for {
		select {
		case <-ctx.Done():
			return
		case <-again:
			return
		case <-s.Hydrate:
			return
		case <-time.After(roomPoll):
		}
		if now, _ := s.dir.RemoteBytes(); !maps.Equal(now, remote) {
			return
		}
	}
}

// hydrateWhileRoom fetches all pages. A registered mount stops as soon as the rest would not fit: filling the disk with a
// part would not make the server independent, and would take the space that it needs for writing.
func (s *server) hydrateWhileRoom(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel(nil)
	if s.reporter != nil {
		if err := s.checkRoom(); err != nil {
			return err
		}
		s.reporter.clearProblem(errNoRoom)
		watching.Go(func() {
			for pause := roomPoll; retry.Sleep(ctx, pause) == nil; {
				began := time.Now()
				if err := s.checkRoom(); err != nil {
					cancel(err)
				}
				pause = pauseAfter(time.Since(began), roomPoll)
			}
		})
	}
	var printed time.Time
	return s.dir.Hydrate(ctx, func(done, total int64) {
		if time.Since(printed) >= time.Second {
			printed = time.Now()
			fmt.Fprintln(s.Output, "hydrating", done, total)
		}
	})
}

// pauseAfter returns the pause after a periodic measurement, which takes longer the more files there are.
func pauseAfter(took, least time.Duration) time.Duration {
	return max(least, min(20*took, 10*time.Second))
}

var errNoRoom = errors.New("the rest of the database does not fit on the disk")

// checkRoom fails unless each file system has space for its remote pages, for the WAL and for writes.
func (s *server) checkRoom() error {
	remote, err := s.dir.RemoteBytes()
	if err != nil {
		return err
	}
	_, walDevice, err := s.dir.Free(pg.DefaultTablespace)
	if err != nil {
		return err
	}
	walGrowth := max(0, s.Origin.Registration.MaxWAL-disk.Used(filepath.Join(s.Overlay, "pg_wal")))
	if _, err := s.dir.Readlink("pg_wal"); err == nil { // the user has moved it elsewhere
		walGrowth = 0
	}
	needed := map[uint64]int64{walDevice: walGrowth - s.dir.CacheBytes()}
	available := map[uint64]int64{}
	for tablespace, bytes := range remote {
		if bytes == 0 {
			continue
		}
		free, device, err := s.dir.Free(tablespace)
		if err != nil {
			return err
		}
		needed[device] += bytes
		available[device] = free
	}
	for device, free := range available {
		if lacking := needed[device] + clone.RoomForWrites - free; lacking > 0 {
			return fmt.Errorf("%w: enlarge the file system by at least %s, or switch over to another server", errNoRoom, pg.PrettySize(lacking))
		}
	}
	return nil
}
