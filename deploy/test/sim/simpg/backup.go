package simpg

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"everpage/wal"
	"everpage/wal/pg"
)

// This file answers BASE_BACKUP with the state after the last commit.

var baseBackupCommand = pattern(`BASE_BACKUP ( LABEL '…', PROGRESS true, CHECKPOINT 'fast', WAIT false,
	MANIFEST 'yes', MANIFEST_CHECKSUMS 'CRC32C', VERIFY_CHECKSUMS false )`)

// backup describes a base backup. It starts at the checkpoint of its control file.
type backup struct {
	label   string
	commit  *Commit
	control pg.ControlFile
	end     pg.LSN
}

type backupFile struct {
	name    string
	content []byte
}

// writeBackupRecords writes the checkpoint and the end of a base backup, unless the WAL already ends with those.
func (s *Server) writeBackupRecords() {
	if s.backupEnd == s.wal.end {
		return
	}
	s.writeCheckpoint()
	s.wal.add(wal.RmXLOG, xlogBackupEnd, binary.LittleEndian.AppendUint64(nil, uint64(s.control.Copy.Redo)))
	s.backupEnd = s.wal.end
	s.wakeSenders()
}

// BackedUp returns the last commit in the last base backup of the current timeline, or nil if there is no such backup.
func (s *Server) BackedUp() *Commit {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.backedUp
}

func (c *session) baseBackup(label string) error {
	var b backup
	err := c.locked(func() error {
		s := c.server
		s.writeBackupRecords()
		s.backedUp = s.last
		b = backup{label: label, commit: s.last, control: s.control, end: s.backupEnd}
		return nil
	})
	if err != nil {
		return err
	}
	files, err := b.files()
	if err != nil {
		return err
	}
	archive, err := tarOf(files)
	if err != nil {
		return err
	}
	timeline := fmt.Sprint(b.control.Copy.Timeline)
	c.queueResult(oneRow(b.control.Copy.Redo.String(), timeline))
	c.queueResult(oneRow(null, null, fmt.Sprint(len(archive)/1024)))
	c.backend.Send(&pgproto3.CopyOutResponse{})
	if err := c.sendSection("nbase.tar\x00\x00", archive); err != nil {
		return err
	}
	if err := c.sendSection("m", b.manifest(files)); err != nil {
		return err
	}
	c.backend.Send(&pgproto3.CopyDone{})
	c.queueResult(oneRow(b.end.String(), timeline))
	c.queueResult(result{}) // the command itself completes separately
	return nil
}

// sendSection sends the message that announces an archive or the manifest, and then the content.
func (c *session) sendSection(header string, content []byte) error {
	c.backend.Send(&pgproto3.CopyData{Data: []byte(header)})
	for part := range slices.Chunk(content, 32<<10) {
		if err := c.send(&pgproto3.CopyData{Data: append([]byte{'d'}, part...)}); err != nil {
			return err
		}
	}
	return nil
}

func (b *backup) files() ([]backupFile, error) {
	r := b.commit.recording
	files := []backupFile{{"backup_label", b.labelFile()}}
	for _, name := range slices.Sorted(maps.Keys(r.Files)) {
		content := r.Files[name]
		if name == "pg_xact/0000" {
			content = withCommits(content, r.Control.Copy.NextXID.XID(), b.commit.XID)
		}
		files = append(files, backupFile{name, content})
	}
	for _, f := range r.Forks {
		size := f.sizeAt(b.commit.Number)
		if !size.Exists {
			continue
		}
		var content []byte
		for block := range size.Blocks {
			page, err := b.commit.page(f, block)
			if err != nil {
				return nil, err
			}
			content = append(content, page...)
		}
		files = append(files, backupFile{f.Path, content})
	}
	control, err := b.control.Encode()
	if err != nil {
		return nil, err
	}
	return append(files, backupFile{"global/pg_control", control}), nil
}

// withCommits returns the first page of pg_xact with a range of transactions committed. The workload stays within it.
func withCommits(page []byte, first, last pg.TransactionID) []byte {
	const committed, bitsPerXID, xidsPerByte = 1, 2, 4
	page = bytes.Clone(page)
	for xid := first; xid <= last; xid++ {
		page[xid/xidsPerByte] |= committed << (xid % xidsPerByte * bitsPerXID)
	}
	return page
}

func (b *backup) labelFile() []byte {
	checkpoint := b.control.Copy
	segment := wal.Segment{Timeline: checkpoint.Timeline, Number: segmentSize.Number(checkpoint.Redo)}
	text := fmt.Appendf(nil, "START WAL LOCATION: %s (file %s)\n", checkpoint.Redo, segment.Name(segmentSize))
	text = fmt.Appendf(text, "CHECKPOINT LOCATION: %s\nBACKUP METHOD: streamed\nBACKUP FROM: primary\n", b.control.CheckPoint)
	text = fmt.Appendf(text, "START TIME: %s UTC\n", time.Unix(checkpoint.Time, 0).UTC().Format(time.DateTime))
	return fmt.Appendf(text, "LABEL: %s\nSTART TIMELINE: %d\n", b.label, checkpoint.Timeline)
}

func (b *backup) manifest(files []backupFile) []byte {
	var entries []string
	for _, f := range files {
		crc := binary.LittleEndian.AppendUint32(nil, pg.CRC32C(0, f.content))
		entries = append(entries, fmt.Sprintf(`{ "Path": %q, "Size": %d, "Checksum-Algorithm": "CRC32C", "Checksum": "%x" }`, f.name, len(f.content), crc))
	}
	text := fmt.Appendf(nil, `{ "PostgreSQL-Backup-Manifest-Version": 1,
"Files": [
%s
],
"WAL-Ranges": [
{ "Timeline": %d, "Start-LSN": "%s", "End-LSN": "%s" }
],
`, strings.Join(entries, ",\n"), b.control.Copy.Timeline, b.control.Copy.Redo, b.end)
	return fmt.Appendf(text, `"Manifest-Checksum": "%x"}`+"\n", sha256.Sum256(text))
}

func tarOf(files []backupFile) ([]byte, error) {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for _, f := range files {
		if err := w.WriteHeader(&tar.Header{Name: f.name, Mode: 0o600, Size: int64(len(f.content))}); err != nil {
			return nil, err
		}
		if _, err := w.Write(f.content); err != nil {
			return nil, err
		}
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	return archive.Bytes(), nil
}
