package pgtest

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// initdb makes the data directory. What PostgreSQL's initdb made is kept in the cache directory, and copied for the
// next server of the same release and arguments.
func (s *Server) initdb(ctx context.Context) error {
	if entries, err := os.ReadDir(s.data); err == nil && len(entries) > 0 {
		return fmt.Errorf("%s is not empty: use Open for an existing data directory", s.data)
	}
	args := append([]string{"-U", "postgres", "--auth=trust", "--encoding=UTF8", "--no-locale", "--no-sync"}, s.cfg.InitdbArgs...)
	hash := sha256.Sum256([]byte(strings.Join(slices.Concat(s.cfg.Wrapper, args), "\n")))
	kept := fmt.Sprintf("%s-%x", s.templates, hash[:8])
	if _, err := os.Stat(kept); errors.Is(err, fs.ErrNotExist) {
		if out, err := s.serverCommand(ctx, filepath.Join(s.bin, "initdb"), append(args, "-D", s.data)...).CombinedOutput(); err != nil {
			return fmt.Errorf("initdb %s: %w: %s", strings.Join(args, " "), err, out)
		}
		if err := keep(s.data, kept); err != nil {
			return err
		}
	} else if err := errors.Join(err, copyTree(kept, s.data, false), identify(s.data), s.account.own(s.data)); err != nil {
		return err
	}
	if err := appendFile(filepath.Join(s.data, "postgresql.conf"), "\n"+conf(Merge(baseSettings(), s.cfg.Settings))); err != nil {
		return err
	}
	hba := filepath.Join(s.data, "pg_hba.conf")
	b, err := os.ReadFile(hba)
	if err != nil {
		return err
	}
	lines := append(append([]string(nil), s.cfg.HBA...), string(b))
	return os.WriteFile(hba, []byte(strings.Join(lines, "\n")), 0o600)
}

// keep copies a directory to dst, where it appears complete. Another process may be first.
func keep(src, dst string) error {
	if err := os.MkdirAll(filepath.Dir(dst), 0o755); err != nil {
		return err
	}
	fresh, err := os.MkdirTemp(filepath.Dir(dst), ".new-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(fresh)
	copied := filepath.Join(fresh, "data")
	if err := copyTree(src, copied, false); err != nil {
		return err
	}
	if err := linkDuplicates(copied); err != nil {
		return err
	}
	if err := os.Rename(copied, dst); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

// linkDuplicates replaces identical files of a read-only data directory with hard links. The three databases that
// initdb creates are nearly the same.
func linkDuplicates(data string) error {
	first := map[[sha256.Size]byte]string{}
	return filepath.WalkDir(filepath.Join(data, "base"), func(path string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return err
		}
		content, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		sum := sha256.Sum256(content)
		if original, ok := first[sum]; ok {
			return errors.Join(os.Remove(path), os.Link(original, path))
		}
		first[sum] = path
		return nil
	})
}

// identify gives a copied data directory a system identifier of its own, by which servers and nodes tell clusters apart: in pg_control and in its WAL.
func identify(data string) error {
	le, id := binary.LittleEndian, uint64(rand.Int64()) // SQL shows it as a signed number
	path := filepath.Join(data, "global", "pg_control")
	control, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	crc := func(n int) uint32 { return crc32.Checksum(control[:n], crc32.MakeTable(crc32.Castagnoli)) }
	end := 8
	for le.Uint32(control[end:]) != crc(end) { // the CRC is the struct's last field, and releases differ in where that is
		if end += 4; end+4 > len(control) {
			return fmt.Errorf("%s has no CRC", path)
		}
	}
	le.PutUint64(control, id)
	le.PutUint32(control[end:], crc(end))
	if err := os.WriteFile(path, control, 0o600); err != nil {
		return err
	}
	wal := filepath.Join(data, "pg_wal")
	names, err := Segments(wal)
	if err != nil {
		return err
	}
	for _, name := range names {
		f, err := os.OpenFile(filepath.Join(wal, name), os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		_, err = f.WriteAt(le.AppendUint64(nil, id), 24) // xlp_sysid of the segment's first page
		if err := errors.Join(err, f.Close()); err != nil {
			return err
		}
	}
	return nil
}
