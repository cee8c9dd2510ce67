package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// A new primary's first transaction, and the query that tells on the old one what it must return.
const (
	firstUpdate       = "update orders set total = total + 1 where id = key(1) returning total"
	firstUpdateResult = "select total + 1 from orders where id = key(1)"
)

// firstCommit replaces a lost primary several times, and lets the last one fetch all pages.
func (r *mountRun) firstCommit(ctx context.Context) error {
	restored, err := r.commitAfterBackrest(ctx)
	if err != nil {
		return fmt.Errorf("pgBackRest: %w", err)
	}
	var mounted series
	var began time.Time
	for range r.coldRuns() {
		want, err := r.primary.Value(ctx, "postgres", firstUpdateResult)
		if err != nil {
			return err
		}
		if err := r.losePrimary(ctx); err != nil {
			return err
		}
		began = time.Now()
		if err := r.startMounted(ctx, r.primary, "--in-place"); err != nil {
			return err
		}
		if err := mounted.add(secondsToAnswer(ctx, began, r.primary, firstUpdate, want)); err != nil {
			return err
		}
	}
	ours := of("mount", "s", mounted...)
	r.report.compare("first commit of a new primary: "+r.size, "≤ 1 s", ours.Median <= 1,
		fmt.Sprintf("from `restore --in-place --mount` to the commit of an update, after the primary was stopped without a checkpoint and deleted. "+
			"pgBackRest restores a full backup with two processes, and replays %s of load. Neither its files nor the node's are in the page cache",
			r.mount.duration/6), ours, of("pgBackRest restore and replay", "s", restored))
	if err := r.awaitComplete(ctx); err != nil {
		return err
	}
	return r.addMemory("idle primary", of("all pages arrived after", "s", time.Since(began).Seconds()))
}

// commitAfterBackrest returns the time from pgBackRest's restore to the first commit.
func (r *mountRun) commitAfterBackrest(ctx context.Context) (seconds float64, err error) {
	want, err := r.primary.Value(ctx, "postgres", firstUpdateResult)
	if err != nil {
		return 0, err
	}
	err = r.withEmptyServer(ctx, r.config("restored", "-c", "archive_mode=off"), func(s *pgtest.Server) error {
		if err := uncache(r.backrest.dir); err != nil {
			return err
		}
		began := time.Now()
		if err := r.backrest.run(ctx, "--pg1-path="+s.DataDir(), "restore"); err != nil {
			return err
		}
		if err := s.StartAgain(ctx); err != nil {
			return err
		}
		if err := s.WaitTrue(ctx, "select not pg_is_in_recovery()"); err != nil {
			return err
		}
		seconds, err = secondsToAnswer(ctx, began, s, firstUpdate, want)
		return err
	})
	return seconds, err
}

// losePrimary deletes the primary once the node has its WAL, and removes the node's files from the page cache.
func (r *mountRun) losePrimary(ctx context.Context) error {
	if err := r.followed(ctx); err != nil {
		return err
	}
	if err := r.lose(ctx, r.primary); err != nil {
		return err
	}
	return uncache(r.node.Data())
}

// rates are the transactions per second of a new primary, and the megabytes per second of its COPY.
type rates struct{ first, later, copied series }

// throughput compares a mounted primary with a restored one of the same LSN, which remains as the primary.
func (r *mountRun) throughput(ctx context.Context) error {
	at, err := r.primary.CurrentLSN(ctx)
	if err != nil {
		return err
	}
	if err := r.exportOrders(ctx); err != nil {
		return err
	}
	unprivileged, err := r.unprivilegedRates(ctx, at)
	if err != nil {
		return fmt.Errorf("without root: %w", err)
	}
	mounted, err := r.mountedRates(ctx, at, "primary under load")
	if err != nil {
		return err
	}
	plain, err := r.restoredRates(ctx, at)
	if err != nil {
		return err
	}
	ours, peer := of("mount", "tps", mounted.first...), of("restored directory, not cached", "tps", plain.first...)
	r.report.compare(fmt.Sprintf("transactions in the first %.0f s: %s", r.mount.duration.Seconds(), r.size), "≥ 0.6×", ours.Median >= 0.6*peer.Median,
		fmt.Sprintf("%d clients run the shop's load from the start of the server. The node follows both servers, and pgBackRest archives their WAL", loadClients), ours, peer)
	r.addLaterRates("as root", 0.9, mounted, plain)
	r.addLaterRates("without root", 0.7, unprivileged, plain)
	return nil
}

func (r *mountRun) addLaterRates(how string, goal float64, mounted, plain rates) {
	ours, peer := of("mount", "tps", mounted.later...), of("restored directory", "tps", plain.later...)
	r.report.compare("transactions when complete and still mounted: "+r.size+", "+how, fmt.Sprintf("≥ %.1f×", goal), ours.Median >= goal*peer.Median,
		fmt.Sprintf("the same servers after a checkpoint, in consecutive runs of %s. Root uses passthrough", r.mount.duration/6), ours, peer)
	ours, peer = of("mount", "MB/s", mounted.copied...), of("restored directory", "MB/s", plain.copied...)
	r.report.compare("COPY when complete and still mounted: "+number(r.exported/1e9)+" GB, "+how, "≥ 0.7×", ours.Median >= 0.7*peer.Median,
		"one load of orders from a file into a table of text columns without indexes, including the next checkpoint", ours, peer)
}

func (r *mountRun) exportFile() string { return filepath.Join(r.dir, "export", "orders") }

// exportOrders writes a file of about the database's size.
func (r *mountRun) exportOrders(ctx context.Context) error {
	if err := r.primary.MakeDir(filepath.Dir(r.exportFile())); err != nil {
		return err
	}
	const export = "copy ((table orders) union all (table orders limit %d)) to '%s'"
	if _, err := r.primary.SQL(ctx, "postgres", fmt.Sprintf(export, r.orders*3/10, r.exportFile())); err != nil {
		return err
	}
	info, err := os.Stat(r.exportFile())
	if err != nil {
		return err
	}
	r.exported = float64(info.Size())
	return nil
}

const createLoaded = "create table loaded (id text, customer text, state text, total text, changed text, note text, details text)"

// copyRate loads that file, and returns the megabytes per second.
func (r *mountRun) copyRate(ctx context.Context) (float64, error) {
	if err := r.rest(ctx); err != nil {
		return 0, err
	}
	began := time.Now()
	_, err := r.primary.SQL(ctx, "postgres", createLoaded, fmt.Sprintf("copy loaded from '%s'", r.exportFile()), "checkpoint")
	if err != nil {
		return 0, err
	}
	rate := r.exported / 1e6 / time.Since(began).Seconds()
	if _, err := r.primary.SQL(ctx, "postgres", "drop table loaded"); err != nil {
		return 0, err
	}
	return rate, r.rest(ctx)
}

// unprivilegedRates is mountedRates with a supervisor that runs as the server's account.
func (r *mountRun) unprivilegedRates(ctx context.Context, at string) (found rates, err error) {
	if out, err := exec.CommandContext(ctx, "deploy/test/e2e/fuse.sh").CombinedOutput(); err != nil {
		return found, fmt.Errorf("fuse.sh: %w: %s", err, out)
	}
	var owner syscall.Stat_t
	if err := syscall.Stat(r.primary.DataDir(), &owner); err != nil {
		return found, err
	}
	if err := r.losePrimary(ctx); err != nil {
		return found, err
	}
	home := filepath.Join(r.dir, "home")
	if err := r.primary.MakeDir(home); err != nil {
		return found, err
	}
	own, err := nodetest.StartClonesAs(&syscall.Credential{Uid: owner.Uid, Gid: owner.Gid}, home, r.node.Node)
	if err != nil {
		return found, err
	}
	usual := r.clones
	r.clones = own
	defer func() {
		err = errors.Join(err, r.losePrimary(ctx), own.KillSupervisor())
		r.clones = usual
	}()
	return r.mountedRates(ctx, at, "primary under load, without root")
}

func (r *mountRun) mountedRates(ctx context.Context, at, label string) (found rates, err error) {
	if err := r.startMounted(ctx, r.primary, "--in-place", "--lsn", at); err != nil {
		return found, err
	}
	if err := found.first.add(r.runLoad(ctx, r.mount.duration)); err != nil {
		return found, err
	}
	if err := r.awaitComplete(ctx); err != nil {
		return found, err
	}
	if found.later, err = r.laterRates(ctx); err != nil {
		return found, err
	}
	if err := found.copied.add(r.copyRate(ctx)); err != nil {
		return found, err
	}
	return found, r.addMemory(label)
}

func (r *mountRun) restoredRates(ctx context.Context, at string) (found rates, err error) {
	if err := r.losePrimary(ctx); err != nil {
		return found, err
	}
	if err := r.node.call(ctx, nil, "restore", r.primary.DataDir(), "--in-place", "--lsn", at, "--clones", r.clones.Dir); err != nil {
		return found, err
	}
	if err := waitIdle(ctx, r.node.Pid(), time.Second); err != nil {
		return found, err
	}
	if err := uncache(r.primary.DataDir()); err != nil {
		return found, err
	}
	if err := r.primary.StartAgain(ctx); err != nil {
		return found, err
	}
	if err := found.first.add(r.runLoad(ctx, r.mount.duration)); err != nil {
		return found, err
	}
	if found.later, err = r.laterRates(ctx); err != nil {
		return found, err
	}
	err = found.copied.add(r.copyRate(ctx))
	return found, err
}

func (r *mountRun) laterRates(ctx context.Context) (found series, err error) {
	if err := r.rest(ctx); err != nil {
		return nil, err
	}
	for range r.coldRuns() {
		if err := found.add(r.runLoad(ctx, r.mount.duration/6)); err != nil {
			return nil, err
		}
	}
	return found, nil
}
