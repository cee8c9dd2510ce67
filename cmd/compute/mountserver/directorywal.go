package mountserver

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"sync"
	"time"

	"everpage/cmd/compute/walsender"
	"everpage/pageapi"
	"everpage/pageapi/overlay"
	"everpage/pageapi/walproto"
	"everpage/wal"
	"everpage/wal/disk"
	"everpage/wal/live"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file reads the WAL of a directory of "everpage primary", mounted or not, and has the files beside its mount point. Unlike
// the overlay, those are durable.

// The suffixes of the files beside a mount point.
const (
	followedSuffix = ".followed"  // a Followed in JSON
	reloadedSuffix = ".reloaded"  // see LastReload
	walLevelSuffix = ".wal_level" // see WriteOverriddenWALLevel
)

// Followed records that a cluster has followed a directory, which may have confirmed commits since.
type Followed struct {
	Cluster  string        `json:"cluster"` // ID of the last one
	Timeline pg.TimelineID `json:"timeline"`
	Fork     pg.LSN        `json:"fork"`
}

// ReadFollowed returns the zero value for a directory that was never followed.
func ReadFollowed(mountpoint string) (f Followed, _ error) {
	content, err := os.ReadFile(mountpoint + followedSuffix)
	if errors.Is(err, fs.ErrNotExist) {
		return f, nil
	}
	if err != nil {
		return f, err
	}
	err = json.Unmarshal(content, &f)
	return f, err
}

// WriteOverriddenWALLevel tells the mount, before its server starts, with which wal_level that runs in place of minimal. An empty
// level says that it runs as configured.
func WriteOverriddenWALLevel(mountpoint, level string) error {
	return os.WriteFile(mountpoint+walLevelSuffix, []byte(level), 0o600)
}

func readOverriddenWALLevel(mountpoint string) string {
	level, _ := os.ReadFile(mountpoint + walLevelSuffix) // it serves only a warning
	return string(level)
}

// SideFiles returns the paths of the files beside a mount point.
func SideFiles(mountpoint string) []string {
	return []string{mountpoint + reloadedSuffix, mountpoint + walLevelSuffix, mountpoint + followedSuffix}
}

// directoryWAL is the WAL of a directory's own timeline.
type directoryWAL struct {
	*live.Log
	root       *os.Root
	mountpoint string
	secret     string
	size       wal.SegmentSize
	major      pg.Major
	system     uint64
	history    wal.History
}

func openDirectoryWAL(stored, mountpoint string) (*directoryWAL, error) {
	origin, err := overlay.ReadOrigin(stored)
	if err != nil {
		return nil, err
	}
	control, err := overlay.ReadControl(stored)
	if err != nil {
		return nil, err
	}
	w := &directoryWAL{
		mountpoint: mountpoint, secret: origin.Registration.ID, size: wal.SegmentSize(control.WALSegmentSize), major: control.Major, system: control.SystemID,
	}
	top, err := os.OpenRoot(stored) // the server's account must not lead a link out of it
	if err != nil {
		return nil, err
	}
	defer top.Close()
	history, err := top.ReadFile("pg_wal/" + wal.HistoryName(control.Copy.Timeline))
	if err != nil {
		return nil, err
	}
	w.history, err = wal.ParseHistory(control.Copy.Timeline, history)
	if err != nil {
		return nil, err
	}
	if len(w.history.Parents) == 0 {
		return nil, errors.New("the timeline history file is empty")
	}
	w.root, err = top.OpenRoot("pg_wal")
	if err != nil {
		return nil, err
	}
	w.Log, err = live.Open(live.Options{Dir: w.root, SegmentSize: w.size, Major: w.major, SystemID: w.system, History: w.history, Start: control.CheckPoint})
	if err != nil {
		return nil, errors.Join(err, w.root.Close())
	}
	return w, nil
}

func (w *directoryWAL) close() error { return errors.Join(w.Close(), w.root.Close()) }

func (w *directoryWAL) senderOptions(client *pageapi.Client, log *slog.Logger) walsender.Options {
	return walsender.Options{
		Hello: walproto.Hello{Source: client.Source(), Secret: w.secret, Timeline: w.history.Timeline, History: w.history.Format()},
		WAL:   w.Log, End: w.End(), Nodes: client, Log: log, Followed: w.markFollowed,
		Answer: func(context.Context, json.RawMessage) (json.RawMessage, error) {
			return nil, errors.New("the server is not running")
		},
	}
}

func (w *directoryWAL) markFollowed(cluster string) error {
	now := Followed{Cluster: cluster, Timeline: w.history.Timeline, Fork: w.history.Parents[len(w.history.Parents)-1].Switch}
	if before, _ := ReadFollowed(w.mountpoint); before == now { // one that is damaged is replaced
		return nil
	}
	content, err := json.Marshal(now)
	if err != nil {
		return err
	}
	return disk.Replace(w.mountpoint+followedSuffix, content)
}

// DeliverWAL sends recovered nodes the WAL of a directory that is not mounted, and returns once one of them has it. After a crash
// of the machine, that is as much as is intact.
func DeliverWAL(ctx context.Context, stored, mountpoint string, client *pageapi.Client, log *slog.Logger) error {
	w, err := openDirectoryWAL(stored, mountpoint)
	if err != nil {
		return err
	}
	defer w.close()
	if _, err := w.FlushAll(); err != nil {
		log.Warn("the WAL of the directory is damaged; delivering the part before that", "error", err)
	}
	sender := walsender.New(w.senderOptions(client, log))
	ctx, cancel := context.WithCancelCause(ctx)
	var sending sync.WaitGroup
	defer sending.Wait()
	defer cancel(nil)
	sending.Go(func() { cancel(sender.Run(ctx)) })
	for !sender.IsDelivered() {
		if retry.Sleep(ctx, 50*time.Millisecond) != nil {
			return context.Cause(ctx)
		}
	}
	return nil
}
