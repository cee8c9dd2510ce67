package replay

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sync/errgroup"

	"everpage/wal/pg"
)

var (
	// walDirs hold a backup's own WAL, which is verified like the archive's before the server sees it.
	walDirs = []string{"pg_wal", "barman_wal"}
	// excluded entries of a data directory are useless to the standby, or would direct it elsewhere.
	excluded = strings.Fields(`backup_manifest log pg_log lost+found pg_dynshmem pg_replslot pg_stat_tmp postmaster.opts
		postmaster.pid promote recovery.conf recovery.signal standby.signal tablespace_map`)
	// requiredDirs may be missing, because some tools omit empty directories.
	requiredDirs = strings.Fields(`pg_commit_ts pg_dynshmem pg_logical/mappings pg_logical/snapshots pg_notify pg_replslot
		pg_serial pg_snapshots pg_stat pg_stat_tmp pg_subtrans pg_tblspc pg_twophase`)

	serverData = regexp.MustCompile(`^(tablespaces|data/(base|global|pg_[a-z_]+))(/|$)`)
	mainFork   = regexp.MustCompile(`/\d+/\d+(\.\d+)?$`)
)

// copyPlan lists what to copy from a backup.
type copyPlan struct {
	entries     []copyEntry
	tablespaces []string // OIDs
	size        int64
	version     fs.FileInfo // of PG_VERSION, whose owner is the backup's
	snapshot    bool
}

type copyEntry struct {
	from, to string // to is relative to the work directory
	info     fs.FileInfo
	linked   bool // it is reached through a link, which may lead out of the backup
}

func planCopy(b *backup) (*copyPlan, error) {
	p := &copyPlan{snapshot: b.snapshot}
	dirs, err := b.tablespaces()
	if err == nil {
		p.version, err = os.Lstat(filepath.Join(b.dir, "PG_VERSION"))
	}
	if err != nil {
		return nil, err
	}
	version := b.control.Major.TablespaceVersionDir()
	for oid, dir := range dirs {
		if inUse(dir, "pg_tblspc/"+oid) {
			return nil, fmt.Errorf("tablespace %s is not part of the backup: %s belongs to a running server", oid, dir)
		}
		if err := p.add(filepath.Join(dir, version), filepath.Join("tablespaces", oid, version), true); err != nil {
			return nil, fmt.Errorf("could not read tablespace %s: %w", oid, err)
		}
		p.tablespaces = append(p.tablespaces, oid)
	}
	return p, p.add(b.dir, "data", false)
}

// add plans a file or a tree. Links to data and configuration are replaced by their targets, and others are omitted.
func (p *copyPlan) add(from, to string, linked bool) error {
	info, err := os.Stat(from)
	if err != nil || !info.IsDir() && !info.Mode().IsRegular() {
		return err
	}
	p.entries, p.size = append(p.entries, copyEntry{from, to, info, linked}), p.size+info.Size()
	if !info.IsDir() {
		return nil
	}
	children, err := os.ReadDir(from)
	for _, e := range children {
		name, link := e.Name(), e.Type() == fs.ModeSymlink
		switch {
		case err != nil:
		case to == "data" && (slices.Contains(excluded, name) || slices.Contains(walDirs, name)), name == "pgsql_tmp":
		case to == "data/pg_tblspc" && slices.Contains(p.tablespaces, name):
		case !link, serverData.MatchString(to + "/" + name), strings.Contains(name, "conf") && exists(from, name):
			err = p.add(filepath.Join(from, name), to+"/"+name, linked || link)
		}
	}
	return err
}

// run copies a backup that is consistent at the LSN end.
func (p *copyPlan) run(ctx context.Context, w *workDir, end pg.LSN, report func(Progress)) error {
	copying, running := errgroup.WithContext(ctx)
	copying.SetLimit(4)
	progress := Progress{Phase: Copying, Total: p.size}
	for _, e := range p.entries {
		if running.Err() != nil {
			break
		}
		copying.Go(func() error { return p.copy(e, w, end) })
		progress.Copied += e.info.Size()
		report(progress)
	}
	return cmp.Or(copying.Wait(), context.Cause(ctx), w.linkTablespaces())
}

func (p *copyPlan) copy(e copyEntry, w *workDir, end pg.LSN) error {
	if e.info.IsDir() {
		return w.mkdirs(e.to)
	}
	f, err := os.Open(e.from)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	elsewhere := e.linked || !os.SameFile(info, e.info)
	if elsewhere && !mayRead(stat(p.version), stat(info)) {
		return fmt.Errorf("%s leads to a file that the owner of the backup may not read", e.from)
	}
	if err := w.write(e.to, f, e.info.Size()); err != nil {
		return err
	}
	// A link may lead to a stopped server, or to one on another machine. A snapshot may be of several volumes that were
	// not frozen together. Redo would silently skip their newer pages.
	if (!e.linked && !p.snapshot) || !mainFork.MatchString(e.to) {
		return nil
	}
	newer, err := findNewerPage(io.NewSectionReader(f, 0, e.info.Size()), end)
	switch {
	case err != nil:
		return fmt.Errorf("could not read %s: %w", e.from, err)
	case newer == 0:
		return nil
	case p.snapshot:
		return fmt.Errorf("the snapshot is not atomic: %s was modified at %s, after the snapshot's WAL ends", e.from, newer)
	}
	return fmt.Errorf("%s is not part of the backup: it was modified at %s, after the backup ended", e.from, newer)
}

// findNewerPage returns the LSN of a page that is later than end, or 0.
func findNewerPage(file *io.SectionReader, end pg.LSN) (pg.LSN, error) {
	pages := bufio.NewReaderSize(file, 16*pg.BlockSize)
	page := make(pg.Page, pg.BlockSize)
	for range file.Size() / pg.BlockSize {
		if _, err := io.ReadFull(pages, page); err != nil {
			return 0, err
		}
		if page.Valid() && page.LSN() > end {
			return page.LSN(), nil
		}
	}
	return 0, nil
}

func mayRead(user, file *syscall.Stat_t) bool {
	return user.Uid == 0 || user.Uid == file.Uid || user.Gid == file.Gid && file.Mode&0o040 != 0 || file.Mode&0o004 != 0
}

func (w *workDir) write(name string, content io.Reader, size int64) error {
	if err := cmp.Or(w.checkSpace(size), w.mkdirs(filepath.Dir(name))); err != nil {
		return err
	}
	f, err := os.OpenFile(w.path(name), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, content)
	return errors.Join(err, f.Close())
}

func (w *workDir) linkTablespaces() error {
	dirs, err := os.ReadDir(w.path("tablespaces"))
	for _, e := range dirs {
		err = errors.Join(err, w.mkdirs("data/pg_tblspc"), os.Symlink(w.path("tablespaces/"+e.Name()), w.path("data/pg_tblspc/"+e.Name())))
	}
	return err
}

// adopt checks that a backup restored into the work directory is confined to it, and moves its WAL aside.
func (w *workDir) adopt(b *backup) error {
	dirs, err := b.tablespaces()
	for oid, dir := range dirs {
		if !within(dir, w.path("")) || !exists(dir) {
			return fmt.Errorf("tablespace %s is missing from the backup", oid)
		}
	}
	for _, name := range excluded {
		err = errors.Join(err, os.RemoveAll(w.path("data/"+name)))
	}
	for _, name := range walDirs {
		if exists(b.dir, name) {
			err = errors.Join(err, os.Rename(w.path("data/"+name), w.path(name)))
		}
	}
	return errors.Join(err, filepath.WalkDir(w.path(""), func(path string, e fs.DirEntry, err error) error {
		if err == nil && e.Type() == fs.ModeSymlink && (!exists(path) || !within(path, w.path(""))) {
			return fmt.Errorf("the restored link %s leads out of the work directory", path)
		}
		return err
	}))
}

// makeStandby completes the copy.
func (w *workDir) makeStandby() error {
	err := errors.Join(os.WriteFile(w.path("data/standby.signal"), nil, 0o600), os.Chmod(w.path("data"), 0o700))
	for _, name := range requiredDirs {
		err = errors.Join(err, w.mkdirs("data/"+name))
	}
	return errors.Join(err, w.chown("data"), w.chown("tablespaces"), w.chown("run"), os.Chmod(w.path(""), 0o711))
}
