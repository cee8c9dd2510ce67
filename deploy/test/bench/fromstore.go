package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"everpage/wal/disk"
)

// This file measures what a backup can do without its nodes: restore --from-store, and backup copy.

// storeRun is the shop in an object store and in a pgBackRest repository. Both are directories on the same disk, and
// the node and the primary are gone.
type storeRun struct {
	importRun
	objects string

	seconds, cpu, memory, scratch series // of restore --from-store
}

func (b *bench) fromStore(ctx context.Context) (err error) {
	r := &storeRun{}
	r.shop = shop{bench: b, orders: max(2*smallRows, int(2e6*b.share)), dir: filepath.Join(b.work, "store")}
	r.objects = filepath.Join(r.dir, "objects")
	defer func() { err = errors.Join(err, os.RemoveAll(r.dir)) }()
	if err := r.makeBackups(ctx); err != nil {
		return err
	}
	var baseline series
	for run := range b.runs {
		if err := baseline.add(r.timeBackrest(ctx)); err != nil {
			return err
		}
		if err := r.restoreOnce(ctx, run == 0); err != nil {
			return err
		}
	}
	ours, peer := of("restore", "s", r.seconds...), of("pgBackRest restore", "s", baseline...)
	b.report.compare("`restore --from-store`", "≤ 1.5×", ours.Median <= 1.5*peer.Median,
		fmt.Sprintf("a database of %.0f MB with data checksums (%s), just after a full backup. Both read an uncached directory on the same disk, "+
			"and sync what they write. pgBackRest has two processes and zstd, and its replay does not count. All rows are compared with the primary's by checksums",
			r.database/1e6, b.shopLoad.origin), ours, peer)
	b.report.add("its CPU time", "", true, "", of("CPU", "s", r.cpu...))
	memory := of("peak", "MiB", r.memory...)
	b.report.add("its peak memory", "≤ 768 MiB", memory.Max <= 768, "", memory)
	b.report.add("its disk space beside the result", "", true, "", of("peak", "MB", r.scratch...))
	return r.copyTwice(ctx)
}

func (r *storeRun) makeBackups(ctx context.Context) (err error) {
	defer func() { err = errors.Join(err, r.removePrimary()) }()
	if err := r.startBackedUp(ctx); err != nil {
		return err
	}
	dir := filepath.Join(r.dir, "node")
	r.node, err = r.serve(ctx, r.everpage, dir, nil, "--store", "file://"+r.objects)
	if err != nil {
		return err
	}
	if err := r.upload(ctx); err != nil {
		return errors.Join(err, r.node.stop())
	}
	if err := errors.Join(r.node.stop(), os.RemoveAll(dir)); err != nil {
		return err
	}
	return r.readChecksum(ctx)
}

func (r *storeRun) upload(ctx context.Context) error {
	if _, err := quiet(ctx, r.primary); err != nil {
		return err
	}
	if err := r.node.call(ctx, nil, "attach", r.primary.URI("postgres"), "--wait"); err != nil {
		return err
	}
	return r.node.call(ctx, nil, "backup", "now")
}

func (r *storeRun) timeBackrest(ctx context.Context) (seconds float64, err error) {
	data := filepath.Join(r.dir, "baseline")
	defer func() { err = errors.Join(err, os.RemoveAll(data)) }()
	if err := errors.Join(r.primary.MakeDir(data), uncache(r.backrest.dir)); err != nil {
		return 0, err
	}
	began := time.Now()
	err = r.backrest.run(ctx, "--pg1-path="+data, "restore")
	return time.Since(began).Seconds(), err
}

// restoreOnce measures a restore, and optionally compares its rows.
func (r *storeRun) restoreOnce(ctx context.Context, compare bool) error {
	if err := uncache(r.objects); err != nil {
		return err
	}
	l := &lasting{plan: plan{buffers: 128}, dir: r.dir}
	return l.inRestored(ctx, moment{}, func(data string) error { return r.timeRestore(ctx, data) }, func(c replica) error {
		if !compare {
			return nil
		}
		return r.verify(ctx, c.server)
	})
}

func (r *storeRun) timeRestore(ctx context.Context, data string) error {
	scratch, err := os.MkdirTemp(r.dir, "scratch")
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, r.everpage, "restore", data, "--from-store", "file://"+r.objects, "--quiet")
	cmd.Env = append(os.Environ(), "TMPDIR="+scratch)
	cmd.Stderr = os.Stderr
	began := time.Now()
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
			r.seconds = append(r.seconds, time.Since(began).Seconds())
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
	for i := range copies {
		err := command(ctx, r.everpage, &copies[i], "backup", "copy", "file://"+filepath.Join(r.dir, "second"), "--from-store", "file://"+r.objects)
		if err != nil {
			return err
		}
	}
	first, second := copies[0].Layers, copies[1].Layers
	r.report.add("layers that a `backup copy` without changes transfers", "0", first > 0 && second == 0, "",
		of("second copy", "objects", second), of("the first copy", "objects", first))
	return nil
}
