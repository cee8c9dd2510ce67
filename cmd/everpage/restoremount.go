package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"everpage/cmd/compute/clone"
	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/values"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/overlay"
	"everpage/wal/retry"
)

// mountFlags are the flags of restore that concern a mounted directory.
type mountFlags struct {
	mount, remount, unmount, force bool
	allowReplaced                  bool

	diskFlags
	clones string
}

func (m *mountFlags) flags(f *pflag.FlagSet) {
	f.BoolVar(&m.mount, "mount", false, "return as soon as a server can start, and fetch the pages in the background")
	m.diskFlags.flags(f)
	f.BoolVar(&m.remount, "remount", false, "make sure that a directory restored with --mount is available, and show its progress")
	f.BoolVar(&m.unmount, "unmount", false, "turn a mounted directory that has all pages into an ordinary one; its server must be stopped")
	f.BoolVar(&m.force, "force", false, "with --unmount: give up a directory that lacks pages, with all that was written to it")
	f.BoolVar(&m.allowReplaced, "allow-replaced", false, "with --remount: let a primary run that a take-over has replaced, to copy rows out of it")
	f.StringVar(&m.clones, "clones", defaultClones(), "`directory` of the supervisor that keeps directories mounted")
	commandLineOnly(f, "mount", "remount", "unmount", "force", "allow-replaced")
}

// commandLineOnly keeps flags from being read from the environment or the configuration file.
func commandLineOnly(f *pflag.FlagSet, names ...string) {
	for _, name := range names {
		_ = f.SetAnnotation(name, values.CommandLineOnly, []string{"true"}) // the flag exists
	}
}

func (m *mountFlags) check() error {
	switch {
	case m.mount && m.remount, m.mount && m.unmount, m.remount && m.unmount:
		return errors.New("only one of --mount, --remount and --unmount can be used")
	case m.force && !m.unmount:
		return errors.New("--force requires --unmount")
	case m.allowReplaced && !m.remount:
		return errors.New("--allow-replaced requires --remount")
	}
	return nil
}

func (m *mountFlags) home() (clone.Home, error) {
	path, err := filepath.Abs(m.clones)
	return clone.Home(path), err
}

// realPath returns the absolute path of a directory without symbolic links, as the kernel names a mount point. The
// directory need not exist, and may be a mount whose process is dead.
func realPath(dir string) (string, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	if resolved, err := filepath.EvalSymlinks(dir); err == nil || dir == filepath.Dir(dir) {
		return resolved, err
	}
	parent, err := realPath(filepath.Dir(dir))
	return filepath.Join(parent, filepath.Base(dir)), err
}

// describeMount returns the directory that is to be mounted for an owner.
func (r *restore) describeMount(dir string, o owner) clone.Restore {
	m := clone.Restore{Dir: dir, Servers: strings.Split(r.g.server, ","), Access: r.g.access, Role: pageapi.MountCopy, Disk: r.disk}
	m.KeepsLimit = r.keepsLimit()
	if r.succession != nil {
		m.MountID = r.succession.mountID
	}
	m.Account = clone.Account{UID: os.Geteuid(), GID: os.Getegid()}
	if o.Owner != nil {
		m.Account = clone.Account{UID: o.UID, GID: o.GID}
	}
	switch {
	case r.inPlace:
		m.Role = pageapi.MountPrimary
	case r.standby:
		m.Role = pageapi.MountStandby
	}
	return m
}

// prepare checks the directory before a timeline is reserved for it, and returns its path and owner.
func (r *restore) prepare(ctx context.Context) (dir string, o owner, err error) {
	if r.replace { // runReplacing has checked it
		o, err = ownerOf(r.replaced.Path())
		return r.replaced.Path(), o, err
	}
	if dir, err = realPath(r.dir); err != nil {
		return "", o, err
	}
	err = supervised(r.home, func(s *clone.Client) error {
		if err := s.ClearEmptied(ctx, dir); err != nil {
			return err
		}
		if r.mount {
			return s.CheckRestore(dir)
		}
		if dir, err = filepath.Abs(r.dir); err != nil {
			return err
		}
		return datadir.CheckUnused(dir)
	})
	if err != nil {
		return "", o, err
	}
	o, err = r.chooseOwner(dir)
	return dir, o, err
}

func (r *restore) chooseOwner(dir string) (owner, error) {
	o, err := ownerOf(dir)
	if err != nil || o.Owner != nil || !r.mount || os.Geteuid() != 0 {
		return o, err
	}
	account, err := clone.AccountOf("") // a mount's owner cannot be changed afterwards
	if err != nil {
		return o, fmt.Errorf("PostgreSQL cannot run as root: create %s first, for the account that will run the server", dir)
	}
	return owner{Owner: &datadir.Owner{UID: account.UID, GID: account.GID}}, nil
}

// mountNotes describe a new mount.
type mountNotes struct {
	all       []string
	unprinted []string // see restored
}

func (n *mountNotes) addUnprinted(note string) {
	n.all = append(n.all, note)
	n.unprinted = append(n.unprinted, note)
}

// mountTree mounts a planned directory, and returns what the user must know about it.
func (r *restore) mountTree(ctx context.Context, tree *datadir.Tree, dir string, o owner) (notes mountNotes, err error) {
	var registration pageapi.Mount
	err = supervised(r.home, func(s *clone.Client) error {
		registration, err = s.MountRestore(ctx, r.client, r.describeMount(dir, o), r.lineage, tree)
		return err
	})
	if err != nil {
		return notes, err
	}
	command := r.commandFor(dir)
	notes.addUnprinted(fmt.Sprintf("the data is stored in %s; after a reboot, %s mounts it again, and so does: %s --remount",
		clone.OverlayOf(dir), supervisorService(r.clones), command))
	if r.isCleanMove() && r.keepsLimit() { // so did its predecessor
		notes.addUnprinted(r.dependenceNote(command))
	} else {
		notes.all = append(notes.all, r.dependenceNote(command))
	}
	if r.standby { // it has nothing that its primary lacks
		return notes, nil
	}
	ctx, cancel := context.WithTimeout(ctx, clone.StoreWait) // a lost primary must come back even while the store is away
	defer cancel()
	switch err := r.client.AwaitMountStored(ctx, registration); {
	case errors.Is(err, pageapi.ErrNoObjectStore):
		notes.addUnprinted("the cluster has no object store, so the pages that have not arrived are only on the nodes")
	case err != nil && !overlay.Complete(clone.OverlayOf(dir)):
		warning := fmt.Sprintf("the server would not yet survive the loss of all nodes: %v", err)
		fmt.Fprintln(os.Stderr, "warning:", warning)
		r.warning = strings.TrimPrefix(r.warning+"; "+warning, "; ")
	}
	return notes, nil
}

// commandFor returns the beginning of a command that manages a mounted directory.
func (r *restore) commandFor(dir string) string {
	command := "everpage restore " + hint.Quote(dir)
	if r.clones != defaultClones() {
		command += " --clones " + hint.Quote(r.clones)
	}
	return command
}

// dependenceNote says for how long a new mount needs the nodes.
func (r *restore) dependenceNote(command string) string {
	size := values.Size(r.disk)
	switch {
	case r.keepLimit:
		return fmt.Sprintf("the standby stays within %s, also once promoted, and always depends on the nodes; to change that, run: %s --remount --disk SIZE", size, command)
	case r.keepsLimit():
		return fmt.Sprintf("the primary stays within %s and always depends on the nodes; to change that, run: %s --remount --disk SIZE", size, command)
	case r.disk > 0:
		return fmt.Sprintf("the standby stays within %s and always depends on the nodes; under Patroni, set its tags nofailover and nosync", size)
	}
	return fmt.Sprintf(`the server depends on the nodes for as long as "everpage status" lists it; after that, stop it at any time and run: %s --unmount`, command)
}

// mountedDirectory is what --remount and --unmount print.
type mountedDirectory struct {
	Dir     string   `json:"dir"`
	State   string   `json:"state"`
	Fetched int64    `json:"fetched,omitempty"`
	Total   int64    `json:"total,omitempty"`
	Limit   int64    `json:"limit,omitempty"`
	Problem string   `json:"problem,omitempty"`
	Left    []string `json:"left,omitempty"` // directories of an abandoned restore

	Salvage *datadir.Salvage `json:"salvage,omitempty"`
}

// The states of a mountedDirectory.
const (
	directoryDependent = "dependent" // mounted, and some pages are only on the nodes
	directoryComplete  = "complete"  // mounted, with all pages
	directoryOrdinary  = "ordinary"
	directoryAbandoned = "abandoned"
)

// manage runs --remount and --unmount, which need no node unless they salvage. Both succeed on an ordinary data directory, so that they can
// stay in a unit file.
func (r *restore) manage(cmd *cobra.Command) error {
	dir, err := realPath(r.dir)
	if err != nil {
		return err
	}
	o, err := ownerOf(clone.OverlayOf(dir))
	if err != nil {
		return err
	}
	var state clone.State
	err = supervised(r.home, func(s *clone.Client) error {
		name, err := s.FindRestore(cmd.Context(), r.describeMount(dir, o))
		if err != nil {
			return err
		}
		switch {
		case r.salvage:
			state, err = s.Salvage(cmd.Context(), name)
		case r.unmount:
			state, err = s.Unmount(cmd.Context(), name, r.force)
		default:
			state, err = r.mountAgain(cmd, s, name)
		}
		return err
	})
	_, ended := errors.AsType[*clone.NotFoundError](err) // the supervisor has just moved it into place
	unknown := ended || errors.Is(err, clone.ErrNotMounted)
	_, overlayErr := os.Lstat(clone.OverlayOf(dir))
	v := mountedDirectory{Dir: dir}
	switch {
	case unknown && overlay.Complete(dir):
		v.State = directoryOrdinary
	case unknown:
		return pageapi.Errorf(pageapi.NotFound, "%s is neither a mounted restore nor a data directory", dir)
	case err != nil:
		return err
	case errors.Is(overlayErr, fs.ErrNotExist) && overlay.Complete(dir):
		v.State, v.Problem = directoryOrdinary, strings.Join(state.Notes, "; ")
		v.Salvage = state.Salvage
	case r.unmount:
		v.State, v.Problem = directoryAbandoned, strings.Join(state.Notes, "; ")
		v.Left = leftovers(state.Clone)
	case state.Complete:
		v.State = directoryComplete
	case state.State == clone.Lost:
		return pageapi.Errorf(pageapi.OutOfWindow, "%s is mounted, but %s", dir, state.Problem)
	default:
		v.State, v.Fetched, v.Total, v.Problem = directoryDependent, state.Fetched, state.Total, state.Problem
	}
	if r.remount {
		if err := r.checkStanding(cmd.Context(), &v, state.Clone); err != nil {
			return err
		}
		if v.Limit, err = r.applyLimit(cmd.Context(), v, state.Clone); err != nil {
			return err
		}
	}
	if err := r.g.print(cmd.OutOrStdout(), v, v.print); err != nil {
		return err
	}
	return salvageError(v.Salvage)
}

// checkStanding refuses a primary that a take-over has replaced, or adds a warning if that is allowed.
func (r *restore) checkStanding(ctx context.Context, v *mountedDirectory, entry *clone.Clone) error {
	if v.State != directoryDependent {
		return nil
	}
	home, err := r.home()
	if err != nil {
		return err
	}
	warning, err := home.CheckStanding(ctx, entry, r.allowReplaced)
	v.Problem = target.JoinNotes(warning, v.Problem)
	return err
}

// mountAgain makes a restore available. If --server has its pages, it waits for the supervisor to notice that too.
func (r *restore) mountAgain(cmd *cobra.Command, s *clone.Client, name string) (clone.State, error) {
	redirected, err := redirectClone(cmd, r.g, r.home, name)
	if err != nil {
		return clone.State{}, err
	}
	noticing, cancel := context.WithTimeout(cmd.Context(), 10*time.Second)
	defer cancel()
	for {
		state, err := s.Start(cmd.Context(), name)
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

func (v mountedDirectory) print(w io.Writer) error {
	text := map[string]string{
		directoryDependent: "is mounted and depends on the nodes",
		directoryComplete:  "is mounted and has all pages",
		directoryOrdinary:  "is an ordinary data directory",
		directoryAbandoned: "was given up",
	}[v.State]
	if len(v.Left) > 0 {
		text += "; no server can start on what is left, which you can delete: " + strings.Join(v.Left, ", ")
	}
	if v.Total > 0 {
		text += " for " + values.Size(v.Total-v.Fetched)
	}
	if v.Limit > 0 {
		text += "; its limit is " + values.Size(v.Limit)
	} else if v.Total > 0 {
		text += " of " + values.Size(v.Total)
	}
	if v.Problem != "" {
		text += "\nwarning: " + v.Problem
	}
	printSalvage(w, v.Salvage)
	_, err := fmt.Fprintln(w, v.Dir, text)
	return err
}
