package keptfiles

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"

	"everpage/cluster/command"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file reads the parts from a data directory, whose server may be changing them.

// FS returns a directory as a file system that, unlike os.Root.FS, takes names in any encoding.
func FS(root *os.Root) fs.FS { return rootFS{root} }

type rootFS struct{ *os.Root }

// Open implements fs.FS. It does not wait for a pipe that has replaced a file.
func (r rootFS) Open(name string) (fs.File, error) {
	if name == "" { // as from Below
		return nil, fs.ErrInvalid
	}
	return r.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
}

// ReadLink implements fs.ReadLinkFS.
func (r rootFS) ReadLink(name string) (string, error) { return r.Readlink(name) }

// Entry is a file that has not been read.
type Entry struct {
	Path string
	fs.FileInfo
}

// List returns the entries of a part, each directory before its files.
func (l Layout) List(dir fs.FS, part Part) (entries []Entry, _ error) {
	for _, root := range roots[part] {
		below, err := ListBelow(dir, root, func(p string) bool { return l.PartOf(p) == part })
		if err != nil {
			return nil, err
		}
		entries = append(entries, below...)
	}
	return entries, nil
}

// ListBelow returns the wanted entries at and below a path. It follows no link, and omits sockets and pipes.
func ListBelow(dir fs.FS, root string, isWanted func(path string) bool) (entries []Entry, _ error) {
	if root != "." {
		info, err := fs.Lstat(dir, root)
		if err != nil {
			return nil, ignoreMissing(err)
		}
		if info.Mode().Type()&^(fs.ModeDir|fs.ModeSymlink) != 0 {
			return nil, nil
		}
		entries = []Entry{{root, info}}
		if !info.IsDir() {
			return entries, nil
		}
	}
	names, err := fs.ReadDir(dir, root)
	if err != nil {
		return entries, ignoreMissing(err)
	}
	for _, name := range names {
		if p := path.Join(root, name.Name()); isWanted(p) {
			below, err := ListBelow(dir, p, isWanted)
			if err != nil {
				return nil, err
			}
			entries = append(entries, below...)
		}
	}
	return entries, nil
}

// ignoreMissing also ignores what is in an unreadable directory, which Read reports.
func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
		return nil
	}
	return err
}

// Size returns the bytes of some entries.
func Size(entries []Entry) (bytes int64) {
	for _, e := range entries {
		if !e.IsDir() {
			bytes += e.Size()
		}
	}
	return bytes
}

// Contents is a part as it was read.
type Contents struct {
	Files   []File
	Skipped []string // files of the part Configuration, each with the reason
	Omitted string   // why another part has no files
}

// Read reads a part in the directory of an account. A file of the user that cannot be kept costs only itself.
func (l Layout) Read(dir fs.FS, part Part, uid int) (c Contents, _ error) {
	entries, err := l.List(dir, part)
	if err != nil {
		return c, err
	}
	switch {
	case part == Configuration:
		entries, c.Skipped = withinLimit(entries)
	case Size(entries) > maxPart:
		return Contents{Omitted: "the files exceed " + pg.PrettySize(maxPart)}, nil
	}
	for _, e := range entries {
		file, err := readFile(dir, e, uid)
		switch {
		case err == nil && e.IsDir() && slices.Contains(roots[part], e.Path): // every data directory has it
		case err == nil:
			c.Files = append(c.Files, file)
		case errors.Is(err, fs.ErrNotExist):
		case errors.Is(err, fs.ErrPermission) && part == Configuration:
			c.Skipped = append(c.Skipped, e.Path+" (it is not readable)")
		default:
			return Contents{}, err
		}
	}
	return c, nil
}

// withinLimit drops the largest files of a directory that had them before the limit applied. It leaves room for the server's own.
func withinLimit(entries []Entry) (_ []Entry, skipped []string) {
	for Size(entries) > 2*MaxBytes {
		largest := slices.MaxFunc(entries, func(a, b Entry) int { return cmp.Compare(Size([]Entry{a}), Size([]Entry{b})) })
		entries = slices.DeleteFunc(entries, func(e Entry) bool { return e.Path == largest.Path })
		skipped = append(skipped, fmt.Sprintf("%s (the files exceed %s)", largest.Path, pg.PrettySize(MaxBytes)))
	}
	return entries, skipped
}

// readFile returns a file as the account would own it. PostgreSQL refuses a key of its own that the group may read.
func readFile(dir fs.FS, e Entry, uid int) (f File, err error) {
	f = File{Path: e.Path, Mode: e.Mode().Type() | e.Mode().Perm()}
	switch e.Mode().Type() {
	case fs.ModeDir:
		_, err = fs.ReadDir(dir, e.Path)
	case fs.ModeSymlink:
		var target string
		target, err = fs.ReadLink(dir, e.Path)
		f.Content = []byte(target)
	default:
		f.Content, err = fs.ReadFile(dir, e.Path)
		if stat, ok := e.Sys().(*syscall.Stat_t); ok && int(stat.Uid) != uid && f.Mode&0o104 == 0 {
			f.Mode &= 0o700
		}
	}
	return f, err
}

// SlotsIn describes the persistent slots of the part Slots. It omits one whose state is not complete yet.
func SlotsIn(files []File) (slots []command.KeptSlot) {
	for _, f := range files {
		state, err := pg.ReadSlotState(f.Content)
		if err == nil && state.Persistent && path.Base(f.Path) == "state" {
			slots = append(slots, command.KeptSlot{Name: path.Base(path.Dir(f.Path)), Logical: state.Database != 0, Restart: state.Restart})
		}
	}
	return slots
}

// ReadySegment returns the segment that a status file marks as waiting for the archiver.
func ReadySegment(p string, size wal.SegmentSize) (_ wal.Segment, ok bool) {
	name, isReady := strings.CutSuffix(path.Base(p), ".ready")
	segment, err := wal.ParseSegmentName(name, size)
	return segment, isReady && err == nil
}

// OldestUnarchived returns command.KeptFiles.Unarchived for the part Archive.
func OldestUnarchived(files []File, size wal.SegmentSize) (oldest pg.LSN) {
	for _, f := range files {
		if segment, ok := ReadySegment(f.Path, size); ok && (oldest == 0 || size.Start(segment.Number) < oldest) {
			oldest = size.Start(segment.Number)
		}
	}
	return oldest
}

// These keep a record small.
const (
	maxNotices    = 20
	maxNoticeText = 2000
)

// NoticesIn returns the notices of the part Configuration.
func NoticesIn(c Contents) (notices []command.Notice) {
	add := func(p, text string) {
		text = strings.TrimSpace(text[:min(len(text), maxNoticeText)])
		notices = append(notices, command.Notice{Path: pg.Text(p), Text: pg.Text(text)})
	}
	if len(c.Skipped) > 0 {
		add("", "a successor would lack these files: "+strings.Join(c.Skipped, ", "))
	}
	for _, f := range c.Files {
		if path.Dir(f.Path) == NoticesDir && f.Mode.IsRegular() && len(notices) < maxNotices {
			add(f.Path, string(f.Content))
		}
	}
	return notices
}
