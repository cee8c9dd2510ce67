package clone

import (
	"context"
	"fmt"
	"syscall"
	"time"

	"everpage/cmd/compute/postmaster"
	"everpage/cmd/internal/hint"
	"everpage/pageapi"
	"everpage/pageapi/overlay"
	"everpage/wal/pg"
	"everpage/wal/process"
)

// This file keeps clients away from a mounted primary that a take-over has replaced. It would answer with old rows, and
// report a commit as successful whose wait for the nodes was canceled.

// standingWait bounds the wait for the nodes, without which a directory must be available too.
const standingWait = 3 * time.Second

// isReplaced reports whether a server on a restore would be a primary that a take-over has replaced. Without an answer from
// the nodes, what the mount has heard last decides.
func (h Home) isReplaced(ctx context.Context, c *Clone) bool {
	dir := OverlayOf(c.Dir)
	origin, err := overlay.ReadOrigin(dir)
	if err != nil || origin.Registration == nil || origin.Registration.Role == string(pageapi.MountCopy) {
		return false
	}
	if overlay.Complete(dir) || overlay.StartsInRecovery(dir) {
		return false
	}
	control, err := overlay.ReadControl(dir)
	if err != nil {
		return overlay.Replaced(dir)
	}
	if control.State == pg.DBInArchiveRecovery || control.State == pg.DBShutdownedInRecovery {
		return false
	}
	p := pageapi.MountedPrimary{SystemID: control.SystemID, Timeline: max(control.Copy.Timeline, control.MinRecoveryTimeline), Mode: c.Mode()}
	var standing pageapi.MountStanding
	ctx, cancel := context.WithTimeout(ctx, standingWait)
	defer cancel()
	err = h.withPages(ctx, c, func(ctx context.Context, client *pageapi.Client) (err error) {
		standing, err = client.WatchMount(ctx, p, nil)
		return err
	})
	if err != nil {
		return overlay.Replaced(dir)
	}
	return standing.Replaced
}

// CheckStanding fails if a take-over has replaced the primary on a restore that is mounted. With allow, or after an earlier
// call with it for the same mount process, it returns a warning instead, and a server may run there.
func (h Home) CheckStanding(ctx context.Context, c *Clone, allow bool) (warning string, _ error) {
	if !h.isReplaced(ctx, c) {
		return "", nil
	}
	dir := OverlayOf(c.Dir)
	if allow {
		if err := overlay.AllowReplaced(dir, c.Account.UID); err != nil {
			return "", err
		}
	}
	if overlay.ReplacedAllowed(dir) {
		return "another primary has taken over, so its rows are outdated and its commits reach no node; keep clients away from its server", nil
	}
	return "", fmt.Errorf("%s is no longer the primary: the nodes follow the successor of a take-over, and any primary that is started here is stopped. "+
		"To copy rows out of it, add --allow-replaced; to give it up, run: everpage restore %s --unmount --force --clones %s",
		c.Dir, hint.Quote(c.Dir), hint.Quote(string(h)))
}

// PrimaryStopper stops the primary on a mounted restore.
type PrimaryStopper struct {
	overlay string
	clone   *Clone
	handled postmaster.State // the last postmaster.pid that needs no further attention
}

// NewPrimaryStopper is for the process that serves the mount with an ID.
func NewPrimaryStopper(overlayDir, mountPoint, id string) *PrimaryStopper {
	return &PrimaryStopper{overlay: overlayDir, clone: &Clone{Dir: mountPoint, MountID: id}}
}

// Stop orders an immediate shutdown, so that no waiting commit returns. It returns the postmaster, or 0 if there is no new one.
// It leaves alone a standby, a server that the user has allowed, and the single-user mode in which pg_rewind runs one.
func (s *PrimaryStopper) Stop() (pid int) {
	state := postmaster.PIDFileIn(s.overlay).Read()
	if state.PID <= 0 || state == s.handled || overlay.StartsInRecovery(s.overlay) || overlay.ReplacedAllowed(s.overlay) {
		return 0
	}
	s.handled = state
	for _, p := range s.clone.serverProcesses() {
		if innermostPID(p.PID) == state.PID {
			p.Signal(syscall.SIGQUIT)
			return p.PID
		}
	}
	return 0
}

// innermostPID returns the number by which a process knows itself, which differs in a container.
func innermostPID(pid int) int {
	status, _ := process.Status(pid) // it may have exited
	if len(status.NSpids) == 0 {
		return pid
	}
	return int(status.NSpids[len(status.NSpids)-1])
}
