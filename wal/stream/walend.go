package stream

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"everpage/wal/pg"
)

// WALEnd is the end of a primary's WAL.
type WALEnd struct {
	Timeline pg.TimelineID
	Flushed  pg.LSN // includes every synchronous commit that has returned; it can lie within a record
	// Inserted also includes the asynchronous commits. It is 0 if it is not known.
	Inserted pg.LSN
	// A commit that has returned and follows the record at Checkpoint has a 64-bit transaction ID in [FirstXID,
	// EndXID). All three are 0 over a replication connection.
	Checkpoint       pg.LSN
	FirstXID, EndXID uint64
	// FlushDelay is the time within which PostgreSQL promises to flush an asynchronous commit.
	FlushDelay time.Duration
}

// flushDelays is WALEnd.FlushDelay in units of wal_writer_delay.
const flushDelays = 3

// A transaction that was not active at the last checkpoint ended before that checkpoint's record. A shutdown
// checkpoint has no active transaction.
const walEndQuery = `SET search_path = pg_catalog;
SELECT pg_current_wal_flush_lsn(), pg_current_wal_insert_lsn(), checkpoint_lsn, concat_ws(' ',
	system_identifier, left(pg_walfile_name(pg_current_wal_lsn()), 8), pg_snapshot_xmax(pg_current_snapshot()),
	coalesce(nullif(oldest_active_xid::text, '0'), split_part(next_xid, ':', 2)), current_setting('wal_writer_delay'))
FROM pg_control_system(), pg_control_checkpoint()`

// ReadWALEnd asks a primary for the end of its WAL, without writing any. It fails for a standby, and for a server
// with another identity.
//
// A replication connection cannot see unflushed WAL. It reports none, unless commits are asynchronous by default.
func ReadWALEnd(ctx context.Context, c *Conn, want ServerIdentity) (p WALEnd, err error) {
	if c.mode == Replication {
		return readFlushed(ctx, c, want)
	}
	row, err := c.row(ctx, walEndQuery, 4)
	if err != nil {
		return p, err
	}
	var systemID int64
	var oldest uint32
	var delay string
	var errs [5]error
	p.Flushed, errs[0] = pg.ParseLSN(string(row[0]))
	p.Inserted, errs[1] = pg.ParseLSN(string(row[1]))
	p.Checkpoint, errs[2] = pg.ParseLSN(string(row[2]))
	_, errs[3] = fmt.Sscanf(string(row[3]), "%d %x %d %d %s", &systemID, &p.Timeline, &p.EndXID, &oldest, &delay)
	p.FlushDelay, errs[4] = time.ParseDuration(delay)
	if err := errors.Join(errs[:]...); err != nil {
		return p, err
	}
	p.FirstXID = p.EndXID - uint64(max(0, int32(uint32(p.EndXID)-oldest)))
	p.FlushDelay *= flushDelays
	return p, want.check(uint64(systemID), p.Timeline)
}

func readFlushed(ctx context.Context, c *Conn, want ServerIdentity) (WALEnd, error) {
	s, err := IdentifySystem(ctx, c)
	if err != nil {
		return WALEnd{}, err
	}
	r := settingReader{ctx: ctx, c: c}
	delay, err := time.ParseDuration(r.text("wal_writer_delay"))
	p := WALEnd{Timeline: s.Timeline, Flushed: s.Position, FlushDelay: flushDelays * delay}
	if r.text("synchronous_commit") != "off" {
		p.Inserted = p.Flushed
	}
	return p, errors.Join(r.err, err, s.CheckSource(), want.check(s.SystemID, s.Timeline))
}

// Committed returns those of some 64-bit transaction IDs that have committed. It needs an SQL connection.
func Committed(ctx context.Context, c *Conn, xids []uint64) ([]uint64, error) {
	list := make([]string, len(xids))
	for i, xid := range xids {
		list[i] = strconv.FormatUint(xid, 10)
	}
	rows, err := c.rows(ctx, "SET search_path = pg_catalog; SELECT x FROM unnest('{"+strings.Join(list, ",")+
		"}'::xid8[]) x WHERE pg_xact_status(x) = 'committed'")
	committed := make([]uint64, len(rows))
	for i := 0; i < len(rows) && err == nil; i++ {
		committed[i], err = strconv.ParseUint(string(rows[i][0]), 10, 64)
	}
	return committed, err
}
