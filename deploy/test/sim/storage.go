package sim

// This file checks what a healed cluster stores: that it is intact, and that it does not stay forever.

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"everpage/backup/store"
	"everpage/deploy/test/sim/simpg"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// checkStoredData runs "everpage check" on every node and "everpage verify", and checks the history.
func (w *world) checkStoredData() {
	for _, s := range w.sources {
		s.checkHistory()
		for _, m := range w.machinesIn(running) {
			w.await("checking "+m.name, time.Minute, func() error { return s.checkPageStore(m) })
		}
		if w.bucket != nil {
			w.await("verifying the backup", time.Minute, func() error { return s.backupServiceWithin(verifyTimeout, s.w.machines, s.verify) })
		}
	}
}

func (s *source) checkPageStore(m *machine) error {
	return s.adminOn(m, func(ctx context.Context, admin pb.AdminServiceClient) error {
		results, err := admin.Check(ctx, &pb.CheckRequest{})
		if err != nil {
			return err
		}
		for {
			result, err := results.Recv()
			if err != nil || result.Done {
				return err
			}
			if result.Violation != "" {
				s.w.failf("check of source %s on %s: %s", s.name, m.name, result.Violation)
			}
		}
	})
}

func (s *source) verify(ctx context.Context, service pb.BackupServiceClient) error {
	results, err := service.VerifyBackup(ctx, &pb.VerifyBackupRequest{})
	if err != nil {
		return err
	}
	for {
		result, err := results.Recv()
		if err != nil || result.Done {
			return err
		}
		if result.Problem != "" {
			s.w.failf("verify of source %s: %s", s.name, result.Problem)
		}
	}
}

// checkHorizon requires that main reaches back no further than a duration before its last commit. One older commit may
// remain, since it is the state at that time.
func (w *world) checkHorizon(a *arguments) {
	s := a.source()
	last := s.primary().Last()
	cutoff := last.Time.Add(-a.duration(a.next()))
	list, err := s.currentLineages()
	w.must(err)
	main := list[slices.IndexFunc(list, func(l *pb.BranchInfo) bool { return l.Alias == "main" })]
	for c := last; c.Parent != nil; c = c.Parent {
		if c.Time.Before(cutoff) && uint64(c.Parent.LSN) >= main.OldestLsn {
			w.failf("%s has not expired:%s", describe(c.Parent), list)
		}
	}
}

// checkExpiry sets a short retention, and requires that the history so far expires without any further command. No lease
// may last for more than an hour.
func (w *world) checkExpiry(a *arguments) {
	const limit = 4 * time.Hour // a lease, two uploads, the grace period of objects, and an hourly collection
	s := a.source()
	s.idle.Store(false)
	s.primary().SwitchWAL() // main needs its parent's WAL while it is in the segment of the fork
	s.commit()
	last := s.primary().Last()
	w.await("setting the retention", time.Minute, func() error { return s.setRetention(time.Minute) })
	w.pace.Store(int64(time.Minute))
	w.await("expiring the history", limit, func() error { return s.checkExpired(last) })
	w.pace.Store(int64(w.commitEvery))
}

// checkExpired requires that main's horizon has passed a commit, and that its ancestors have expired with their WAL.
// Older histories never expire.
func (s *source) checkExpired(last *simpg.Commit) error {
	list, err := s.currentLineages()
	if err != nil {
		return err
	}
	if list.readable(last) {
		return fmt.Errorf("%s is still readable:%s", describe(last), list)
	}
	histories := 0
	for _, l := range list {
		if l.Parent == 0 {
			histories++
		}
	}
	if histories > 1 {
		return nil
	}
	for _, l := range list {
		if l.Alias != "main" && !l.Expired {
			return fmt.Errorf("lineage %d has not expired:%s", l.Number, list)
		}
	}
	if s.w.bucket == nil {
		return nil
	}
	return s.checkOldWALDeleted()
}

func (s *source) checkOldWALDeleted() error {
	prefix := "wal/"
	if s.name != pageapi.DefaultSource {
		prefix = "sources/" + s.name + "."
	}
	return s.w.bucket.objects.List(s.w.ctx, prefix, func(object store.Info) error {
		_, name, isWAL := strings.Cut(object.Name, "wal/") // SYSTEM/TIMELINE/FILE
		if !isWAL || strings.Contains(name, "history") {
			return nil
		}
		timeline, err := strconv.ParseUint(strings.Split(name, "/")[1], 16, 32)
		if err != nil {
			return err
		}
		if timeline != uint64(s.primary().Timeline()) {
			return fmt.Errorf("the object store still has %s", object.Name)
		}
		return nil
	})
}
