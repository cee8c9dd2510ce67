package clone

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/overlay"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// This file completes a mounted restore of which the nodes have lost pages, by writing zeros for those. The keeper does it
// while nothing is mounted, so no server can start in between.
//
// No other page changes, because the cluster and standbys may be following the server's WAL. So unlike a salvage into a new
// directory, this one marks no index invalid, and leaves all mending to SQL statements.

// salvageLog is a file in the data directory, with a line of JSON for each salvage. It is durable before a page is zeroed.
const salvageLog = "everpage-salvage.log"

// salvageWait is how long a salvage waits for a page.
const salvageWait = time.Minute

// Salvage is like Unmount, but first fetches the remaining pages and zeroes the lost ones. The state describes those.
func (c *Client) Salvage(ctx context.Context, name string) (State, error) {
	return c.one(ctx, name, salvage)
}

// zeroLostPages makes the overlay complete. It must not be mounted.
func (k *keeper) zeroLostPages(ctx context.Context) (err error) {
	c := k.clone
	source, err := c.firstSource().reload(k.home.dir(k.name))
	if err != nil {
		return err
	}
	client, err := source.connect()
	if err != nil {
		return err
	}
	defer client.Close()
	short, cancel := context.WithTimeout(ctx, leaseWait)
	defer cancel()
	if _, err := source.confirm(short, client); err != nil {
		return fmt.Errorf("only nodes that have its history can tell which pages are damaged: %w", err)
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	nodes := salvageReader{client, c.Branch, fail}
	dir, err := overlay.Open(OverlayOf(c.Dir), nodes, overlay.Options{UID: c.Account.UID, GID: c.Account.GID, Wait: salvageWait, Remote: nodes})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dir.Close()) }()
	if err := checkShutDown(dir); err != nil {
		return err
	}
	err = dir.Hydrate(ctx, nil)
	damage, ok := errors.AsType[*overlay.LostError](err)
	if !ok {
		return err
	}
	report, err := dir.Assess(ctx, damage.Lost)
	if err != nil {
		return err
	}
	if err := k.recordSalvage(report); err != nil {
		return err
	}
	if err := dir.Zero(damage.Lost); err != nil {
		return err
	}
	return dir.Hydrate(ctx, nil)
}

// checkShutDown refuses a server that has WAL to replay. Redo could need a zeroed page, and the catalogs are not current.
func checkShutDown(dir *overlay.Dir) error {
	control, err := dir.Control()
	if err != nil {
		return err
	}
	_, err = dir.Lstat("standby.signal")
	switch {
	case err == nil, control.State == pg.DBInArchiveRecovery, control.State == pg.DBShutdownedInRecovery:
		return errors.New("it is a standby, whose pages must be those of its primary: promote it first, or give it up with --force")
	case control.State != pg.DBShutdowned:
		return errors.New(`its server was not shut down cleanly: start it, stop it with "pg_ctl stop -m fast", and repeat the command`)
	}
	return nil
}

func (k *keeper) recordSalvage(report *datadir.Salvage) error {
	c := k.clone
	if c.Salvage != nil {
		report.Warnings = append(report.Warnings, "an interrupted attempt may have zeroed more pages: see "+filepath.Join(c.Dir, salvageLog))
	}
	err := c.Account.Owner().Do(func() error {
		f, err := os.OpenFile(filepath.Join(OverlayOf(c.Dir), salvageLog), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
		if err != nil {
			return err
		}
		defer f.Close()
		if err := json.NewEncoder(f).Encode(report); err != nil {
			return err
		}
		return f.Sync()
	})
	if err != nil {
		return err
	}
	if err := disk.Sync(OverlayOf(c.Dir)); err != nil {
		return err
	}
	return k.change(func(c *Clone) { c.Salvage = report })
}

// salvageReader reads an overlay's remote pages. Any failure but a lost page ends the salvage, where a hydration would go on
// to wait for each other file.
type salvageReader struct {
	client *pageapi.Client
	branch uint32 // of the origin
	fail   context.CancelCauseFunc
}

func (r salvageReader) ReadBlocks(ctx context.Context, fork pg.RelFork, first pg.BlockNumber, at pg.LSN, dst []byte) error {
	reader := r.client.Reader(pageapi.Position{Branch: r.branch, LSN: at})
	return r.check(reader.ReadBlocks(ctx, fork, first, at, dst))
}

func (r salvageReader) ReadPages(ctx context.Context, at overlay.Base, fork pg.RelFork, blocks []pg.BlockNumber, dst []byte, accept func([]byte) bool) error {
	reader := r.client.Reader(pageapi.Position{Branch: at.Branch, LSN: at.LSN})
	return r.check(reader.ReadPages(ctx, fork, blocks, dst, accept))
}

func (r salvageReader) check(err error) error {
	if err != nil && !datadir.MetLoss(err) {
		r.fail(err)
	}
	return err
}
