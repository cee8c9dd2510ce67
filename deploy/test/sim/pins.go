package sim

// This file has the pins other than named points and plain leases: daily points, and the leases of mounts.

import (
	"context"
	"fmt"
	"time"

	"everpage/deploy/test/sim/simpg"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// approachMidnight lets time pass until so long before a midnight in UTC, unless that is 0.
func approachMidnight(before time.Duration) {
	if before > 0 {
		midnight := time.Now().Add(before).Truncate(24 * time.Hour).Add(24 * time.Hour)
		time.Sleep(time.Until(midnight) - before)
	}
}

func (w *world) keepDaily(a *arguments) error {
	s := a.source()
	request := &pb.SetRetentionRequest{KeepWindow: true, Daily: new(uint32(a.number(a.next()))), TimeZone: new("UTC")}
	return s.backupService(func(ctx context.Context, service pb.BackupServiceClient) error {
		_, err := service.SetRetention(ctx, request)
		return err
	})
}

// checkDaily requires a point at yesterday's last commit. The cluster owes it from then on.
func (w *world) checkDaily(a *arguments) {
	s, midnight := a.source(), time.Now().UTC().Truncate(24*time.Hour)
	commits := s.ledger.commits(func(c *simpg.Commit) bool { return c.Time.Before(midnight) })
	if len(commits) == 0 {
		w.failf("no day has ended; see the option before-midnight of the cluster event")
	}
	name := "daily-" + midnight.AddDate(0, 0, -1).Format(time.DateOnly)
	s.ledger.addPin(name, pin{commit: commits[len(commits)-1]})
	s.awaitCommand("resolving the daily point", s.checkPoints)
}

// mount takes or moves the lease of a mounted primary, and waits until the object store has it.
func (w *world) mount(a *arguments) error {
	s := a.source()
	name := a.next()
	commit, at, err := s.newestReadable()
	if err != nil {
		return err
	}
	mount := pageapi.Mount{ID: name, Holder: name, Role: pageapi.MountPrimary, Pos: at, RemoteBytes: 1000, TotalBytes: 2000}
	promise := pin{commit: commit, expires: time.Now().Add(wholeScript)}
	s.ledger.removePin("mount " + name)
	return w.command(s.name, func(ctx context.Context, client *pageapi.Client) error {
		if err := client.ReportMount(ctx, mount); err != nil {
			return err
		}
		err := client.AwaitMountStored(ctx, mount)
		promise.stored = err == nil
		s.ledger.addPin("mount "+name, promise)
		return err
	})
}

func (w *world) unmount(a *arguments) error {
	s := a.source()
	name := a.next()
	s.ledger.removePin("mount " + name)
	return w.command(s.name, func(ctx context.Context, client *pageapi.Client) error {
		return client.ReleaseMount(ctx, pageapi.Mount{ID: name})
	})
}

// printPins prints the kinds of the kept points and the holders of the leases, and whether the history has passed them.
func (w *world) printPins(a *arguments) (lines []string) {
	s := a.source()
	var retention *pb.RetentionResponse
	w.must(s.backupService(func(ctx context.Context, service pb.BackupServiceClient) (err error) {
		retention, err = service.Retention(ctx, &pb.RetentionRequest{})
		return err
	}))
	for _, point := range retention.Points {
		lines = append(lines, fmt.Sprintf("%s point: below the horizon %t", point.Kind, point.BelowHorizon))
	}
	oldest := map[uint32]uint64{}
	for _, l := range retention.Branches {
		oldest[l.Branch] = l.OldestLsn
	}
	status, err := w.status(s.name)
	w.must(err)
	for _, lease := range status.Leases {
		lines = append(lines, fmt.Sprintf("lease of %s: below the horizon %t", lease.Holder, lease.Lsn < oldest[lease.Branch]))
	}
	return lines
}
