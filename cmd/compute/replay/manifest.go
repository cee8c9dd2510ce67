package replay

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"everpage/wal/pg"
)

var (
	// verified matches the files that determine the data. Users and tools may edit the others.
	verified   = regexp.MustCompile(`^backup_label$|^(base|global|pg_(tblspc|xact|multixact|commit_ts|twophase))/`)
	algorithms = map[string]func() hash.Hash{
		"CRC32C": func() hash.Hash { return crc32.New(crc32.MakeTable(crc32.Castagnoli)) },
		"SHA224": sha256.New224, "SHA256": sha256.New, "SHA384": sha512.New384, "SHA512": sha512.New,
	}
)

type manifestFile struct {
	Path, Checksum string
	Size           int64
	Algorithm      string `json:"Checksum-Algorithm"`
}

type walRange struct {
	Timeline pg.TimelineID
	Start    pg.LSN `json:"Start-LSN"`
	End      pg.LSN `json:"End-LSN"`
}

// manifest is the backup_manifest of pg_basebackup or Barman.
type manifest struct {
	Files  []manifestFile
	Ranges []walRange `json:"WAL-Ranges"` // Barman writes none
}

// readManifest returns an empty manifest if the backup has none.
func readManifest(dir string) (m manifest, err error) {
	content, err := readIfExists(dir, "backup_manifest")
	if err == nil && content != nil {
		err = json.Unmarshal(content, &m)
	}
	if err != nil {
		return manifest{}, fmt.Errorf("could not read %s: %w", filepath.Join(dir, "backup_manifest"), err)
	}
	return m, nil
}

// beginsAt reports whether the manifest is of the backup that starts at an LSN. A server keeps the manifest of the backup
// that it was made from, and so does a copy of its files.
func (m manifest) beginsAt(start pg.LSN) bool {
	return slices.ContainsFunc(m.Ranges, func(r walRange) bool { return r.Start == start })
}

func (m manifest) end() Position {
	last := slices.MaxFunc(m.Ranges, func(a, b walRange) int { return cmp.Compare(a.End, b.End) })
	return Position{LSN: last.End, Timeline: last.Timeline}
}

func (m manifest) size() (sum int64) {
	for _, f := range m.Files {
		sum += f.Size
	}
	return sum
}

// verifyCopy compares the copy with its manifest. Redo notices neither a missing file nor a truncated one.
func (s *Standby) verifyCopy(ctx context.Context, b *backup) error {
	m, err := readManifest(s.options.Backup)
	if err != nil {
		return err
	}
	path := filepath.Join(s.options.Backup, "backup_manifest")
	data := s.work.path("data")
	isLabel := func(f manifestFile) bool {
		return f.Path == "backup_label" && f.Checksum != "" && f.verify(data) == nil
	}
	own := m.beginsAt(b.label.Start) || slices.ContainsFunc(m.Files, isLabel)
	if b.label.From == "" || !own {
		s.note("the backup has no backup_manifest of its own, so its files are not verified")
		return nil
	}
	for _, f := range m.Files {
		if ctx.Err() == nil && verified.MatchString(f.Path) {
			if err := f.verify(data); err != nil {
				return fmt.Errorf("the backup does not match %s: file %s: %w; use another backup", path, f.Path, err)
			}
		}
	}
	return context.Cause(ctx)
}

func (f manifestFile) verify(dir string) error {
	file, err := os.Open(filepath.Join(dir, filepath.Clean("/"+f.Path)))
	if err != nil {
		return errors.Unwrap(err) // without the path of the copy
	}
	defer file.Close()
	if size, err := file.Seek(0, io.SeekEnd); size != f.Size {
		return cmp.Or(err, fmt.Errorf("it has %d bytes, expected %d", size, f.Size))
	} else if algorithms[f.Algorithm] == nil {
		return err
	}
	h := algorithms[f.Algorithm]()
	_, err = io.Copy(h, io.NewSectionReader(file, 0, f.Size))
	sum := h.Sum(nil)
	if f.Algorithm == "CRC32C" {
		slices.Reverse(sum) // little-endian
	}
	if err == nil && hex.EncodeToString(sum) != f.Checksum {
		err = errors.New("checksum mismatch")
	}
	return err
}
