package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file measures what a backup can do without its nodes: restore --from-store, and backup copy.

// storeRun is an aged backup of the shop in a distant bucket, once by Everpage and once by pgBackRest. The node and the
// primary are gone.
type storeRun struct {
	importRun
	far                farStore
	uploaded           pg.LSN // the end of the last upload of pages
	full, differential string // labels of pgBackRest's backups

	cpu, memory, scratch series // of restore --from-store
}

const (
	storePrefix  = "everpage"
	storeJobs    = 16
	storeUploads = 8     // after that of the base backup
	uploadWAL    = 125e6 // bytes before each of them, and after the last
	cutOneIn     = 25
)

// restoreRuns are the repetitions of one kind of restore.
type restoreRuns struct{ seconds, requests, megabytes series }

func (b *bench) fromStore(ctx context.Context) (err error) {
	r := &storeRun{}
	r.shop = shop{bench: b, orders: max(2*smallRows, int(2e6*b.share)), dir: filepath.Join(b.work, "store")}
	defer func() { err = errors.Join(err, os.RemoveAll(r.dir)) }()
	defer r.far.stop()
	if err := r.far.start(ctx, filepath.Join(r.dir, "s3")); err != nil {
		return err
	}
	if err := r.makeBackups(ctx); err != nil {
		return err
	}
	var ours, full, differential, cut restoreRuns
	for range min(b.runs, 3) {
		if err := r.measure(ctx, &full, r.backrestRestore(r.full)); err != nil {
			return err
		}
		if err := r.measure(ctx, &differential, r.backrestRestore(r.differential)); err != nil {
			return err
		}
		if err := r.measure(ctx, &ours, r.restore); err != nil {
			return err
		}
	}
	r.far.cutEvery(cutOneIn)
	if err := r.measure(ctx, &cut, r.restore); err != nil {
		return fmt.Errorf("with cut downloads: %w", err)
	}
	r.reportRestores(ours, full, differential, cut)
	return r.copyTwice(ctx)
}

func (r *storeRun) reportRestores(ours, full, differential, cut restoreRuns) {
	seconds := of("restore", "s", ours.seconds...)
	fromFull := of("pgBackRest", "s", full.seconds...)
	r.report.compare("`restore --from-store`, until the server accepts queries", "≤ 0.5×", seconds.Median <= fromFull.Median/2,
		fmt.Sprintf("a database of %.0f MB with data checksums (%s), then %.0f MB of WAL with %d uploads, of which %.0f MB follow the last. "+
			"Both read an S3 server on this machine over HTTPS, with %d ms added to each request, and have %d jobs; our small requests can exceed that number. "+
			"pgBackRest restores its full backup and replays all that WAL, with zstd, bundles, asynchronous `archive-get`, 512 MB of shared buffers "+
			"and `fsync` off. All rows are compared with the primary's by checksums",
			r.database/1e6, r.shopLoad.origin, float64(r.end-r.start)/1e6, storeUploads, float64(r.end-r.uploaded)/1e6, farLatency.Milliseconds(), storeJobs),
		seconds, fromFull)
	r.report.compare("the same, if pgBackRest took a differential backup at the last upload", "", true, "", seconds, of("pgBackRest", "s", differential.seconds...))
	r.report.add(fmt.Sprintf("the same, with one download in %d cut", cutOneIn), "completes", true, "", of("restore", "s", cut.seconds...))
	r.report.compare("its requests", "", true, "", of("restore", "requests", ours.requests...), of("pgBackRest", "requests", full.requests...))
	r.report.compare("its downloads", "", true, "", of("restore", "MB", ours.megabytes...), of("pgBackRest", "MB", full.megabytes...))
	r.report.add("its CPU time", "", true, "", of("CPU", "s", r.cpu...))
	memory := of("peak", "MiB", r.memory...)
	r.report.add("its peak memory", "≤ 768 MiB", memory.Max <= 768, "", memory)
	r.report.add("its disk space beside the result", "", true, "", of("peak", "MB", r.scratch...))
}

func (r *storeRun) makeBackups(ctx context.Context) (err error) {
	defer func() { err = errors.Join(err, r.removePrimary()) }()
	if err := r.startBackedUp(ctx, "repo1-bundle=y\n"); err != nil {
		return err
	}
	r.full, err = r.backrest.latest()
	if err != nil {
		return err
	}
	dir := filepath.Join(r.dir, "node")
	r.node, err = r.serve(ctx, dir, r.far.server.Env(), "--store", r.far.server.URL(farBucket, storePrefix))
	if err != nil {
		return err
	}
	defer r.node.Kill9()
	if err := r.age(ctx); err != nil {
		return err
	}
	if err := r.archiveTail(ctx); err != nil {
		return err
	}
	r.node.Kill9()
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	if err := r.readChecksum(ctx); err != nil {
		return err
	}
	return r.far.adopt(r.backrest, storeJobs)
}

// age attaches the primary, and alternates between the load and uploads.
func (r *storeRun) age(ctx context.Context) (err error) {
	r.start, err = quiet(ctx, r.primary)
	if err != nil {
		return err
	}
	if err := r.node.call(ctx, nil, "attach", r.primary.URI("postgres"), "--wait"); err != nil {
		return err
	}
	if err := r.upload(ctx); err != nil {
		return err
	}
	for i := range storeUploads {
		progress("store: upload %d of %d", i+1, storeUploads)
		if err := r.writeWAL(ctx); err != nil {
			return err
		}
		if err := r.upload(ctx); err != nil {
			return err
		}
	}
	if err := r.backrest.run(ctx, "--type=diff", "backup"); err != nil {
		return err
	}
	r.differential, err = r.backrest.latest()
	return err
}

func (r *storeRun) writeWAL(ctx context.Context) error {
	from, err := walPosition(ctx, r.primary)
	if err != nil {
		return err
	}
	return r.runLoad(ctx, func(at pg.LSN) bool { return float64(at-from) >= uploadWAL*r.share })
}

func (r *storeRun) upload(ctx context.Context) (err error) {
	r.uploaded, err = r.caughtUp(ctx)
	if err != nil {
		return err
	}
	return r.node.call(ctx, nil, "backup", "now")
}

// archiveTail writes the WAL that no upload covers, and waits until both archives have it.
func (r *storeRun) archiveTail(ctx context.Context) (err error) {
	if err := r.writeWAL(ctx); err != nil {
		return err
	}
	r.end, err = quiet(ctx, r.primary)
	if err != nil {
		return err
	}
	if _, err := r.backrest.size(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, 5*time.Minute, errors.New("the node has not archived the last segment"))
	defer cancel()
	for {
		list, err := r.node.Backups(ctx)
		if err != nil {
			return err
		}
		if list.Archive != nil && list.Archive.End >= r.end {
			return nil
		}
		if err := retry.Sleep(ctx, time.Second); err != nil {
			return err
		}
	}
}

// restoreFunc writes a data directory.
type restoreFunc func(ctx context.Context, data string) error

// measure times a restore until its server has reached the target. It compares the rows of the first one.
func (r *storeRun) measure(ctx context.Context, runs *restoreRuns, restore restoreFunc) error {
	requestsBefore, _, bytesBefore := r.far.proxy.Seen()
	l := &lasting{plan: plan{buffers: 512}, dir: r.dir}
	return l.inRestored(ctx, moment{}, func(data string) error { return restore(ctx, data) }, func(c replica) error {
		runs.seconds = append(runs.seconds, time.Since(c.began).Seconds())
		requests, _, bytes := r.far.proxy.Seen()
		runs.requests = append(runs.requests, float64(requests-requestsBefore))
		runs.megabytes = append(runs.megabytes, float64(bytes-bytesBefore)/1e6)
		if len(runs.seconds) > 1 {
			return nil
		}
		return r.verify(ctx, c.server)
	})
}

func (r *storeRun) backrestRestore(label string) restoreFunc {
	return func(ctx context.Context, data string) error {
		return r.backrest.restore(ctx, data, r.end, "--set="+label)
	}
}

// restore runs restore --from-store, and records its resources.
func (r *storeRun) restore(ctx context.Context, data string) error {
	scratch, err := os.MkdirTemp(r.dir, "scratch")
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, r.everpage, "restore", data, "--from-store", r.far.url(storePrefix),
		"--lsn", r.end.String(), "--jobs", fmt.Sprint(storeJobs), "--quiet")
	cmd.Env = slices.Concat(os.Environ(), r.far.env(), []string{"TMPDIR=" + scratch})
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		return err
	}
	done := make(chan error)
	go func() { done <- cmd.Wait() }()
	var used, resident float64
	for {
		select {
		case <-time.After(50 * time.Millisecond):
			used = max(used, float64(disk.Used(scratch)))
			// The peak that wait4 reports would include this process's own.
			kB, _ := procValue(fmt.Sprintf("/proc/%d/status", cmd.Process.Pid), "VmHWM:") // the command may have ended
			resident = max(resident, kB)
		case err := <-done:
			if err != nil {
				return fmt.Errorf("restore --from-store: %w", err)
			}
			r.cpu = append(r.cpu, (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds())
			r.memory = append(r.memory, resident/1024)
			r.scratch = append(r.scratch, used/1e6)
			return os.Remove(scratch) // fails if the command has left anything
		}
	}
}

// copyTwice counts the objects with layers that a first and a second backup copy transfer.
func (r *storeRun) copyTwice(ctx context.Context) error {
	var copies [2]struct {
		Layers float64 `json:"copied_layers"`
	}
	objects := r.far.server.Path(farBucket, storePrefix)
	for i := range copies {
		err := command(ctx, r.everpage, &copies[i], "backup", "copy", "file://"+filepath.Join(r.dir, "second"), "--from-store", "file://"+objects)
		if err != nil {
			return err
		}
	}
	first, second := copies[0].Layers, copies[1].Layers
	r.report.add("layers that a `backup copy` without changes transfers", "0", first > 0 && second == 0, "",
		of("second copy", "objects", second), of("the first copy", "objects", first))
	return nil
}
