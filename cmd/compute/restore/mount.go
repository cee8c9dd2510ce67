package restore

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"everpage/cmd/compute/clone"
	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/values"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/overlay"
)

// RealPath returns the absolute path of a directory without symbolic links, as the kernel names a mount point. The
// directory need not exist, and may be a mount whose process is dead.
func RealPath(dir string) (string, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	if resolved, err := filepath.EvalSymlinks(dir); err == nil || dir == filepath.Dir(dir) {
		return resolved, err
	}
	parent, err := RealPath(filepath.Dir(dir))
	return filepath.Join(parent, filepath.Base(dir)), err
}

// describeMount returns the directory that is to be mounted for an owner.
func (r *Restore) describeMount(dir string, o owner) clone.Restore {
	account := clone.Account{UID: os.Geteuid(), GID: os.Getegid()}
	if o.Owner != nil {
		account = clone.Account{UID: o.UID, GID: o.GID}
	}
	m := r.Mounted(dir, account, strings.Split(r.Server, ","), r.Access)
	if r.succession != nil {
		m.MountID = r.succession.mountID
	}
	return m
}

// prepare checks the directory before a timeline is reserved for it, and returns its path and owner.
func (r *Restore) prepare(ctx context.Context) (dir string, o owner, err error) {
	if r.Replace { // Claim has checked it
		o, err = ownerOf(r.replaced.Path())
		return r.replaced.Path(), o, err
	}
	if dir, err = RealPath(r.Dir); err != nil {
		return "", o, err
	}
	err = r.supervised(func(s *clone.Client) error {
		if err := s.ClearEmptied(ctx, dir); err != nil {
			return err
		}
		if r.Mount {
			return s.CheckRestore(dir)
		}
		if dir, err = filepath.Abs(r.Dir); err != nil {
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

func (r *Restore) chooseOwner(dir string) (owner, error) {
	o, err := ownerOf(dir)
	if err != nil || o.Owner != nil || !r.Mount || os.Geteuid() != 0 {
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
	unprinted []string // see Result
}

func (n *mountNotes) addUnprinted(note string) {
	n.all = append(n.all, note)
	n.unprinted = append(n.unprinted, note)
}

// mountTree mounts a planned directory, and returns what the user must know about it.
func (r *Restore) mountTree(ctx context.Context, tree *datadir.Tree, dir string, o owner) (notes mountNotes, err error) {
	var registration pageapi.Mount
	err = r.supervised(func(s *clone.Client) error {
		registration, err = s.MountRestore(ctx, r.Client, r.describeMount(dir, o), r.lineage, tree)
		return err
	})
	if err != nil {
		return notes, err
	}
	command := r.commandFor(dir)
	notes.addUnprinted(fmt.Sprintf("the data is stored in %s; after a reboot, %s mounts it again, and so does: %s --remount",
		clone.OverlayOf(dir), r.SupervisorService, command))
	if r.isCleanMove() && r.Mode.EvictsAsPrimary() { // so did its predecessor
		notes.addUnprinted(r.dependenceNote(command))
	} else {
		notes.all = append(notes.all, r.dependenceNote(command))
	}
	if r.Standby { // it has nothing that its primary lacks
		return notes, nil
	}
	ctx, cancel := context.WithTimeout(ctx, clone.StoreWait) // a lost primary must come back even while the store is away
	defer cancel()
	switch err := r.Client.AwaitMountStored(ctx, registration); {
	case errors.Is(err, pageapi.ErrNoObjectStore):
		notes.addUnprinted("the cluster has no object store, so the pages that have not arrived are only on the nodes")
	case err != nil && !overlay.Complete(clone.OverlayOf(dir)):
		warning := fmt.Sprintf("the server would not yet survive the loss of all nodes: %v", err)
		fmt.Fprintln(r.Messages, "warning:", warning)
		r.warning = strings.TrimPrefix(r.warning+"; "+warning, "; ")
	}
	return notes, nil
}

// commandFor returns the beginning of a command that manages a mounted directory.
func (r *Restore) commandFor(dir string) string {
	return "everpage restore " + hint.Quote(dir) + r.HomeFlag
}

// dependenceNote says for how long a new mount needs the nodes.
func (r *Restore) dependenceNote(command string) string {
	size := values.Size(r.Disk)
	switch {
	case r.Standby && r.Mode.EvictsAsPrimary():
		return fmt.Sprintf("the standby stays within %s, also once promoted, and always depends on the nodes; to change that, run: %s --remount --disk SIZE", size, command)
	case r.Mode.EvictsAsPrimary():
		return fmt.Sprintf("the primary stays within %s and always depends on the nodes; to change that, run: %s --remount --disk SIZE", size, command)
	case r.Disk > 0:
		return fmt.Sprintf("the standby stays within %s and always depends on the nodes; under Patroni, set its tags nofailover and nosync", size)
	}
	return fmt.Sprintf(`the server depends on the nodes for as long as "everpage status" lists it; after that, stop it at any time and run: %s --unmount`, command)
}
