package machine

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path"
	"slices"

	"everpage/cmd/internal/keptfiles"
)

// This file reads and writes the kept files of a data directory.

// inDirectory works in a data directory as the server's account, which cannot lead a link out of it.
func (m *Machine) inDirectory(dir string, work func(*os.Root) error) error {
	return m.Account.Owner().Do(func() error {
		root, err := os.OpenRoot(dir)
		if err != nil {
			return err
		}
		return errors.Join(work(root), root.Close())
	})
}

// writeFiles creates files, each after its directory.
func writeFiles(root *os.Root, files []keptfiles.File) error {
	for _, f := range files {
		var err error
		switch f.Mode.Type() {
		case fs.ModeDir:
			err = root.MkdirAll(f.Path, 0o700)
		case fs.ModeSymlink:
			err = root.Symlink(string(f.Content), f.Path)
		default:
			err = root.WriteFile(f.Path, f.Content, 0o600)
		}
		if err != nil {
			return err
		}
	}
	for _, f := range slices.Backward(files) { // a directory may be read-only
		if f.Mode.Type() == fs.ModeSymlink {
			continue
		}
		if err := root.Chmod(f.Path, f.Mode.Perm()); err != nil {
			return err
		}
	}
	return nil
}

// replaceFile changes a file at once.
func replaceFile(root *os.Root, name string, content []byte) error {
	if err := root.MkdirAll(path.Dir(name), 0o700); err != nil {
		return err
	}
	if err := root.WriteFile(name+".tmp", content, 0o600); err != nil {
		return err
	}
	return root.Rename(name+".tmp", name)
}

func removeFile(root *os.Root, name string) error {
	if err := root.Remove(name); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// notice is a fault that doctor reports until somebody deletes its file.
type notice struct{ name, text string }

// The names of notices.
const (
	noticeAccess   = "access"
	noticeArchive  = "archive"
	noticeFiles    = "files"
	noticeSettings = "settings"
	noticeSlots    = "slots"
	noticeUnlogged = "unlogged"
)

// post adds a notice to any of its name that was not acknowledged.
func (m *Machine) post(root *os.Root, n notice) error {
	m.Log.Warn(n.text)
	name := keptfiles.NoticePath(n.name)
	earlier, _ := root.ReadFile(name) // there may be none
	if bytes.Contains(earlier, []byte(n.text)) {
		return nil
	}
	return replaceFile(root, name, append([]byte(n.text+"\n"), earlier...))
}
