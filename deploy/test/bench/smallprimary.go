package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// This file replaces the shop's primary by one that "restore" has mounted with a disk limit.

const (
	primaryDisk = 1 << 30
	// exportedOrders are in the file that a bulk load repeats.
	exportedOrders = 200_000

	createUnvacuumed = createLoaded + " with (autovacuum_enabled = off)"
)

// prepareTakeOver exports orders for bulk loads, and attaches the primary.
func (r *mountRun) prepareTakeOver(ctx context.Context, maxWAL string) error {
	if err := r.primary.MakeDir(filepath.Dir(r.exportFile())); err != nil {
		return err
	}
	if _, err := r.primary.SQL(ctx, "postgres", fmt.Sprintf("copy (table orders limit %d) to '%s'", exportedOrders, r.exportFile())); err != nil {
		return err
	}
	if err := r.reconfigure(ctx, "reset all", "set max_wal_size = '"+maxWAL+"'", "set synchronous_standby_names = 'node1'"); err != nil {
		return err
	}
	progress("primary: backing up %s", r.size)
	if err := r.node.call(ctx, nil, "attach", r.primary.URI("postgres"), "--wait"); err != nil {
		return err
	}
	if err := r.node.call(ctx, nil, "backup", "now"); err != nil {
		return err
	}
	return uncache(r.primary.DataDir()) // a memory cap would not count these pages
}

// takeOver starts a small successor of the lost primary.
func (r *mountRun) takeOver(ctx context.Context, limit int64) error {
	return r.startMounted(ctx, r.primary, "--in-place", "--take-over", "--disk", fmt.Sprint(limit>>20, "MB"))
}

// repeatExport copies so many bytes into the table loaded in one transaction, and returns the megabytes per second.
func (r *mountRun) repeatExport(ctx context.Context, bytes float64) (float64, error) {
	info, err := os.Stat(r.exportFile())
	if err != nil {
		return 0, err
	}
	copies := slices.Repeat([]string{fmt.Sprintf("copy loaded from '%s'", r.exportFile())}, int(bytes/float64(info.Size()))+1)
	began := time.Now()
	if _, err := r.primary.SQL(ctx, "postgres", strings.Join(copies, "; "), "checkpoint"); err != nil {
		return 0, err
	}
	return float64(len(copies)) * float64(info.Size()) / 1e6 / time.Since(began).Seconds(), nil
}
