package backend

import (
	"bytes"
	"context"
	"fmt"

	"everpage/cmd/compute/endpoint/sqlproxy"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal"
	"everpage/wal/pg"
)

// Backup describes a data directory for pg_basebackup, and pins its pages until it is released. The zero moment
// requests that of a new standby.
func (s *source) Backup(ctx context.Context, m sqlproxy.Moment) (b *sqlproxy.Backup, err error) {
	client, at := s.client, positionOf(m)
	o := datadir.Options{TablespaceTarget: func(t datadir.Tablespace) (string, error) { return t.Location, nil }}
	if at.LSN == 0 {
		if at, o.Standby, err = client.NewStandby(ctx); err != nil {
			return nil, err
		}
		o.Standby.Backup = true
	}
	release, err := target.Pin(ctx, client, at)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			release()
		}
	}()
	src, err := client.Snapshot(ctx, at)
	if err != nil {
		return nil, err
	}
	tree, err := client.PlanDirectory(ctx, src, o, 0)
	if err != nil {
		return nil, err
	}
	newest, err := client.Line(ctx, pageapi.Position{Branch: at.Branch})
	if err != nil {
		return nil, err
	}
	b = &sqlproxy.Backup{Tree: tree, Start: tree.CheckPoint, System: systemOf(newest), Release: release}
	if o.Standby != nil {
		b.Start = at.LSN                                                 // the checkpoint's record is between it and the newest LSN
		if left, _, ok := newest.History.SwitchFrom(tree.Timeline); ok { // the primary has failed over since the checkpoint
			b.System.Timeline, b.System.End = tree.Timeline, left
		}
	} else {
		b.System.Timeline, b.System.End = tree.Timeline, tree.WALEnd
	}
	return b, nil
}

func systemOf(l *pageapi.Line) sqlproxy.System {
	return sqlproxy.System{
		ID: l.Control.SystemID, Major: l.Control.Major, SegmentSize: uint32(l.SegmentSize()), Timeline: l.History.Timeline, End: l.End,
		Settings: map[string]string{"wal_segment_size": fmt.Sprintf("%dMB", l.SegmentSize()>>20), "data_directory_mode": "0700", "in_hot_standby": "on"},
	}
}

func (s *source) Identify(ctx context.Context) (sqlproxy.System, error) {
	l, err := s.client.Line(ctx, pageapi.Position{})
	if err != nil {
		return sqlproxy.System{}, err
	}
	return systemOf(l), nil
}

func (s *source) History(ctx context.Context, tli pg.TimelineID) ([]byte, error) {
	var b bytes.Buffer
	err := s.client.WALFile(ctx, 0, wal.HistoryName(tli), &b)
	return b.Bytes(), err
}

func (s *source) Follow(ctx context.Context, tli pg.TimelineID, from pg.LSN, fn func(pg.LSN, []byte) error) (pg.LSN, pg.TimelineID, error) {
	return s.client.FollowWAL(ctx, tli, from, fn)
}
