package masking

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/compute/endpoint/masking/leftover"
	"everpage/cmd/internal/session"
	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

const identifier = `(?:(?:"[^"]+")+|[\pL_][\pL\d_$]*)`

// statementTarget finds the tables of statements that may match no live row, and then leave no WAL. A false match, as in a
// comment or another schema, costs only a rewrite.
var statementTarget = regexp.MustCompile(`(?i)\b(?:(?:update|delete\s+from|merge\s+into)\s+)+(?:only\s+)?(?:` + identifier + `\.)*(` + identifier + `)`)

// tableLayouts returns each table's OID, its filenode, a value that changes when it gets a new file or loses a column,
// and whether its writes leave no heap records.
const tableLayouts = `SELECT oid, pg_relation_filenode(oid),
		(pg_relation_filepath(oid), (SELECT count(*) FROM pg_attribute WHERE attrelid = c.oid AND attisdropped)),
		relpersistence = 'u' OR relam <> (SELECT oid FROM pg_am WHERE amname = 'heap')
	FROM pg_class c WHERE relkind = 'r' AND relpersistence <> 't'`

// recordTables notes the targets of the script and the layouts of all tables, and retains the WAL from here on.
func (r *run) recordTables(ctx context.Context) error {
	for _, match := range statementTarget.FindAllStringSubmatch(r.Script, -1) {
		rows, err := session.Query(ctx, r.conn, `WITH RECURSIVE tree AS (
				SELECT oid FROM pg_class WHERE relname = (parse_ident(convert_from($1, 'UTF8')))[1]::name
				UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = oid)
			TABLE tree`, fmt.Sprintf(`\x%x`, match[1]))
		if err != nil {
			return err
		}
		for _, row := range rows {
			r.written[row[0]] = true
		}
	}
	rows, err := session.Query(ctx, r.conn, tableLayouts)
	if err != nil {
		return err
	}
	for _, row := range rows {
		r.layouts[row[0]] = row[2]
	}
	r.startLSN, err = r.value(ctx, "SELECT pg_current_wal_insert_lsn() FROM pg_create_physical_replication_slot('everpage_masking', true, true)")
	return err
}

// findWritten adds the tables that the script has changed. Unlike locks and cumulative statistics, the WAL shows the
// writes of all its transactions and sessions, whatever it has set or reset. A write that was rolled back is no change,
// but its table is rewritten too, since the dead rows may hold copies of old values.
func (r *run) findWritten(ctx context.Context) error {
	files, err := r.writtenFiles(ctx)
	if err != nil {
		return fmt.Errorf("could not read the WAL of the --init script: %w", err)
	}
	rows, err := session.Query(ctx, r.conn, tableLayouts)
	if err != nil {
		return err
	}
	for _, row := range rows {
		filenode, err := strconv.ParseUint(row[1], 10, 32)
		if err != nil {
			return err
		}
		oid, writes := row[0], files[pg.Oid(filenode)]
		for change, xids := range writes {
			if err := r.recordOutcomes(ctx, oid, change, xids); err != nil {
				return fmt.Errorf("could not tell which changes of the --init script have committed: %w", err)
			}
		}
		hasNewLayout := r.layouts[oid] != row[2]
		if hasNewLayout {
			r.changes[oid] = leftover.Replaced
		}
		if writes != nil || hasNewLayout || row[3] == "t" {
			r.written[oid] = true
		}
	}
	return session.Exec(ctx, r.conn, "SELECT pg_drop_replication_slot('everpage_masking')")
}

// writers lists the transactions and subtransactions that have made each kind of change to a file.
type writers map[leftover.Change][]pg.TransactionID

func (w writers) add(record *wal.Record) {
	const heapOpMask, heapDelete = 0x70, 0x10 // XLOG_HEAP_OPMASK, XLOG_HEAP_DELETE
	change := leftover.Replaced
	if record.Rmgr == wal.RmHeap && record.Info&heapOpMask == heapDelete {
		change = leftover.Deleted
	}
	xids := w[change]
	isRepeated := len(xids) > 0 && xids[len(xids)-1] == record.XID
	if record.XID != 0 && !isRepeated {
		w[change] = append(xids, record.XID)
	}
}

// writtenFiles returns the filenodes in which rows have changed since startLSN.
func (r *run) writtenFiles(ctx context.Context) (map[pg.Oid]writers, error) {
	rows, err := session.Query(ctx, r.conn, flushWAL+", pg_size_bytes(current_setting('wal_segment_size'))")
	if err != nil {
		return nil, err
	}
	start, startErr := pg.ParseLSN(r.startLSN)
	end, endErr := pg.ParseLSN(rows[0][0])
	size, sizeErr := strconv.Atoi(rows[0][1])
	if err := errors.Join(startErr, endErr, sizeErr); err != nil {
		return nil, err
	}
	source := serverWAL{ctx, r.conn, wal.SegmentSize(size)}
	reader, err := wal.NewReader(source, wal.ReaderOptions{SegmentSize: source.size, Major: r.Major, End: end})
	if err != nil {
		return nil, err
	}
	files := map[pg.Oid]writers{}
	for reader.Seek(start); reader.Position() < end; {
		record, err := reader.Next()
		if err != nil {
			return nil, err
		}
		if record.Undecoded != nil {
			return nil, record.Undecoded
		}
		if redo.ChangesRows(record) {
			for i := range record.Blocks {
				filenode := record.Blocks[i].Rel
				if files[filenode] == nil {
					files[filenode] = writers{}
				}
				files[filenode].add(record)
			}
		}
	}
	return files, nil
}

// serverWAL is a wal.Source that reads pg_wal by SQL.
type serverWAL struct {
	ctx  context.Context
	conn *pgconn.PgConn
	size wal.SegmentSize
}

func (s serverWAL) ReadWAL(p []byte, at pg.LSN) (int, error) {
	// Before PostgreSQL 17, pg_walfile_name assigns a segment's first byte to the previous segment.
	sql := fmt.Sprintf("SELECT pg_read_binary_file('pg_wal/' || pg_walfile_name('%s'), %d, %d)", s.size.Floor(at)+1, s.size.Offset(at), len(p))
	const binaryFormat = 1
	result := s.conn.ExecParams(s.ctx, sql, nil, nil, nil, []int16{binaryFormat}).Read()
	if result.Err != nil {
		return 0, result.Err
	}
	if len(result.Rows[0][0]) == 0 {
		return 0, wal.ErrMore
	}
	return copy(p, result.Rows[0][0]), nil
}
