package follow

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"everpage/cmd/internal/restorecmd"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// restoreTimeout bounds fetching one segment.
const restoreTimeout = 10 * time.Minute

// gapSource is a wal.Source that continues a spool with segments from the user's archive. It keeps a segment only until
// its records are in the spool.
type gapSource struct {
	ctx     context.Context
	w       *lineageWAL
	command restorecmd.Command
	history wal.History // of the primary

	start  pg.LSN     // of files[0]; earlier WAL is read from the spool
	files  []*os.File // consecutive segments, unlinked
	end    pg.LSN     // the primary's position, or the point at which it left the timeline
	joined pg.LSN     // start of a segment that came from the primary, or 0
}

func (s *gapSource) connect(ctx context.Context) (*stream.Conn, error) {
	return s.w.opt.Connector.ConnectOne(ctx, s.w.st.Conninfo, stream.Replication, "everpage restore", s.w.st.identity())
}

// open asks the primary where the timeline ends, and creates the command's working directory. pgBackRest selects the
// archive by the pg_control that it finds there.
func (s *gapSource) open() error {
	ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	c, err := s.connect(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	server, err := stream.IdentifySystem(ctx, c)
	if err != nil {
		return err
	}
	if s.history, err = stream.TimelineHistory(ctx, c, server.Timeline); err != nil {
		return err
	}
	st := s.w.st
	s.end = server.Position
	if at, _, switched := s.history.SwitchFrom(st.Timeline); switched {
		s.end = at
	}
	control, err := (&pg.ControlFile{Major: st.Major, SystemID: st.SystemIdentifier, WALSegmentSize: st.WALSegmentSize}).Encode()
	if err != nil {
		return err
	}
	dir, err := filepath.Abs(filepath.Join(s.w.opt.Data, "restore-command"))
	if err != nil {
		return err
	}
	s.command = restorecmd.Command{Text: s.w.opt.RestoreCommand, Dir: dir, SegmentSize: s.w.spool.SegmentSize()}
	return errors.Join(os.MkdirAll(dir+"/pg_wal", 0o700), os.MkdirAll(dir+"/global", 0o700), os.WriteFile(dir+"/global/pg_control", control, 0o600))
}

func (s *gapSource) close() {
	for _, f := range s.files {
		f.Close()
	}
	os.RemoveAll(s.command.Dir)
}

func (s *gapSource) ReadWAL(p []byte, at pg.LSN) (int, error) {
	if at >= s.end {
		return 0, wal.ErrMore
	}
	size := s.command.SegmentSize
	limit := min(s.end, size.Floor(at)+pg.LSN(size))
	p = p[:min(pg.LSN(len(p)), limit-at)]
	if at < s.start {
		return s.w.spool.ReadWAL(p, at)
	}
	i := int(size.Number(at - s.start))
	if i == len(s.files) { // a Reader skips no segment
		f, err := s.fetch(size.Floor(at), limit)
		if err != nil {
			return 0, err
		}
		s.files = append(s.files, f)
	}
	return s.files[i].ReadAt(p, int64(size.Offset(at)))
}

// names returns the files that may hold a segment, in order of preference. The segment of a failover is archived under
// the new timeline, and under the old one at most as a partial segment.
func (s *gapSource) names(start pg.LSN) []string {
	size := s.command.SegmentSize
	own := wal.Segment{Timeline: s.w.st.Timeline, Number: size.Number(start)}
	last := wal.Segment{Timeline: s.history.TimelineAt(start + pg.LSN(size) - 1), Number: own.Number}
	if last.Timeline <= own.Timeline {
		return []string{own.Name(size)}
	}
	return []string{last.Name(size), own.Name(size), own.Name(size) + ".partial"}
}

// fetch returns a file with the WAL of one segment. It falls back to the primary, because the last record of the gap
// may end in a segment that is not archived yet.
func (s *gapSource) fetch(from, to pg.LSN) (*os.File, error) {
	ctx, cancel := context.WithTimeoutCause(s.ctx, restoreTimeout, fmt.Errorf("fetching a segment took more than %s", restoreTimeout))
	defer cancel()
	for _, name := range s.names(from) {
		if f, err := s.command.Fetch(ctx, name); !errors.Is(err, restorecmd.ErrMissing) {
			return f, err
		}
	}
	c, err := s.connect(ctx)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	f, err := os.CreateTemp(s.command.Dir, "")
	if err != nil {
		return nil, err
	}
	if err = errors.Join(os.Remove(f.Name()), stream.CopyWAL(ctx, c, s.w.st.Timeline, from, to, f)); err == nil {
		s.joined = from
		return f, nil
	}
	f.Close()
	if errors.Is(err, stream.ErrWALRemoved) {
		s.w.log.Warn("neither the restore command nor the primary has a WAL segment", "file", s.names(from)[0])
		err = restorecmd.ErrMissing
	}
	return nil, err
}

// appendUpTo makes the WAL before end durable in the spool, which compares what it already has of the first segment.
func (s *gapSource) appendUpTo(end pg.LSN) error {
	buf := make([]byte, 1<<20)
	for at := s.start; at < end; {
		n, err := s.ReadWAL(buf[:min(pg.LSN(len(buf)), end-at)], at)
		if err == nil {
			err = s.w.Append(at, buf[:n])
		}
		if err != nil {
			return err
		}
		at += pg.LSN(n)
	}
	for size := pg.LSN(s.command.SegmentSize); s.start+size <= end; s.start += size {
		s.files[0].Close()
		s.files = slices.Delete(s.files, 0, 1)
	}
	_, err := s.w.spool.Sync()
	return err
}
