package keptfiles

import (
	"bytes"
	"cmp"
	"errors"
	"io/fs"
	"os"
	"slices"

	"everpage/wal/pg"
)

// This file keeps page images off in a new database for as long as no physical copy of it can be made. Its own server never runs
// crash recovery, but a standby or a restored backup does.

const (
	// ImagesFile is included first by the postgresql.conf of a new database, so that any setting of the user's overrides it.
	ImagesFile = "everpage.images.conf"
	// ImagesOff is its first content.
	ImagesOff = imagesLine + `# "everpage primary" turns that line into a comment once a physical copy of the database becomes possible.
`
	imagesLine = " full_page_writes = off\n"
)

// HasImagesOff reports whether a data directory's ImagesFile is still in force.
func HasImagesOff(dir fs.FS) bool {
	content, _ := fs.ReadFile(dir, ImagesFile) // an older database has none
	return bytes.HasPrefix(content, []byte(imagesLine))
}

// TurnImagesOn requires HasImagesOff. It overwrites one byte, so no reader sees a partial change, and no cache a wrong size.
func TurnImagesOn(root *os.Root) error {
	f, err := root.OpenFile(ImagesFile, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString("#")
	return errors.Join(err, f.Close())
}

// MayAdmitStandbys reports whether the access rules of a data directory name physical replication, or are not all within it. at is
// the absolute path by which the server knows the directory.
func MayAdmitStandbys(dir fs.FS, at string) bool {
	file := cmp.Or(ReadSettings(dir, at).Values["hba_file"], "pg_hba.conf")
	if _, err := fs.Lstat(dir, Below(at, ".", file)); errors.Is(err, fs.ErrNotExist) { // an editor is replacing it
		return false
	}
	const withIncludes = 16
	lines, err := pg.ReadHBA(hbaFiles{dir, at}, file, withIncludes)
	return err != nil || slices.ContainsFunc(lines, mayAdmitStandby)
}

func mayAdmitStandby(line pg.HBALine) bool {
	isReplication := func(t pg.HBAToken) bool { return t.Missing || (t.Text == "replication" && !t.Quoted) }
	return line.Missing || (len(line.Fields) > 1 && slices.ContainsFunc(line.Fields[1], isReplication))
}

// hbaFiles implements pg.HBAFiles. The name of a file outside of the directory is invalid, so it does not count as absent.
type hbaFiles struct {
	dir fs.FS
	at  string
}

func (h hbaFiles) ReadFile(name string) ([]byte, error) {
	return fs.ReadFile(h.dir, Below(h.at, ".", name))
}

func (h hbaFiles) List(dir string) (names []string, _ error) {
	entries, err := fs.ReadDir(h.dir, Below(h.at, ".", dir))
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names, err
}
