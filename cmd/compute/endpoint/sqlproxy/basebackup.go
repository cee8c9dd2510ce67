package sqlproxy

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgproto3"
	"golang.org/x/time/rate"

	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// Backup is a data directory as of a moment, for clients that take a base backup.
type Backup struct {
	Tree    *datadir.Tree
	System  System // its End is that of the WAL that belongs to the directory
	Start   pg.LSN // of that WAL
	Release func() // ends the hold on the pages; called once
}

// archive is one tar file of a base backup: that of a tablespace, or with Oid 0 the one of all else.
type archive struct {
	oid      pg.Oid
	location string
	entries  []*datadir.Entry
	below    string // what the names in it are relative to
	bytes    int64
}

// archives splits a tree as pg_basebackup wants it: tablespaces first (basebackup.c). The WAL comes along only if that is asked for; else the client streams it.
func archives(t *datadir.Tree, wal bool) []*archive {
	base := &archive{}
	var list []*archive
	for _, e := range t.Entries() {
		if dir, _ := path.Split(e.Path); dir == "pg_wal/" && e.Mode.IsRegular() && !wal {
			continue
		}
		if e.Mode.Type() == fs.ModeSymlink {
			a := &archive{location: e.Link, below: e.Path + "/"}
			_, _ = fmt.Sscan(path.Base(e.Path), &a.oid)
			list = append(list, a)
		}
		to := base
		for _, a := range list {
			if strings.HasPrefix(e.Path, a.below) {
				to = a
			}
		}
		to.entries, to.bytes = append(to.entries, e), to.bytes+e.Size
	}
	return append(list, base)
}

// copying sends bytes as the messages of a copy. From 15 on each begins with what it is.
type copying struct {
	to    *pgproto3.Backend
	typed bool
	wait  func(bytes int) error // until that much may be sent
}

// maxRate reads the option MAX_RATE, in kB a second.
func maxRate(option string) (*rate.Limiter, error) {
	const lowest, highest = 32, 1 << 20 // MAX_RATE_LOWER, MAX_RATE_UPPER
	if option == "" {
		return rate.NewLimiter(rate.Inf, 0), nil
	}
	kB, err := strconv.Atoi(option)
	if err != nil || kB < lowest || kB > highest {
		return nil, fmt.Errorf("%s is outside the valid range for MAX_RATE (%d .. %d)", option, lowest, highest)
	}
	return rate.NewLimiter(rate.Limit(kB<<10), max(copyPiece, kB<<10/8)), nil
}

const (
	copyPiece   = 32 << 10
	dataMessage = 'd'
)

func (c copying) Write(p []byte) (int, error) {
	for piece := range slices.Chunk(p, copyPiece) {
		if err := c.wait(len(piece)); err != nil {
			return 0, err
		}
		if c.typed {
			piece = append([]byte{dataMessage}, piece...)
		}
		c.to.Send(&pgproto3.CopyData{Data: piece})
		if err := c.to.Flush(); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

// baseBackup answers BASE_BACKUP: positions, tablespaces, a tar file of each, and a manifest that pg_verifybackup accepts.
func (r *replication) baseBackup(ctx context.Context, options map[string]string) error {
	for name, value := range options {
		switch name {
		case "LABEL", "PROGRESS", "CHECKPOINT", "FAST", "WAIT", "NOWAIT", "WAL", "MANIFEST", "MANIFEST_CHECKSUMS", "TABLESPACE_MAP", "VERIFY_CHECKSUMS", "NOVERIFY_CHECKSUMS", "MAX_RATE":
		case "TARGET":
			if value != "client" {
				return fmt.Errorf(`backup target %q is not supported: use target "client"`, value)
			}
		default:
			return fmt.Errorf("base backup option %s is not supported: omit it, or use its client-side equivalent", name)
		}
	}
	limit, err := maxRate(options["MAX_RATE"])
	if err != nil {
		return err
	}
	backup, release, err := r.take(ctx)
	if err != nil {
		return err
	}
	defer release()
	t, typed := backup.Tree, backup.Tree.Major >= 15
	if t.WALEnd == 0 && isOn(options, "WAL") {
		return errors.New("WAL cannot be included in a base backup without a target: use -X stream, or set everpage.at")
	}
	list := archives(t, isOn(options, "WAL"))
	for _, note := range t.Notes {
		r.to.Send(&pgproto3.NoticeResponse{Severity: "NOTICE", SeverityUnlocalized: "NOTICE", Code: "00000", Message: note})
	}
	r.position(backup.Start, t.Timeline)
	r.describe("spcoid", "spclocation", "size")
	for _, a := range list {
		row := [][]byte{nil, nil, fmt.Append(nil, a.bytes>>10)}
		if a.oid != 0 {
			row[0], row[1] = fmt.Append(nil, a.oid), []byte(a.location)
		}
		r.to.Send(&pgproto3.DataRow{Values: row})
	}
	r.to.Send(&pgproto3.CommandComplete{CommandTag: []byte("SELECT")})
	var m *manifest
	if options["MANIFEST"] != "" && options["MANIFEST"] != "no" {
		m = newManifest(backup, options["MANIFEST_CHECKSUMS"])
	}
	begin := func() { r.to.Send(&pgproto3.CopyOutResponse{}) }
	end := func() { r.to.Send(&pgproto3.CopyDone{}) }
	out := copying{r.to, typed, func(bytes int) error { return limit.WaitN(ctx, bytes) }}
	if typed {
		begin()
	}
	for _, a := range list {
		if typed {
			name := "base.tar"
			if a.oid != 0 {
				name = fmt.Sprintf("%d.tar", a.oid)
			}
			r.to.Send(&pgproto3.CopyData{Data: []byte("n" + name + "\x00" + a.location + "\x00")})
		} else {
			begin()
		}
		if err := a.write(ctx, out, typed, m); err != nil {
			return err
		}
		if !typed {
			end()
		}
	}
	if m != nil {
		if typed {
			r.to.Send(&pgproto3.CopyData{Data: []byte("m")})
		} else {
			begin()
		}
		if err := m.write(out); err != nil {
			return err
		}
		if !typed {
			end()
		}
	}
	if typed {
		end()
	}
	r.position(backup.System.End, t.Timeline)
	r.done("BASE_BACKUP")
	return r.to.Flush()
}

// write sends one tar file.
func (a *archive) write(ctx context.Context, w io.Writer, terminated bool, m *manifest) error {
	out := tar.NewWriter(w)
	now := time.Now().Truncate(time.Second)
	buf := make([]byte, 1<<20)
	for _, e := range a.entries {
		h := &tar.Header{Name: strings.TrimPrefix(e.Path, a.below), Mode: int64(e.Mode.Perm()), ModTime: now, Format: tar.FormatUSTAR}
		if strings.IndexFunc(e.Path+e.Link, func(c rune) bool { return c >= utf8.RuneSelf }) >= 0 { // which USTAR has no names for
			h.Format = tar.FormatGNU
		}
		switch e.Mode.Type() {
		case fs.ModeDir:
			h.Typeflag, h.Name = tar.TypeDir, h.Name+"/" // by which clients know it
		case fs.ModeSymlink:
			h.Typeflag, h.Linkname, h.Name = tar.TypeSymlink, e.Link, h.Name+"/"
		default:
			h.Typeflag, h.Size = tar.TypeReg, e.Size
		}
		if err := out.WriteHeader(h); err != nil {
			return fmt.Errorf("%s: %w", e.Path, err)
		}
		if h.Typeflag != tar.TypeReg {
			continue
		}
		sum := m.begin()
		for at := int64(0); at < e.Size; {
			part := buf[:min(int64(len(buf)), e.Size-at)]
			if _, err := e.ReadAt(ctx, part, at); err != nil && err != io.EOF {
				return err
			}
			_, _ = sum.Write(part)
			if _, err := out.Write(part); err != nil {
				return err
			}
			at += int64(len(part))
		}
		m.add(e, now, sum)
	}
	if !terminated { // before 15 the client adds the end
		return out.Flush()
	}
	return out.Close()
}

// manifest lists the files of a backup (backup_manifest).
type manifest struct {
	text      strings.Builder
	files     int
	algorithm string
	of        *Backup
}

func newManifest(of *Backup, algorithm string) *manifest {
	algorithm = strings.ToUpper(algorithm)
	if algorithm != "NONE" && algorithm != "SHA256" {
		algorithm = "CRC32C"
	}
	return &manifest{algorithm: algorithm, of: of}
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func (m *manifest) begin() hash.Hash {
	if m != nil && m.algorithm == "SHA256" {
		return sha256.New()
	}
	return crc32.New(castagnoli)
}

func (m *manifest) add(e *datadir.Entry, changed time.Time, sum hash.Hash) {
	if m == nil || strings.HasPrefix(e.Path, "pg_wal/") {
		return
	}
	key, text := "Path", e.Path
	if !utf8.ValidString(text) { // as AddFileToBackupManifest writes it
		key, text = "Encoded-Path", hex.EncodeToString([]byte(text))
	}
	name, _ := json.Marshal(text) // a string is always one of JSON's
	if m.files++; m.files > 1 {
		m.text.WriteString(",\n")
	}
	fmt.Fprintf(&m.text, `{ "%s": %s, "Size": %d, "Last-Modified": "%s"`, key, name, e.Size, changed.UTC().Format("2006-01-02 15:04:05 GMT"))
	if m.algorithm != "NONE" {
		value := sum.Sum(nil)
		if m.algorithm == "CRC32C" {
			slices.Reverse(value) // as it lies in memory
		}
		fmt.Fprintf(&m.text, `, "Checksum-Algorithm": "%s", "Checksum": "%s"`, m.algorithm, hex.EncodeToString(value))
	}
	m.text.WriteString(" }")
}

func (m *manifest) write(w io.Writer) error {
	head := "{ \"PostgreSQL-Backup-Manifest-Version\": 1,\n"
	if m.of.Tree.Major >= 17 {
		head = fmt.Sprintf("{ \"PostgreSQL-Backup-Manifest-Version\": 2,\n\"System-Identifier\": %d,\n", m.of.System.ID)
	}
	text := head + "\"Files\": [\n" + m.text.String() + fmt.Sprintf("\n],\n\"WAL-Ranges\": [\n{ \"Timeline\": %d, \"Start-LSN\": \"%s\", \"End-LSN\": \"%s\" }\n],\n",
		m.of.Tree.Timeline, m.of.Start, m.of.System.End)
	sum := sha256.Sum256([]byte(text))
	_, err := fmt.Fprintf(w, "%s\"Manifest-Checksum\": \"%s\"}\n", text, hex.EncodeToString(sum[:]))
	return err
}
