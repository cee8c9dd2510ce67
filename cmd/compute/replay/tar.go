package replay

import (
	"archive/tar"
	"bufio"
	"compress/bzip2"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strconv"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
)

// tarName matches the files of pg_basebackup and of barman-cloud-backup, which splits large ones into numbered parts.
var tarName = regexp.MustCompile(`^(base|data|pg_wal|\d+)(?:_(\d{4}))?\.tar(\.gz|\.lz4|\.zst|\.bz2|\.snappy)?$`)

// The directories into which archives are extracted.
const (
	dataTarget       = "data"
	walTarget        = "data/pg_wal"
	tablespaceTarget = "tablespaces/" // followed by the OID
)

// tarFile is one archive of a backup in tar format.
type tarFile struct {
	path        string
	size        int64
	target      string
	part        int
	compression string // the suffix after ".tar"
}

// listTars returns the archives of a backup, with the parts of each in order. It returns none for a data directory.
func listTars(dir string) (list []tarFile) {
	if exists(dir, "PG_VERSION") {
		return nil
	}
	entries, _ := os.ReadDir(dir) // locate has read it
	for _, e := range entries {
		m := tarName.FindStringSubmatch(e.Name())
		if m == nil {
			continue
		}
		t := tarFile{path: filepath.Join(dir, e.Name()), compression: m[3]}
		if info, err := os.Stat(t.path); err == nil { // otherwise reading it fails
			t.size = info.Size()
		}
		t.part, _ = strconv.Atoi(m[2]) // the first has no number
		switch m[1] {
		case "base", "data":
			t.target = dataTarget
		case "pg_wal":
			t.target = walTarget
		default:
			t.target = tablespaceTarget + m[1]
		}
		list = append(list, t)
	}
	return list
}

// checkParts refuses a split archive that lacks a part before its last. The last part of the data has pg_control.
func checkParts(tars []tarFile) error {
	next := map[string]int{}
	for _, t := range tars {
		if t.part > next[t.target] {
			return fmt.Errorf("not a complete base backup: the part before %s is missing", filepath.Base(t.path))
		}
		next[t.target] = t.part + 1
	}
	return nil
}

// decompress selects a decoder by the suffix of a file's name.
func decompress(r io.Reader, suffix string) (io.Reader, error) {
	r = bufio.NewReaderSize(r, 1<<20)
	switch suffix {
	case ".gz":
		return gzip.NewReader(r)
	case ".lz4":
		return struct{ io.Reader }{lz4.NewReader(r)}, nil // it cannot mix Read and WriteTo
	case ".zst":
		return zstd.NewReader(r, zstd.WithDecoderConcurrency(1)) // starts no goroutines, so it needs no Close
	case ".bz2":
		return bzip2.NewReader(r), nil
	case ".snappy":
		return s2.NewReader(r), nil
	}
	return r, nil
}

// member is a file or directory in an archive.
type member struct {
	*tar.Header
	name    string // without a leading "./"
	content io.Reader
	offset  int64 // how much of the compressed archive has been read
}

func (m member) smallContent() ([]byte, error) { return io.ReadAll(io.LimitReader(m.content, 1<<20)) }

// read calls visit for each member, until that is done or fails.
func (t tarFile) read(ctx context.Context, visit func(member) (done bool, err error)) error {
	if err := t.walk(ctx, visit); err != nil {
		return fmt.Errorf("could not extract %s: %w", filepath.Base(t.path), err)
	}
	return nil
}

func (t tarFile) walk(ctx context.Context, visit func(member) (done bool, err error)) error {
	f, err := os.Open(t.path)
	if err != nil {
		return err
	}
	defer f.Close()
	r, err := decompress(f, t.compression)
	if err != nil {
		return err
	}
	members := tar.NewReader(r)
	for ctx.Err() == nil {
		h, err := members.Next()
		if errors.Is(err, io.EOF) {
			_, err = io.Copy(io.Discard, r) // verifies the checksum
			return err
		}
		if err != nil {
			return err
		}
		offset, _ := f.Seek(0, io.SeekCurrent) // only for progress
		done, err := visit(member{Header: h, name: filepath.Clean(h.Name), content: members, offset: offset})
		if done || err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

// extract unpacks archives without their links.
func (w *workDir) extract(ctx context.Context, tars []tarFile, report func(Progress)) error {
	var finished, total int64
	for _, t := range tars {
		total += t.size
	}
	for _, t := range tars {
		err := t.read(ctx, func(m member) (bool, error) {
			report(Progress{Phase: Copying, Copied: finished + m.offset, Total: total})
			return false, w.extractMember(t.target, m)
		})
		if err != nil {
			return err
		}
		finished += t.size
	}
	return w.linkTablespaces()
}

func (w *workDir) extractMember(dir string, m member) error {
	switch {
	case !filepath.IsLocal(m.name), m.Typeflag == tar.TypeLink:
		return fmt.Errorf("unexpected member %q", m.Name)
	case m.Typeflag == tar.TypeDir:
		return w.mkdirs(filepath.Join(dir, m.name))
	case m.FileInfo().Mode().IsRegular():
		return w.write(filepath.Join(dir, m.name), m.content, m.Size)
	}
	return nil
}
