package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/backup/archive"
	"everpage/backup/store"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file has what only the large cluster needs: its nodes share an archive, and most of them have no slot.

func (r *run) archives() bool { return r.o.nodes == largeCount }

func (r *run) objects() string { return filepath.Join(r.o.dir, "objects") }

// fillWAL writes a tenth of a segment, so that some node is nearly always archiving one.
func fillWAL(ctx context.Context, conn *pgx.Conn) error {
	_, err := conn.Exec(ctx, "select pg_logical_emit_message(false, 'filler', repeat(md5(random()::text), 3200))")
	return err
}

// killArchivers kills the leader, which orders the archive, and one of its helpers without a slot.
func (r *run) killArchivers(ctx context.Context) error {
	leader, err := r.leader(ctx)
	if err != nil {
		return err
	}
	helper := nodeCount + r.random.IntN(r.o.nodes-nodeCount)
	return r.killSome(ctx, slices.Compact([]int{helper, leader})...)
}

// killFeeder kills one of the nodes with a slot.
func (r *run) killFeeder(ctx context.Context) error { return r.killSome(ctx, r.random.IntN(nodeCount)) }

// checkArchive reads every record of the archive, up to the shutdown checkpoint of the stopped primary.
func (r *run) checkArchive(ctx context.Context) (records int, err error) {
	content, err := os.ReadFile(filepath.Join(r.primary.DataDir(), "global", "pg_control"))
	if err != nil {
		return 0, err
	}
	control, err := pg.ReadControl(content)
	if err != nil {
		return 0, err
	}
	objects, err := store.OpenFile(r.objects())
	if err != nil {
		return 0, err
	}
	id := archive.ID{SystemID: control.SystemID, SegmentSize: wal.SegmentSize(control.WALSegmentSize)}
	history, err := wal.ReadHistory(r.primary.WALDir(), control.Copy.Timeline)
	if err != nil {
		return 0, err
	}
	for {
		inv, err := archive.List(ctx, objects, id)
		if err != nil {
			return 0, err
		}
		first, _ := inv.First(1)
		end := inv.End(history, first)
		if end > control.CheckPoint {
			src := archive.NewSource(ctx, objects, inv, history, r.o.dir)
			defer src.Close()
			return readRecords(src, wal.ReaderOptions{SegmentSize: id.SegmentSize, SystemID: id.SystemID, History: &history}, first, control.CheckPoint)
		}
		if retry.Sleep(ctx, time.Second) != nil {
			return 0, fmt.Errorf("it is complete only up to %s, and the primary stopped at %s", end, control.CheckPoint)
		}
	}
}

// readRecords checks and counts the records from the start of a segment up to the one that starts at last.
func readRecords(src wal.Source, opt wal.ReaderOptions, first, last pg.LSN) (int, error) {
	reader, err := wal.NewReader(src, opt)
	if err != nil {
		return 0, err
	}
	reader.Find(first)
	for records := 1; ; records++ {
		record, err := reader.Next()
		if err != nil || record.Start == last {
			return records, err
		}
	}
}
