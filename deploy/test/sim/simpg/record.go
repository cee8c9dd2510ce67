package simpg

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strconv"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/pgtest"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// This file runs the workload on a real server, and records its files and its WAL.

const (
	database = "postgres"
	maxSlots = 32
)

// recorder fills a Recording.
type recorder struct {
	*Recording
	server  *pgtest.Server
	conn    *pgx.Conn
	reader  *wal.Reader
	flushed pg.LSN

	live   map[pg.RelFork]*fork // the forks that existing relations have or may get
	latest map[Page]pg.Page
}

func record(ctx context.Context) (_ *Recording, err error) {
	server, err := pgtest.Init(ctx, pgtest.Config{
		Major:      int(major),
		InitdbArgs: []string{"--wal-segsize=1"},
		Settings: map[string]string{
			"autovacuum":             "off",
			"checkpoint_timeout":     "1d",
			"max_wal_size":           "1GB",
			"max_slot_wal_keep_size": "64GB",
			"max_wal_senders":        strconv.Itoa(maxSlots),
			"max_replication_slots":  strconv.Itoa(maxSlots),
		},
	})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, server.Close()) }()
	configuration, err := shortenConfiguration(server.DataDir())
	if err != nil {
		return nil, err
	}
	if err := server.StartAgain(ctx); err != nil {
		return nil, err
	}
	if _, err := server.SQL(ctx, database, prepareSQL...); err != nil {
		return nil, err
	}
	conn, err := server.Conn(ctx, database)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)

	r := &recorder{Recording: new(Recording), server: server, conn: conn, latest: map[Page]pg.Page{}}
	if err := r.recordAnswers(ctx, configuration); err != nil {
		return nil, fmt.Errorf("record answers: %w", err)
	}
	w := newWorkload()
	if err := r.recordBase(ctx, w.setup()); err != nil {
		return nil, fmt.Errorf("record step 0: %w", err)
	}
	for n := 1; n <= transactions; n++ {
		if err := r.recordStep(ctx, w.maintenance(n), w.transaction(n)); err != nil {
			return nil, fmt.Errorf("record step %d: %w", n, err)
		}
	}
	r.emptyIdleCatalogs()
	return r.Recording, nil
}

var commentLine = regexp.MustCompile(`(?m)^\s*#.*\n`)

// shortenConfiguration removes the comments from the files that nodes read every minute, and returns these.
func shortenConfiguration(data string) (map[string][]byte, error) {
	files := map[string][]byte{}
	for _, name := range []string{"postgresql.conf", "postgresql.auto.conf", "pg_hba.conf", "pg_ident.conf"} {
		path := filepath.Join(data, name)
		content, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		files[name] = append(commentLine.ReplaceAll(content, nil), '\n')
		if err := os.WriteFile(path, files[name], 0o600); err != nil {
			return nil, err
		}
	}
	return files, nil
}

// recordBase records step 0. Its records are not played.
func (r *recorder) recordBase(ctx context.Context, setup string) error {
	if _, err := r.server.SQL(ctx, database, shrinkSQL...); err != nil {
		return err
	}
	if _, err := r.server.SQL(ctx, database, setup, "SELECT pg_create_physical_replication_slot('recorder', true)"); err != nil {
		return err
	}
	if err := r.recordFiles(ctx); err != nil {
		return err
	}
	var err error
	r.reader, err = wal.NewReader(r, wal.ReaderOptions{SegmentSize: segmentSize, Major: major, Growing: true})
	if err != nil {
		return err
	}
	r.reader.Seek(r.Control.CheckPoint)
	if err := r.recordStep(ctx, "", emptyTransaction); err != nil {
		return err
	}
	r.Steps[0].Records = nil
	r.Ends = nil
	return nil
}

var relationFile = regexp.MustCompile(`^(global|base/\d+)/\d`)

func (r *recorder) recordFiles(ctx context.Context) error {
	conn, err := stream.Connect(ctx, r.server.URI(database), stream.Replication, "recorder")
	if err != nil {
		return err
	}
	r.Files = map[string][]byte{}
	_, err = stream.Backup(ctx, conn, stream.BackupOptions{}, func(f stream.BackupFile) error {
		content, err := io.ReadAll(f)
		if err != nil {
			return err
		}
		switch {
		case f.Name == "global/pg_control":
			r.Control, err = pg.ReadControl(content)
		case f.Name != "backup_label" && !relationFile.MatchString(f.Name):
			r.Files[f.Name] = content
		}
		return err
	})
	return err
}

// emptyTransaction changes no page, but its commit is flushed.
const emptyTransaction = "SELECT pg_logical_emit_message(true, '', '')"

// recordStep records the next step. Reading its pages can prune a catalog, which is then ahead of the commit. In that
// case the step is extended by another commit.
func (r *recorder) recordStep(ctx context.Context, maintenance, transaction string) error {
	if maintenance != "" {
		if _, err := r.conn.Exec(ctx, maintenance); err != nil {
			return err
		}
	}
	var s step
	touched := footprint{pages: map[Page]bool{}}
	for {
		if err := r.commit(ctx, transaction, &s, &touched); err != nil {
			return err
		}
		err := r.recordPages(ctx, &s, touched)
		if err == nil {
			r.Steps = append(r.Steps, s)
			return nil
		}
		if !errors.Is(err, errPageAhead) {
			return err
		}
		transaction = emptyTransaction
	}
}

// commit runs a transaction, and adds all records up to its commit to a step.
func (r *recorder) commit(ctx context.Context, sql string, s *step, touched *footprint) error {
	results, err := r.conn.PgConn().Exec(ctx, "BEGIN; SELECT txid_current(); "+sql+"; COMMIT; SELECT pg_current_wal_flush_lsn()").ReadAll()
	if err != nil {
		return err
	}
	if _, err := fmt.Sscan(string(results[1].Rows[0][0]), &s.XID); err != nil {
		return err
	}
	r.flushed, err = pg.ParseLSN(string(results[len(results)-1].Rows[0][0]))
	if err != nil {
		return err
	}
	for {
		rec, err := r.reader.Next()
		if err != nil {
			return err
		}
		s.Records = append(s.Records, bytes.Clone(rec.Raw))
		r.Ends = append(r.Ends, rec.End)
		touched.add(rec)
		if isCommit(rec) && rec.XID == s.XID {
			return nil
		}
	}
}

func isCommit(rec *wal.Record) bool {
	const operationMask, commit = 0x70, 0x00
	return rec.Rmgr == wal.RmTransaction && rec.Info&operationMask == commit
}

// ReadWAL implements wal.Source for what the real server has flushed.
func (r *recorder) ReadWAL(p []byte, at pg.LSN) (int, error) {
	if at >= r.flushed {
		return 0, wal.ErrMore
	}
	segment := wal.Segment{Timeline: 1, Number: segmentSize.Number(at)}
	file, err := os.Open(filepath.Join(r.server.WALDir(), segment.Name(segmentSize)))
	if err != nil {
		return 0, err
	}
	defer file.Close()
	end := min(at+pg.LSN(len(p)), r.flushed, segmentSize.Start(segment.Number+1))
	return file.ReadAt(p[:end-at], int64(segmentSize.Offset(at)))
}
