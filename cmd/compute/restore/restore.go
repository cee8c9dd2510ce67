// Package restore writes or mounts a data directory as of a point in the history. A Request says what is wanted, a Plan is
// its directory, and a Restore does all that "everpage restore" does around those. "everpage primary" uses a Plan alone.
package restore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"everpage/cluster/link"
	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/restore/replace"
	"everpage/cmd/internal/values"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
)

// Env is what a Restore needs of the command that runs it.
type Env struct {
	Client      *pageapi.Client // Manage and Claim need none
	Server      string          // the addresses of nodes, separated by commas
	Source      string          // as it was given
	Access      link.Access
	AccessFlags string // with which another command gets that Access
	Timeout     time.Duration

	Messages    io.Writer // receives warnings that cannot wait for the result
	NewProgress func() Progress
	Hint        func(command string) string      // makes a suggested command name the source
	Label       func(ctx context.Context) string // "main", or the name of the selected branch

	NewResolver func() *target.Resolver
	Resolve     func(context.Context, *target.Resolver, target.Spec) (target.Point, error)
	// ConnectAdmin returns a client for a take-over, and the flags with which another command gets its access.
	ConnectAdmin func() (_ *pageapi.Client, accessFlags string, _ error)
	Backup       Backup // nil unless the node is a temporary one for an object store

	Home              clone.Home // of the supervisor that keeps directories mounted
	HomeFlag          string     // with which another command finds it; empty for the default
	SupervisorService string     // describes what runs that supervisor after a reboot
}

// Progress shows how far a long step is.
type Progress interface {
	Show(what string, done, total int64, message string)
	Done()
}

// Backup is an object store that is read without its cluster.
type Backup interface {
	CheckPlan(context.Context, *datadir.Tree) error
}

// UsageError is an invalid part of a Request.
type UsageError struct{ error }

// Restore is one run of a Request.
type Restore struct {
	Request
	Env

	replaced *replace.Dir // nil without Replace
	purpose  datadir.Purpose
	began    time.Time
	lineage  uint32           // of what is restored
	releases []func()         // of the leases of what is restored
	pinned   pageapi.Position // by the last of them
	warning  string           // about the target

	sortWarning     *SortWarning // nil if no difference was found
	captureWarnings []string     // about the configuration files that the nodes have captured
	configWarnings  []string

	absent     absentDirs
	succession *succession // nil without TakeOver
	trialBytes int64       // the size of its directory
}

func (r *Restore) supervised(fn func(*clone.Client) error) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	return fn(clone.NewClient(r.Home, program))
}

// isCleanMove reports whether the command has fenced a primary that was shut down cleanly.
func (r *Restore) isCleanMove() bool { return r.succession != nil && r.succession.Fence.GetClean() }

// written is a directory on which a server can start.
type written struct {
	tree       *datadir.Tree
	resolution pageapi.Resolution
	mountNotes mountNotes
	kept       string
	takenOver  *TakenOver // nil without --take-over
}

// write reserves a timeline, and copies or mounts the directory.
func (r *Restore) write(ctx context.Context, point target.Point, dir string, owner owner) (*written, error) {
	p, err := r.examine(ctx, &point, dir)
	if err != nil {
		return nil, err
	}
	var keep time.Duration
	if r.InPlace {
		keep = inPlaceLease
	}
	if r.succession != nil {
		p.Options.Inheritance = r.inherit(ctx, p.Source, dir)
	}
	if err := p.Reserve(ctx, keep); err != nil {
		return nil, err
	}
	tree := p.Tree
	if r.Backup != nil {
		if err := r.Backup.CheckPlan(ctx, tree); err != nil {
			return nil, err
		}
	}
	if r.succession != nil {
		tree.Notes = append(tree.Notes, r.succession.legacy.Notes...)
	}
	result := &written{tree: tree, resolution: point.Resolution}
	switch {
	case r.Mount:
		result.mountNotes, err = r.mountTree(ctx, tree, dir, owner)
	case r.Replace:
		result.kept, err = r.replaceWith(ctx, tree, owner)
	default:
		err = r.copyTree(ctx, tree, dir, owner)
	}
	return result, err
}

func (r *Restore) releaseLeases() {
	for _, release := range r.releases {
		release()
	}
	r.releases = nil
}

// copyTree writes all of a planned directory.
func (r *Restore) copyTree(ctx context.Context, tree *datadir.Tree, dir string, owner owner) error {
	p := r.NewProgress()
	err := datadir.Write(ctx, tree, dir, datadir.WriteOptions{
		Workers: r.Workers, Every: 200 * time.Millisecond, Owner: owner.Owner,
		Progress: func(d datadir.Progress) {
			p.Show("restoring", d.Bytes, d.TotalBytes, fmt.Sprintf("%d of %d files", d.Files, d.TotalFiles))
		},
	})
	p.Done()
	if incomplete, ok := errors.AsType[*datadir.IncompleteError](err); ok && ctx.Err() != nil {
		incomplete.Err = errors.New("interrupted")
		err = incomplete
	}
	if err != nil && r.Backup != nil {
		return discardIncomplete(tree, owner, err)
	}
	if err != nil {
		return err
	}
	if r.Standby { // a long restore can outlive the WAL that the standby needs
		short, cancel := context.WithTimeout(ctx, r.Timeout)
		defer cancel()
		if err := r.Client.CheckStandbyWAL(short, pageapi.Position{LSN: tree.At}); pageapi.CodeOf(err) == pageapi.OutOfWindow {
			// Without pg_control no server starts on it.
			return errors.Join(fmt.Errorf("%s is incomplete and must be removed: %w", dir, err), os.Remove(filepath.Join(dir, datadir.ControlPath)))
		}
	}
	return nil
}

// scanAll reads all pages before anything is written.
func (r *Restore) scanAll(ctx context.Context, src *pageapi.Snapshot) error {
	p := r.NewProgress()
	defer p.Done()
	return src.Scan(ctx, r.Workers, func(bytes int64) { p.Show("reading all pages", 0, 0, values.Size(bytes)) })
}

// Run writes or mounts the directory.
func (r *Restore) Run(ctx context.Context) (*Result, error) {
	r.began = time.Now()
	defer r.releaseLeases()
	dir, owner, err := r.prepare(ctx)
	if err != nil {
		return nil, err
	}
	point, err := r.resolve(ctx, owner)
	if err != nil {
		return nil, r.adviseOnDamage(err)
	}
	write := r.write
	if r.TakeOver {
		write = r.writeAsSuccessor
	}
	r.absent.watch(dir, clone.OverlayOf(dir), r.WALDir)
	result, err := write(ctx, point, dir, owner)
	if err != nil {
		r.absent.removeEmpty()
		return nil, r.adviseOnDamage(err)
	}
	tree, resolution := result.tree, result.resolution
	v := Result{
		Dir: dir, LSN: tree.At, Note: resolution.Note, Timeline: tree.Timeline, Major: tree.Major, Files: tree.Files, Bytes: tree.Bytes,
		Seconds: time.Since(r.began).Seconds(), Missing: []string{}, Notes: append([]string{}, tree.Notes...),
		Warning: r.warning, SortOrder: r.sortWarning, Mounted: r.Mount, StartWith: r.startCommand(dir, tree.Settings, owner),
	}
	for _, e := range resolution.Around {
		if e.End <= tree.At {
			v.Last = &Ending{e.Kind, e.XID, e.End, values.Time(e.Time)}
		}
	}
	ownerNotes := ownerNote(tree, dir, owner)
	v.Notes = append(v.Notes, ownerNotes...)
	v.Notes = append(v.Notes, result.mountNotes.all...)
	v.Unprinted = slices.Concat(tree.Required, ownerNotes, result.mountNotes.unprinted)
	v.Kept = result.kept
	if v.Kept != "" {
		v.Notes = append(v.Notes, r.keptNote(v.Kept))
	}
	v.TakeOver = result.takenOver
	if r.Backup != nil {
		v.Notes = append(v.Notes, unreservedNote(tree))
	}
	v.ConfigurationWarnings = r.settingsWarnings(ctx, tree, dir)
	r.addDamage(&v, tree)
	for _, m := range tree.Missing {
		v.Missing = append(v.Missing, fmt.Sprintf("%s %s (%s): %v", m.Kind, m.Name, m.Path, m.Err))
	}
	v.Steps = r.steps(ctx, &v, tree, owner)
	return &v, nil
}
