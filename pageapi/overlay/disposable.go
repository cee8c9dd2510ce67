package overlay

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"

	"everpage/cluster/mountmode"
	waldisk "everpage/wal/disk"
)

// A disposable overlay syncs nothing while it is open, so after a crash it is of no use. Its state is in one file:
//
//	absent       it is open, or was not closed
//	new BOOT-ID  it was created since this machine started, and has never been opened
//	closed       all of it has reached the kernel
//	sealed       all of it is durable
//
// It can be opened only while it is new or sealed.
const stateFile = metaDir + "/state"

var (
	closedState = []byte("closed\n")
	sealedState = []byte("sealed\n")
)

func newState() []byte {
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // any system that can mount has it
	return append([]byte("new "), boot...)
}

// Mode is mountmode.Plain for an overlay that is not registered.
func (o *Origin) Mode() mountmode.Mode {
	if o.Registration == nil {
		return mountmode.Plain
	}
	return o.Registration.Mode()
}

// ErrDisposed indicates that a disposable overlay may have lost writes.
var ErrDisposed = errors.New(`it is a directory of "everpage primary" that was not shut down cleanly, and may have lost writes; only a take-over can replace it`)

// Disposed reports whether an overlay is disposable, and neither new nor sealed.
func Disposed(dir string) bool {
	origin, err := ReadOrigin(dir)
	if err != nil || origin.Mode().Syncs() {
		return false
	}
	state, _ := os.ReadFile(path.Join(dir, stateFile)) // it is absent after a crash
	return !bytes.Equal(state, sealedState) && !bytes.Equal(state, newState())
}

// unseal removes the state before anything else is written. That of a new overlay needs no sync, as a crash voids it anyway.
func unseal(d disk) error {
	state, err := readFile(d, stateFile)
	if ignoreMissing(err) != nil {
		return err
	}
	isSealed := bytes.Equal(state, sealedState)
	if !isSealed && !bytes.Equal(state, newState()) {
		return ErrDisposed
	}
	if err := d.remove(stateFile); err != nil || !isSealed {
		return err
	}
	return d.syncDir(metaDir)
}

// Seal makes a disposable overlay of the account uid durable, so that it can be opened again. It must follow Close, by a
// process that has had its file system in use all the time. It fails with ErrDisposed if Close has not succeeded.
func Seal(dir string, uid int) error {
	origin, err := ReadOrigin(dir)
	if err != nil {
		return err
	}
	d, err := openOwned(dir, uid)
	if err != nil {
		return err
	}
	defer d.close()
	state, err := readFile(d, stateFile)
	if errors.Is(err, fs.ErrNotExist) || (err == nil && !bytes.Equal(state, closedState)) {
		return ErrDisposed
	}
	if err != nil {
		return err
	}
	for oid, location := range origin.Tablespaces {
		if err := waldisk.SyncAll(location); err != nil && !dropped(d, oid, err) {
			return err
		}
	}
	if err := waldisk.SyncAll(dir); err != nil {
		return err
	}
	return replaceFile(d, stateFile, sealedState)
}

// Dispose makes a disposable overlay of the account uid one that cannot be opened or sealed. It must not be open.
func Dispose(dir string, uid int) error {
	d, err := openOwned(dir, uid)
	if err != nil {
		return err
	}
	return errors.Join(ignoreMissing(d.remove(stateFile)), d.close())
}

// volatileDisk is that of a disposable overlay.
type volatileDisk struct {
	disk
	fail func(error) // is told that the disk has lost a write
}

type volatileFile struct {
	file
	fail func(error)
}

func (d volatileDisk) open(name string, flag int, mode fs.FileMode) (file, error) {
	f, err := d.disk.open(name, flag, mode)
	if err != nil {
		return nil, err
	}
	if !strings.HasPrefix(name, "pg_wal/") {
		f.disableReadAhead() // the kernel already reads ahead on the mount, and here would cache the holes of evicted pages
	}
	return volatileFile{f, d.fail}, nil
}

func (volatileDisk) syncDir(string) error { return nil }

func (f volatileFile) Sync() error               { return f.checkWritten() }
func (f volatileFile) syncData() error           { return f.checkWritten() }
func (f volatileFile) writeBack() error          { return f.checkWritten() }
func (volatileFile) startWriteback(int64, int64) {}

// ReadAt returns nothing that a failed writeback may have reverted.
func (f volatileFile) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.file.ReadAt(p, offset)
	if lost := f.checkWritten(); lost != nil {
		return 0, lost
	}
	return n, err
}

func (f volatileFile) checkWritten() error {
	err := f.writebackError()
	if err != nil {
		err = fmt.Errorf("the disk has lost a write: %w", err)
		f.fail(err)
	}
	return err
}

// Mode returns the overlay's mode.
func (d *Dir) Mode() mountmode.Mode { return d.origin.Mode() }

// Fail records that a write was lost after its writer had gone on, which ends the context of Intact.
func (d *Dir) Fail(cause error) { d.fail(cause) }

// DeleteTablespaces deletes what a closed overlay of the account uid has stored at the locations of its tablespaces.
func DeleteTablespaces(dir string, uid int) error {
	origin, err := ReadOrigin(dir)
	if err != nil { // then it has stored nothing elsewhere
		return nil
	}
	var errs []error
	for oid, location := range origin.Tablespaces {
		if !exists(dir, tablespaceLink(oid)) { // it was dropped, so another may have its location
			continue
		}
		d, err := openOwned(location, uid)
		if err == nil {
			err = errors.Join(d.(rootDisk).RemoveAll(metaDir), d.close())
		}
		errs = append(errs, ignoreMissing(err))
	}
	return errors.Join(errs...)
}

// DeletePages deletes all relations of an overlay that is Disposed, and not open.
func DeletePages(dir string, uid int) error {
	if err := errors.Join(CheckClosed(dir), DeleteTablespaces(dir, uid)); err != nil {
		return err
	}
	d, err := openOwned(dir, uid)
	if err != nil {
		return err
	}
	defer d.close()
	for _, name := range []string{"base", pagesDir, cacheFile, reserveFile} {
		if err := d.(rootDisk).RemoveAll(name); err != nil {
			return err
		}
	}
	return nil
}
