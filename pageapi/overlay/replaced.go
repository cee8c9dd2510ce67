package overlay

import (
	"errors"
	"io/fs"
	"os"
	"path"

	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// An overlay remembers that another primary has replaced its server, so that it knows this even without the nodes. The
// mount writes replacedFile, and a command writes allowedFile.
const (
	replacedFile = metaDir + "/replaced"
	allowedFile  = metaDir + "/allow-replaced"
)

// SetReplaced durably records whether another primary has replaced the overlay's server.
func (d *Dir) SetReplaced(replaced bool) error {
	if replaced {
		return replaceFile(d.disk, replacedFile, nil)
	}
	if err := ignoreMissing(d.disk.remove(replacedFile)); err != nil {
		return err
	}
	return d.disk.syncDir(metaDir)
}

// Replaced returns what SetReplaced has recorded for an overlay, which another process may have open.
func Replaced(dir string) bool { return exists(dir, replacedFile) }

// AllowReplaced records that a server may run on an overlay although it was replaced. uid is the overlay's owner.
func AllowReplaced(dir string, uid int) error { return replaceOwned(dir, uid, allowedFile, nil) }

// ForbidReplaced undoes AllowReplaced.
func (d *Dir) ForbidReplaced() error { return ignoreMissing(d.disk.remove(allowedFile)) }

// ReplacedAllowed reports whether AllowReplaced is in force.
func ReplacedAllowed(dir string) bool { return exists(dir, allowedFile) }

// StartsInRecovery reports whether a server on an overlay would start as a standby, or recover from an archive.
func StartsInRecovery(dir string) bool {
	return exists(dir, "standby.signal") || exists(dir, "recovery.signal")
}

func exists(dir, name string) bool {
	_, err := os.Lstat(path.Join(dir, name))
	return err == nil
}

// ReadControl is [Dir.Control] for an overlay that another process may have open.
func ReadControl(dir string) (pg.ControlFile, error) {
	d, err := openDisk(dir)
	if err != nil {
		return pg.ControlFile{}, err
	}
	defer d.close()
	content, err := readFile(d, controlFile)
	if errors.Is(err, fs.ErrNotExist) {
		content, err = readFile(d, datadir.ControlPath)
	}
	if err != nil {
		return pg.ControlFile{}, err
	}
	return pg.ReadControl(content)
}
