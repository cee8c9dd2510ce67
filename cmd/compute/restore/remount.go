package restore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/cmd/internal/hint"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/overlay"
	"everpage/wal/retry"
)

// This file has --remount and --unmount.

// Mounted is the result of Manage.
type Mounted struct {
	Dir     string   `json:"dir"`
	State   string   `json:"state"`
	Fetched int64    `json:"fetched,omitempty"`
	Total   int64    `json:"total,omitempty"`
	Limit   int64    `json:"limit,omitempty"`
	Problem string   `json:"problem,omitempty"`
	Left    []string `json:"left,omitempty"` // directories of an abandoned restore

	Salvage *datadir.Salvage `json:"salvage,omitempty"`
}

// The states of a Mounted.
const (
	Dependent = "dependent" // mounted, and some pages are only on the nodes
	Complete  = "complete"  // mounted, with all pages
	Ordinary  = "ordinary"
	Abandoned = "abandoned"
)

// Change is what Manage does to a mounted directory.
type Change struct {
	Unmount       bool // otherwise it is mounted again
	Force         bool
	AllowReplaced bool
	DiskText      string // Request.Disk as it was given; empty if the limit stays
	// Redirect points the mount with a name to other nodes if the user has asked for that, and reports whether it has.
	Redirect func(name string) (bool, error)
}

// checkStanding refuses a primary that a take-over has replaced, or adds a warning if that is allowed.
func (r *Restore) checkStanding(ctx context.Context, v *Mounted, entry *clone.Clone, allowReplaced bool) error {
	if v.State != Dependent {
		return nil
	}
	warning, err := r.Home.CheckStanding(ctx, entry, allowReplaced)
	v.Problem = target.JoinNotes(warning, v.Problem)
	return err
}

// mountAgain makes a restore available. If --server has its pages, it waits for the supervisor to notice that too.
func mountAgain(ctx context.Context, s *clone.Client, name string, redirect func(string) (bool, error)) (clone.State, error) {
	redirected, err := redirect(name)
	if err != nil {
		return clone.State{}, err
	}
	noticing, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	for {
		state, err := s.Start(ctx, name)
		if err != nil || !redirected || !state.Unreadable || retry.Sleep(noticing, 200*time.Millisecond) != nil {
			return state, err
		}
	}
}

// leftovers lists the directories of an abandoned restore. Without its overlay, those of tablespaces may still be in use.
func leftovers(c *clone.Clone) []string {
	if _, err := os.Lstat(clone.OverlayOf(c.Dir)); err != nil {
		return nil
	}
	left := []string{clone.OverlayOf(c.Dir)}
	for _, location := range c.Locations() {
		hidden := filepath.Join(location, ".everpage")
		if _, err := os.Lstat(hidden); !errors.Is(err, fs.ErrNotExist) {
			left = append(left, hidden)
		}
	}
	return left
}

// applyLimit carries out --disk for a directory that --remount has made available, and returns its limit.
func (r *Restore) applyLimit(ctx context.Context, v Mounted, entry *clone.Clone, diskText string) (int64, error) {
	switch {
	case v.State == Ordinary && r.Disk > 0:
		return 0, r.noLimitError(v.Dir, diskText)
	case v.State == Ordinary:
		return 0, nil
	case diskText == "":
		return overlay.ReadLimit(clone.OverlayOf(v.Dir))
	}
	err := r.Home.Resize(ctx, entry, r.Disk, r.Messages)
	if errors.Is(err, overlay.ErrNoEviction) {
		return 0, r.noLimitError(v.Dir, diskText)
	}
	return r.Disk, err
}

func (r *Restore) noLimitError(dir, diskText string) error {
	size := hint.Quote(diskText)
	return fmt.Errorf("%s keeps all of its pages, and only a new directory can get a limit: create a standby again with --disk, or move a primary with: %s",
		dir, r.Hint("everpage restore NEWDIR --in-place --take-over --mount --disk "+size))
}

// Manage runs --remount and --unmount, which need no node unless they salvage. Both succeed on an ordinary data directory, so that they can
// stay in a unit file.
func (r *Restore) Manage(ctx context.Context, c Change) (*Mounted, error) {
	dir, err := RealPath(r.Dir)
	if err != nil {
		return nil, err
	}
	o, err := ownerOf(clone.OverlayOf(dir))
	if err != nil {
		return nil, err
	}
	var state clone.State
	err = r.supervised(func(s *clone.Client) error {
		name, err := s.FindRestore(ctx, r.describeMount(dir, o))
		if err != nil {
			return err
		}
		switch {
		case r.Salvage:
			state, err = s.Salvage(ctx, name)
		case c.Unmount:
			state, err = s.Unmount(ctx, name, c.Force)
		default:
			state, err = mountAgain(ctx, s, name, c.Redirect)
		}
		return err
	})
	_, ended := errors.AsType[*clone.NotFoundError](err) // the supervisor has just moved it into place
	unknown := ended || errors.Is(err, clone.ErrNotMounted)
	_, overlayErr := os.Lstat(clone.OverlayOf(dir))
	v := Mounted{Dir: dir}
	switch {
	case unknown && overlay.Complete(dir):
		v.State = Ordinary
	case unknown:
		return nil, pageapi.Errorf(pageapi.NotFound, "%s is neither a mounted restore nor a data directory", dir)
	case err != nil:
		return nil, err
	case errors.Is(overlayErr, fs.ErrNotExist) && overlay.Complete(dir):
		v.State, v.Problem = Ordinary, strings.Join(state.Notes, "; ")
		v.Salvage = state.Salvage
	case c.Unmount:
		v.State, v.Problem = Abandoned, strings.Join(state.Notes, "; ")
		v.Left = leftovers(state.Clone)
	case state.Complete:
		v.State = Complete
	case state.State == clone.Lost:
		return nil, pageapi.Errorf(pageapi.OutOfWindow, "%s is mounted, but %s", dir, state.Problem)
	default:
		v.State, v.Fetched, v.Total, v.Problem = Dependent, state.Fetched, state.Total, state.Problem
	}
	if !c.Unmount {
		if err := r.checkStanding(ctx, &v, state.Clone, c.AllowReplaced); err != nil {
			return nil, err
		}
		if v.Limit, err = r.applyLimit(ctx, v, state.Clone, c.DiskText); err != nil {
			return nil, err
		}
	}
	return &v, nil
}
