package replay

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"io/fs"
	"os"

	"everpage/wal"
	"everpage/wal/pg"
)

// publish makes the WAL before an LSN available to the server. The rest of its segment is zeros, at which a standby
// waits. Files are extended in place, because a WAL sender may have them open.
func (f *feed) publish(to pg.LSN) error {
	for f.published < to && f.previous != 0 {
		number := f.size.Number(f.published)
		end := min(to, f.size.Start(number+1))
		if err := f.extend(number, end); err != nil {
			return err
		}
		if f.published = end; f.size.Offset(end) == 0 {
			_ = f.segments[number].file.Close()
			delete(f.segments, number)
		}
	}
	return nil
}

func (f *feed) extend(number uint64, end pg.LSN) error {
	name := func(tli pg.TimelineID) string { return wal.Segment{Timeline: tli, Number: number}.Name(f.size) }
	timelines := f.timelines(f.size.Start(number), end)
	if f.size.Offset(f.published) == 0 { // the server panics at a file that it may not open, so it must appear complete
		if err := f.writeAt("next", os.O_CREATE, []byte{0}, uint32(f.size)-1); err != nil {
			return err
		}
		if err := f.pgWAL.Rename("next", name(timelines[0])); err != nil {
			return err
		}
	}
	// A WAL sender opens the segment of a timeline switch by the old name until the switch is replayed.
	for _, tli := range timelines[1:] {
		if err := f.pgWAL.Link(name(timelines[0]), name(tli)); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	dst, err := f.pgWAL.OpenFile(name(timelines[0]), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	src, offset := f.segments[number].file, int64(f.size.Offset(f.published))
	if _, err = src.Seek(offset, io.SeekStart); err == nil {
		_, err = dst.Seek(offset, io.SeekStart)
	}
	if err == nil {
		_, err = io.CopyN(dst, src, int64(end-f.published))
	}
	return errors.Join(err, dst.Close())
}

func (f *feed) writeAt(name string, flags int, b []byte, offset uint32) error {
	file, err := f.pgWAL.OpenFile(name, os.O_WRONLY|flags, 0o600)
	if err != nil {
		return err
	}
	_, err = file.WriteAt(b, int64(offset))
	return errors.Join(err, f.work.chownFile(file), file.Close())
}

// patch is a set of bytes in the WAL.
type patch map[pg.LSN]byte

// diffInPlace adds the bytes that differ between an XLOG_TBLSPC_CREATE record and one with an empty location, which
// creates the tablespace inside pg_tblspc.
func (f *feed) diffInPlace(rec *wal.Record, original, inPlace patch) {
	raw := bytes.Clone(rec.Raw)
	raw[len(raw)-len(rec.Main)+4] = 0 // the location follows the OID
	binary.LittleEndian.PutUint32(raw[wal.RecordHeaderSize-4:], wal.RecordCRC(raw))
	for i, at := 0, rec.Start; i < len(raw); i, at = i+1, at+1 {
		at = f.size.SkipHeader(at)
		if raw[i] != rec.Raw[i] {
			original[at], inPlace[at] = rec.Raw[i], raw[i]
		}
	}
}

// apply changes the published segments that the server has not removed.
func (f *feed) apply(p patch) error {
	for at, b := range p {
		name := wal.Segment{Timeline: f.history.TimelineAt(at), Number: f.size.Number(at)}.Name(f.size)
		if err := f.writeAt(name, 0, []byte{b}, f.size.Offset(at)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}
