package overlay

import (
	"context"
	"encoding/json"
	"errors"
	"os"

	"everpage/pageapi/datadir"
)

// Create writes a tree without its relation pages. dir must be absent or empty. Unless the overlay is disposable, the
// caller must sync it before it is relied on. owner is as in datadir.WriteOptions.
func Create(ctx context.Context, t *datadir.Tree, from Origin, dir string, owner *datadir.Owner) error {
	if err := writeHead(ctx, t, from, dir, owner); err != nil {
		return err
	}
	return writeRest(ctx, t, dir, owner)
}

// writeHead is the first half of Create: it writes the configuration, pg_control and the origin.
func writeHead(ctx context.Context, t *datadir.Tree, from Origin, dir string, owner *datadir.Owner) error {
	part, control := t.Head()
	if err := datadir.Write(ctx, part, dir, datadir.WriteOptions{Owner: owner, Unsynced: true}); err != nil {
		return err
	}
	content := make([]byte, control.Size)
	if _, err := control.ReadAt(ctx, content, 0); err != nil {
		return err
	}
	from.LSN, from.Major, from.Checksums = t.At, t.Major, t.Checksums
	from.Tablespaces = t.Tablespaces()
	from.Format = logFormat
	origin, err := json.MarshalIndent(from, "", "  ")
	if err != nil {
		return err
	}
	disk, err := openDisk(dir)
	if err != nil {
		return err
	}
	err = writeMeta(unsyncedDisk{disk}, content, origin, owner)
	if err == nil && !from.Mode().Syncs() {
		err = replaceFile(unsyncedDisk{disk}, stateFile, newState())
	}
	return errors.Join(err, disk.close())
}

// writeMeta writes the folder of a new overlay, but for the list of relations. What ReadOrigin reads comes last.
func writeMeta(d disk, control, origin []byte, owner *datadir.Owner) error {
	if err := errors.Join(d.mkdir(metaDir, 0o700), d.mkdir(pagesDir, 0o700), d.syncDir("."), replaceFile(d, endsFile, nil), replaceFile(d, controlFile, control)); err != nil {
		return err
	}
	if owner != nil { // the server reads it, and finds it in its place once all pages are local
		if err := d.chown(controlFile, owner.UID, owner.GID); err != nil {
			return err
		}
	}
	return replaceFile(d, originFile, origin)
}

// writeRest is the second half of Create: it writes the other files, and last the list of relations.
func writeRest(ctx context.Context, t *datadir.Tree, dir string, owner *datadir.Owner) error {
	origin, err := ReadOrigin(dir)
	if err != nil {
		return err
	}
	// Each flush of a disposable overlay searches the rest of its segment, except for the holes.
	o := datadir.WriteOptions{Owner: owner, Unsynced: true, Sparse: !origin.Mode().Syncs()}
	if err := datadir.Write(ctx, t.Rest(), dir, o); err != nil {
		return err
	}
	if owner == nil {
		owner = &datadir.Owner{UID: os.Geteuid(), GID: os.Getegid()}
	}
	for _, location := range t.Tablespaces() {
		if err := hideTablespace(location, t.Major, owner.UID, owner.GID); err != nil {
			return err
		}
	}
	disk, err := openOwned(dir, owner.UID)
	if err != nil {
		return err
	}
	rels := relations{t.Major, t.Forks}
	return errors.Join(replaceFile(unsyncedDisk{disk}, relationsFile, rels.encode()), disk.close())
}
