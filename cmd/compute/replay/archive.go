package replay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"everpage/cmd/internal/restorecmd"
	"everpage/wal"
	"everpage/wal/pg"
)

// archive reads WAL files from the user's archive, from the backup and from the primary.
type archive struct {
	work    *workDir
	system  System
	command restorecmd.Command
	primary *primary // nil unless the user has named it

	origins     []string // fromCommand and directories, in order of preference
	dirs        []string // glob patterns ending in %f, where the command may have its files
	lastSegment string   // according to the Repository
	known       string   // the last segment that the command returned

	probed pg.TimelineID // the newest timeline that was considered
}

// The origins other than directories.
const (
	fromCommand = "the restore command"
	fromPrimary = "the primary"
)

const barmanArchive = "../../../wals/*/%f" // relative to a backup's data directory

var commandDir = regexp.MustCompile(`[^\s'"<=]*%f`)

func newArchive(o *Options, w *workDir) *archive {
	a := &archive{work: w, command: restorecmd.Command{Text: o.RestoreCommand, Dir: w.alias + "/" + fetchDir, WorkDir: "."}}
	if o.RestoreCommand != "" {
		a.origins = []string{fromCommand}
		a.dirs = append(commandDir.FindAllString(o.RestoreCommand, -1), filepath.Join(o.Backup, barmanArchive))
	}
	if o.Repository != nil {
		a.lastSegment = o.Repository.LastSegment
	}
	return a
}

// addWALDirs adds the WAL that came with a backup.
func (a *archive) addWALDirs(parent string) {
	for _, name := range walDirs {
		a.origins = append(a.origins, filepath.Join(parent, name))
	}
}

// setSystem also writes a pg_control, by which pgBackRest selects the archive. The backup's own would not do: pgBackRest
// marks it as invalid without the backup_label.
func (a *archive) setSystem(s System) error {
	a.system = s
	a.command.SegmentSize = s.SegmentSize
	control := pg.ControlFile{Major: s.Major, SystemID: s.ID, WALSegmentSize: uint32(s.SegmentSize)}
	content, err := control.Encode()
	if err != nil {
		return err
	}
	path := filepath.Join(a.work.dir, fetchDir, controlFile)
	if err := os.WriteFile(path, content, 0o644); err != nil {
		return err
	}
	return os.Chmod(path, 0o644) // the command may change its account
}

// identify returns the system of a segment of any size.
func (a *archive) identify(ctx context.Context, name string) (System, error) {
	command := a.command
	command.SegmentSize = 0
	f, err := a.fetch(ctx, command, name)
	if err != nil {
		return System{}, err
	}
	defer f.Close()
	system, err := readSystem(f)
	if err != nil {
		return System{}, &DamagedError{name, err.Error()}
	}
	return system, nil
}

// fetch runs the restore command. If that changes to the server's account, as with runuser or sudo, it gets the directory
// of %p. It does not get it earlier, because that account could then make a command that runs as root follow a link.
func (a *archive) fetch(ctx context.Context, command restorecmd.Command, name string) (*os.File, error) {
	f, err := command.Fetch(ctx, name)
	e, failed := errors.AsType[*restorecmd.Error](err)
	if failed && e.DestinationDenied() && os.Geteuid() == 0 {
		if err := a.work.shareFetchDir(); err != nil {
			return nil, err
		}
		f, err = command.Fetch(ctx, name)
		e, failed = errors.AsType[*restorecmd.Error](err)
	}
	switch {
	case failed && e.WrongSize:
		return nil, &DamagedError{name, e.Reason}
	case failed:
		return nil, &CommandError{err}
	case err == nil && filepath.Ext(name) == "":
		a.known = name
	}
	return f, err
}

// open returns restorecmd.ErrMissing if the origin lacks the file.
func (a *archive) open(ctx context.Context, origin, name string) (*os.File, error) {
	if origin == fromCommand {
		return a.fetch(ctx, a.command, name)
	}
	f, err := os.Open(filepath.Join(origin, name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, restorecmd.ErrMissing
	}
	return f, err
}

// openSegment is like open. It refuses the WAL of another system.
func (a *archive) openSegment(ctx context.Context, origin string, g wal.Segment) (f *os.File, err error) {
	name := g.Name(a.system.SegmentSize)
	switch {
	case origin == fromPrimary:
		f, err = a.temporary(func(f *os.File) error { return a.primary.copySegment(ctx, g, a.system.SegmentSize, f) })
	case origin == fromCommand && g.Partial:
		f, err = a.openPartial(ctx, name)
	default:
		f, err = a.open(ctx, origin, name)
	}
	if err != nil {
		return nil, err
	}
	if h := pageHeader(f, 0); h.Long() && h.SegmentSize.Valid() && h.SystemID != a.system.ID {
		f.Close()
		return nil, &OtherSystemError{name, h.SystemID, a.system.ID}
	}
	return f, nil
}

// openPartial also finds a segment that pg_receivewal is compressing. No restore command can: the suffix ".partial"
// follows that of the compression, and the stream has no end yet.
func (a *archive) openPartial(ctx context.Context, name string) (*os.File, error) {
	for _, dir := range a.dirs {
		for _, suffix := range []string{".gz", ".lz4"} {
			paths := glob(dir, strings.TrimSuffix(name, ".partial")+suffix+".partial")
			if len(paths) > 0 {
				return a.temporary(func(f *os.File) error { return a.decompressPartial(paths[0], suffix, f) })
			}
		}
	}
	f, err := a.open(ctx, fromCommand, name)
	if errors.As(err, new(*CommandError)) { // some tools reject the name
		return nil, restorecmd.ErrMissing
	}
	return f, err
}

func (a *archive) decompressPartial(path, suffix string, out *os.File) error {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) { // it has been completed meanwhile
		return restorecmd.ErrMissing
	}
	if err != nil {
		return &CommandError{err}
	}
	defer f.Close()
	r, err := decompress(f, suffix)
	if err == nil {
		_, err = io.CopyN(out, r, int64(a.system.SegmentSize))
	}
	if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		return &DamagedError{filepath.Base(path), err.Error()}
	}
	return nil
}

// temporary returns an unlinked file with what fill has written.
func (a *archive) temporary(fill func(*os.File) error) (*os.File, error) {
	f, err := os.CreateTemp(filepath.Join(a.work.dir, fetchDir), "segment")
	if err != nil {
		return nil, err
	}
	err = os.Remove(f.Name())
	if err == nil {
		err = fill(f)
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// find opens a segment from the first origin that has it, complete or partial. It does not ask the primary.
func (a *archive) find(ctx context.Context, g wal.Segment) (*os.File, error) {
	for _, partial := range []bool{false, true} {
		g.Partial = partial
		for _, origin := range a.origins {
			f, err := a.openSegment(ctx, origin, g)
			if !errors.Is(err, restorecmd.ErrMissing) {
				return f, err
			}
		}
	}
	return nil, restorecmd.ErrMissing
}

// history returns the history of a timeline with the content of its file. It prefers the archive's to the primary's.
func (a *archive) history(ctx context.Context, tli pg.TimelineID) (wal.History, []byte, error) {
	if tli == 1 {
		return wal.History{Timeline: 1}, nil, nil
	}
	for _, origin := range a.origins {
		f, err := a.open(ctx, origin, wal.HistoryName(tli))
		if errors.Is(err, restorecmd.ErrMissing) {
			continue
		}
		if err != nil {
			return wal.History{}, nil, err
		}
		defer f.Close()
		content, err := io.ReadAll(f)
		if err != nil {
			return wal.History{}, nil, err
		}
		h, err := wal.ParseHistory(tli, content)
		return h, content, err
	}
	if a.primary != nil {
		if h, ok := a.primary.historyOf(tli); ok {
			return h, h.Format(), nil
		}
	}
	return wal.History{}, nil, restorecmd.ErrMissing
}

// check verifies that the command returns one of the segments. With a wrong path or expired credentials, it may report
// every file as missing.
func (a *archive) check(ctx context.Context, segments ...wal.Segment) error {
	for _, g := range segments {
		f, err := a.openSegment(ctx, fromCommand, g)
		switch {
		case err == nil:
			return f.Close()
		case errors.As(err, new(*DamagedError)):
			return nil
		case !errors.Is(err, restorecmd.ErrMissing):
			return err
		}
	}
	return notFoundError(segments[0].Name(a.system.SegmentSize))
}

// recheck verifies that the command, if any, still returns the segment that it returned last.
func (a *archive) recheck(ctx context.Context) error {
	if a.known == "" {
		return nil
	}
	g, err := wal.ParseSegmentName(a.known, a.system.SegmentSize)
	if err != nil {
		return err
	}
	return a.check(ctx, g)
}

func notFoundError(segment string) error {
	return &CommandError{fmt.Errorf("the restore command does not find WAL segment %s, which the archive must have: "+
		"check its path and credentials", segment)}
}

// glob returns the files in one of archive.dirs whose names match a pattern.
func glob(dir, pattern string) []string {
	paths, _ := filepath.Glob(strings.TrimSuffix(dir, "%f") + pattern) // dir is only a guess from the command's text
	return paths
}
