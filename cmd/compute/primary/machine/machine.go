// Package machine has the directories and the servers of "everpage primary" on this machine. All of it is below one directory:
//
//	everpage-primary   marks it as ours, and is locked by the running agent
//	held               exists once a directory that the nodes have followed was deleted
//	data               a link to the last data directory
//	data-ID            a mounted data directory, with data-ID.everpage, data-ID.wal, data-ID.tablespaces and the mountserver.SideFiles
//	logs               those of replaced servers, by the ID of their directory
//	trial, probe       copies of the configuration, while they are checked
//	mounts             the logs and process IDs of the mounts, which are children of this process
//	seed               a new database, until the nodes have its base backup
//	client.pem         the certificate that a token was redeemed for
//	password           the superuser's, unless the user has given one
package machine

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"everpage/cluster/link"
	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/mountserver"
	"everpage/cmd/compute/primary"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/fusefs"
	"everpage/pageapi/overlay"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

const (
	heldFile     = "held"
	currentLink  = mountserver.CurrentLink
	dataPrefix   = "data-"
	homeDir      = "mounts"
	seedDir      = "seed"
	passwordFile = "password"

	// MarkerFile marks a directory as one of "everpage primary".
	MarkerFile = "everpage-primary"
	// CertificateFile is where the certificate of a token belongs.
	CertificateFile = "client.pem"
)

// Config describes a machine.
type Config struct {
	Dir       string   // absolute, without symbolic links
	Disk      int64    // the limit of a data directory
	Address   string   // that is advertised
	HostNames []string // by which clients may know the database
	Account   clone.Account
	Bin       string // of PostgreSQL; empty: wherever it is installed
	// Memory returns the bytes that the server and its mount may use now.
	Memory  func() int64
	Locale  string   // of a new database; empty: that of the environment
	Options []string // of postgres; see CheckOptions

	PasswordFile string // of the superuser of a new database; empty: one is generated

	Program string // this binary
	Servers []string
	Access  link.Access
	// Upload brings the object store up to date with a source.
	Upload func(context.Context, *pageapi.Client) error

	Output io.Writer // gets the log of the server
	Log    *slog.Logger
}

// Machine implements primary.Machine.
type Machine struct {
	Config
	marker *os.File
	mounts *clone.ChildMounts

	acceptedBy string // the last directory of executables that has accepted Options
	hasSeeded  bool   // the next directory is the first of a database that this process has created

	mu sync.Mutex // serializes unmounting and the removal of directories
}

// Open takes possession of a directory that is empty, absent or ours, and ends the servers that a killed agent has left there.
func Open(ctx context.Context, c Config) (*Machine, error) {
	m := &Machine{Config: c}
	m.mounts = &clone.ChildMounts{Home: clone.Home(m.path(homeDir)), Program: c.Program, Log: c.Log}
	if c.Bin != "" {
		if _, err := clone.NewestServer(ctx, c.Bin); err != nil {
			return nil, fmt.Errorf("%w: --pg-bin: %w", primary.ErrOptions, err)
		}
	}
	if err := clone.CanMount(); err != nil {
		return nil, fmt.Errorf("cannot mount on this machine: %w", err)
	}
	if err := m.claim(); err != nil {
		return nil, err
	}
	if err := m.checkWritable(); err != nil {
		return nil, errors.Join(err, m.marker.Close())
	}
	if err := m.clearLeftovers(ctx); err != nil {
		return nil, errors.Join(err, m.marker.Close())
	}
	return m, nil
}

// claim leaves the directory with this process's account, so that the server's cannot redirect what root does there.
func (m *Machine) claim() error {
	marker := m.path(MarkerFile)
	if _, err := os.Lstat(marker); err != nil {
		if err := datadir.CheckUnused(m.Dir); err != nil {
			return fmt.Errorf(`%s is neither empty nor a directory of "everpage primary": specify a new one. `+
				`To move an existing database here, see "everpage history hand-over --help"`, m.Dir)
		}
		if err := os.MkdirAll(m.Dir, 0o755); err != nil {
			return err
		}
	}
	if os.Geteuid() == 0 {
		if err := errors.Join(os.Chown(m.Dir, 0, 0), os.Chmod(m.Dir, 0o755)); err != nil {
			return err
		}
	}
	f, err := os.OpenFile(marker, os.O_CREATE|os.O_RDWR|syscall.O_NOFOLLOW, 0o600)
	if err != nil {
		return err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return errors.Join(fmt.Errorf(`another "everpage primary" is running in %s`, m.Dir), f.Close())
	}
	m.marker = f
	return disk.Sync(m.Dir)
}

// checkWritable fails unless a directory can be made for the server's account.
func (m *Machine) checkWritable() error {
	dir := m.path(trialDir)
	if err := m.deleteFiles(dir); err != nil {
		return err
	}
	if err := m.Account.Owner().Claim(dir); err != nil {
		return fmt.Errorf("as root, %s must be below directories that only root may change and that %s may enter, such as /var/lib: %w", m.Dir, m.Account.Name, err)
	}
	return os.Remove(dir)
}

func (m *Machine) clearLeftovers(ctx context.Context) error {
	if err := os.RemoveAll(m.path(seedDir)); err != nil {
		return err
	}
	directories, err := m.Directories()
	if err != nil {
		return err
	}
	for _, d := range directories {
		if err := m.mounts.KillServers(ctx, m.dataDir(d.ID)); err != nil {
			return err
		}
	}
	return m.mounts.EndAll(ctx) // they may run an earlier release
}

// Close unmounts all directories. No server may be running.
func (m *Machine) Close(ctx context.Context) error {
	return errors.Join(m.unmountAll(ctx), m.marker.Close())
}

func (m *Machine) path(name string) string  { return filepath.Join(m.Dir, name) }
func (m *Machine) dataDir(id string) string { return m.path(dataPrefix + id) }

func (m *Machine) unmountAll(ctx context.Context) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mounts.EndAll(ctx)
}

// Deliver implements primary.Machine. A mount delivers before it ends.
func (m *Machine) Deliver(ctx context.Context, id string) (pg.LSN, error) {
	shutdown := m.shutdownOf(id)
	if shutdown == 0 {
		return 0, nil
	}
	packed := make(chan error, 1)
	go func() { packed <- m.packUnlogged(m.dataDir(id)) }()
	var err error
	select {
	case err = <-packed:
	case <-time.After(packTimeout): // it fails with the mount
		err = errors.New("the nodes have not taken the unlogged relations")
	}
	return shutdown, errors.Join(err, m.unmountAll(ctx))
}

// packTimeout bounds how long the unlogged relations delay a successor.
const packTimeout = 30 * time.Second

// Retire implements primary.Machine.
func (m *Machine) Retire(ctx context.Context, id string) error {
	if err := m.unmountAll(ctx); err != nil || m.shutdownOf(id) == 0 {
		return err
	}
	return overlay.Seal(clone.OverlayOf(m.dataDir(id)), m.Account.UID)
}

// Directories implements primary.Machine. It includes those that were not finished.
func (m *Machine) Directories() (list []primary.Directory, _ error) {
	entries, err := os.ReadDir(m.Dir)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		name, _, _ := strings.Cut(e.Name(), ".")
		id, isData := strings.CutPrefix(name, dataPrefix)
		isListed := slices.ContainsFunc(list, func(d primary.Directory) bool { return d.ID == id })
		if isData && !isListed && datadir.TakeOverID.MatchString(id) {
			d, err := m.describe(id)
			if err != nil {
				return nil, err
			}
			list = append(list, d)
		}
	}
	return list, nil
}

func (m *Machine) describe(id string) (primary.Directory, error) {
	followed, err := mountserver.ReadFollowed(m.dataDir(id))
	d := primary.Directory{ID: id, Cluster: followed.Cluster, Timeline: followed.Timeline, Fork: followed.Fork}
	if !overlay.Disposed(clone.OverlayOf(m.dataDir(id))) {
		d.Shutdown = m.shutdownOf(id)
	}
	return d, err
}

// shutdownOf returns the shutdown checkpoint in a directory's pg_control, or 0. That file may be all that a crash has left.
func (m *Machine) shutdownOf(id string) pg.LSN {
	stored := clone.OverlayOf(m.dataDir(id))
	control, err := overlay.ReadControl(stored)
	if err != nil || control.State != pg.DBShutdowned || !overlay.Usable(stored) || overlay.StartsInRecovery(stored) {
		return 0
	}
	return control.CheckPoint
}

// HasHeldDatabase implements primary.Machine.
func (m *Machine) HasHeldDatabase() bool {
	if _, err := os.Lstat(m.path(heldFile)); !errors.Is(err, fs.ErrNotExist) {
		return true
	}
	directories, err := m.Directories()
	return err != nil || slices.ContainsFunc(directories, func(d primary.Directory) bool { return d.Cluster != "" })
}

// makeRoom deletes the pages of directories that can never be mounted again, if the disk is short of space. They keep their WAL
// and their logs until they are removed. No server may be running.
func (m *Machine) makeRoom() error {
	free, err := disk.Free(m.Dir)
	if err != nil || int64(free) >= m.Disk {
		return err
	}
	directories, err := m.Directories()
	for _, d := range directories {
		if stored := clone.OverlayOf(m.dataDir(d.ID)); overlay.Disposed(stored) {
			err = errors.Join(err, overlay.DeletePages(stored, m.Account.UID))
		}
	}
	return err
}

// markHeld keeps HasHeldDatabase true once a directory that was followed is deleted.
func (m *Machine) markHeld(dir string) error {
	followed, err := mountserver.ReadFollowed(dir)
	if err == nil && followed.Cluster == "" {
		return nil
	}
	return disk.Replace(m.path(heldFile), []byte("This directory has held a database, so --create makes no other one here.\n"))
}

// Remove implements primary.Machine.
func (m *Machine) Remove(ctx context.Context, id string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	dir := m.dataDir(id)
	if err := m.mounts.Abandon(ctx, dir); err != nil {
		return err
	}
	if target, _ := os.Readlink(m.path(currentLink)); target == filepath.Base(dir) {
		if err := os.Remove(m.path(currentLink)); err != nil {
			return err
		}
	}
	if err := m.markHeld(dir); err != nil {
		return err
	}
	if err := m.saveLogs(id); err != nil {
		m.Log.Warn("could not keep the logs of a replaced server", "error", err)
	}
	m.Log.Info("deleting a replaced directory", "directory", id)
	return m.deleteFiles(dir)
}

// deleteFiles includes those that the mount has kept in the location of a tablespace.
func (m *Machine) deleteFiles(dir string) error {
	if err := overlay.DeleteTablespaces(clone.OverlayOf(dir), m.Account.UID); err != nil {
		m.Log.Warn("could not delete the files of a tablespace", "error", err)
	}
	var errs []error
	for _, path := range append([]string{clone.OverlayOf(dir), dir + ".tablespaces", fusefs.WALPoint(dir), dir}, mountserver.SideFiles(dir)...) {
		errs = append(errs, os.RemoveAll(path))
	}
	return errors.Join(errs...)
}
