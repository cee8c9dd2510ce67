package restore

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/restore/replace"
	"everpage/cmd/internal/hint"
	"everpage/pageapi/datadir"
	"everpage/pageapi/fusefs"
	"everpage/wal/pg"
)

// This file has what restore does differently with --replace, where the directory may hold a stopped server.

// besideServer returns a command that runs where the server's files are.
func (r *Restore) besideServer(command string) string {
	if r.ComposeService == "" {
		return command
	}
	return "docker compose run --rm " + hint.Quote(r.ComposeService) + " " + command
}

// adviseOnServer adds the next step to a refusal because of a server that is, or may be, running.
func (r *Restore) adviseOnServer(err error) error {
	inUse, ok := errors.AsType[*replace.InUseError](err)
	if !ok {
		return err
	}
	stop := "stop it first"
	if r.ComposeService != "" {
		stop += ": docker compose stop " + hint.Quote(r.ComposeService)
	}
	if inUse.Doubt == nil {
		return fmt.Errorf("%w; %s", err, stop)
	}
	return fmt.Errorf("%w; %s\nIf it is stopped and the file remains, remove that: %s", err, stop, r.besideServer("rm "+hint.Quote(inUse.PIDFile)))
}

// checkReplacedIsNotAhead refuses to pass off a state as the latest if the old files have a later checkpoint, as they do
// when the server ran while no node did. A damaged directory may have no readable pg_control, and then proves nothing.
func (r *Restore) checkReplacedIsNotAhead(history *pg.ControlFile, latest pg.LSN) error {
	if r.replaced == nil || !r.purpose.Latest {
		return nil
	}
	old, err := clone.ReadControl(r.replaced.Path())
	if err != nil {
		return nil
	}
	if old.SystemID != history.SystemID || old.Copy.Timeline != history.Copy.Timeline || old.CheckPoint <= latest {
		return nil
	}
	return fmt.Errorf("the server in %s has written WAL up to %s, but the nodes have received it only up to %s; "+
		"run that server until they have caught up, or accept the loss of later commits with --lsn %[3]s", r.replaced.Path(), old.CheckPoint, latest)
}

// replacingTablespaces places unmapped tablespaces beside the directory, apart from those of the files that are kept.
// Beside a mount point, they would be outside the volume, and a container would take them with it.
func (r *Restore) replacingTablespaces() func(datadir.Tablespace) (string, error) {
	beside := datadir.TablespacesBeside(r.replaced.UniquePath(), r.Relocations)
	return func(t datadir.Tablespace) (string, error) {
		if _, mapped := r.Relocations[filepath.Clean(t.Location)]; mapped {
			return beside(t)
		}
		if isPoint, _ := fusefs.IsMountPoint(r.replaced.Path()); isPoint { // only Linux can tell
			return "", fmt.Errorf("%s is a mount point, so tablespace %d needs a place on a volume: add --tablespace-mapping %s=NEW",
				r.replaced.Path(), t.Oid, t.Location)
		}
		return beside(t)
	}
}

// replaceWith writes a planned directory, and moves it into place. It returns where the former files are kept.
func (r *Restore) replaceWith(ctx context.Context, tree *datadir.Tree, o owner) (kept string, err error) {
	err = r.copyTree(ctx, tree, r.replaced.Staging(), o)
	if incomplete, ok := errors.AsType[*datadir.IncompleteError](err); ok {
		return "", fmt.Errorf("%w; nothing in %s was replaced", incomplete.Err, r.replaced.Path())
	}
	if err != nil {
		return "", err
	}
	return r.replaced.Commit()
}

// keptNote says where the former files are, and how to remove them.
func (r *Restore) keptNote(kept string) string {
	return fmt.Sprintf("the former files are kept in %s; once you no longer need them, run: %s", kept, r.besideServer("rm -r "+hint.Quote(kept)))
}

// Claim holds the directory of Replace while it calls run, which may then look at the target and the cluster.
// Whatever fails afterwards, a
// container's entrypoint finds no empty directory, in which it would create a server.
func (r *Restore) Claim(run func() error) error {
	dir, err := RealPath(r.Dir)
	if err != nil {
		return err
	}
	if datadir.CheckEmpty(clone.OverlayOf(dir)) != nil {
		return fmt.Errorf("%s is a mounted restore, whose files cannot be moved; first run: %s --unmount", dir, r.commandFor(dir))
	}
	o, err := ownerOf(dir)
	if err != nil {
		return err
	}
	r.replaced, err = replace.Open(dir, o.Owner)
	if err != nil {
		return r.adviseOnServer(err)
	}
	err = run()
	return errors.Join(r.adviseOnServer(err), r.replaced.Close())
}
