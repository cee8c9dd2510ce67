package sim

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing/synctest"

	"golang.org/x/sys/unix"
)

// copyDisk copies a data directory in a moment in which no node runs. The copy is what kill -9 would leave.
func copyDisk(to, from string) error {
	synctest.Wait()
	return filepath.WalkDir(from, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		target := to + strings.TrimPrefix(path, from)
		if entry.IsDir() {
			return os.Mkdir(target, 0o700)
		}
		return copySparse(target, path)
	})
}

// copySparse skips the holes of a file. Most of a small node's directory is reserved space.
func copySparse(to, from string) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer source.Close()
	info, err := source.Stat()
	if err != nil {
		return err
	}
	target, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, info.Mode())
	if err != nil {
		return err
	}
	defer target.Close()
	for end := int64(0); ; {
		start, err := source.Seek(end, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return target.Truncate(info.Size())
		}
		if err != nil {
			return err
		}
		end, err = source.Seek(start, unix.SEEK_HOLE)
		if err != nil {
			return err
		}
		_, err = io.Copy(io.NewOffsetWriter(target, start), io.NewSectionReader(source, start, end-start))
		if err != nil {
			return err
		}
	}
}
