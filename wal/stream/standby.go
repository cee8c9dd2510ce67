package stream

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"everpage/wal"
	"everpage/wal/pg"
)

// This file holds what differs when the followed server is a standby.

// Transient conditions of a standby.
var (
	// ErrStandbyBehind means that a standby must replay more WAL before it can send what follows the WAL received.
	ErrStandbyBehind = errors.New("waiting for the standby to catch up")
	// ErrBackupTimeline means that the base backup of a standby would span a timeline switch.
	ErrBackupTimeline = errors.New("the standby has changed timelines")

	errNewTimeline = errors.New("the timeline ended during the connection")
)

// CheckKind is like CheckSource, but accepts a standby unless the kind is pg.KindPrimary.
func (s Server) CheckKind(kind pg.ServerKind) error {
	s.InRecovery = s.InRecovery && kind == pg.KindPrimary
	return s.CheckSource()
}

// CheckStandbyConninfo refuses a connection string that chooses among servers. Choosing means connecting to each of
// them, which may include the primary.
func CheckStandbyConninfo(conninfo string) error {
	cfg, err := parseConninfo(conninfo, SQL, "")
	if err != nil || hosts(cfg) == 1 && cfg.ValidateConnect == nil {
		return err
	}
	return &ConnectError{
		Kind: ErrConninfo, Where: "conninfo", Err: errors.New("choosing among servers could connect to the primary"),
		Hint: "name only the standby's host, without target_session_attrs",
	}
}

// cascades reports whether the server was attached as a standby and still is one. Its synchronous_standby_names then
// has no effect, and is reported as empty.
func (c *Conn) cascades(id ServerIdentity) bool {
	return id.Kind != pg.KindPrimary && c.pgc.ParameterStatus("in_hot_standby") == "on"
}

// lagging returns ErrStandbyBehind for a standby that has not reached a position yet. Unlike a primary, it has lost
// nothing: it reports only what it has replayed after a restart, and while its replay is on an older timeline.
func lagging(pos Position, s Server, h wal.History) error {
	if !s.InRecovery || descends(h, pos.History) != nil || s.Timeline == pos.Timeline && s.Position >= pos.Next {
		return nil
	}
	return fmt.Errorf("%w: it is at %s on timeline %d, and the history is at %s on timeline %d",
		ErrStandbyBehind, s.Position, s.Timeline, pos.Next, pos.Timeline)
}

// maxSendSize is the most WAL that a walsender reads for one message.
const maxSendSize = 16 * pg.BlockSize

// awaitsReplay reports whether a segment that a standby could not open may be the one that it is replaying. An archive
// supplies the segment of a timeline switch under the new timeline's name, which the walsender tries only after the
// switch is replayed.
func (s *session) awaitsReplay() bool {
	return s.server.InRecovery && !s.from.switched && s.next+maxSendSize > s.r.o.SegmentSize.Floor(s.server.Position-1)
}

// clearStalePages zeroes the whole pages in p whose header has another address. A standby that has replayed a segment
// switch sends the rest of the segment without waiting to receive its zeros, so a recycled file's old contents can take
// their place. Anywhere else, such a page is invalid both before and after.
func clearStalePages(at pg.LSN, p []byte) {
	const addressOffset = 8 // of xlp_pageaddr
	for i := int(-at % pg.BlockSize); i+pg.BlockSize <= len(p); i += pg.BlockSize {
		if binary.LittleEndian.Uint64(p[i+addressOffset:]) != uint64(at)+uint64(i) {
			clear(p[i : i+pg.BlockSize])
		}
	}
}

// StandbyBackupEnd returns an LSN at which a base backup that a standby has just sent is consistent, or
// ErrBackupTimeline if the standby has since left the backup's timeline.
//
// BackupResult.End is only the standby's minimum recovery point, which not every change of a file advances. No file is
// ahead of the replay position. Without an SQL connection, the end of the received WAL stands in for that.
func (via Connector) StandbyBackupEnd(ctx context.Context, conninfo, applicationName string, b BackupStart) (pg.LSN, error) {
	var replayed [][]byte
	if sql, err := via.Connect(ctx, conninfo, SQL, applicationName); err == nil {
		replayed, _ = sql.row(ctx, "SELECT pg_catalog.pg_last_wal_replay_lsn()", 1) // optional, as the connection is
		sql.Close()
	}
	c, err := via.Connect(ctx, conninfo, Replication, applicationName)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	now, err := IdentifySystem(ctx, c)
	switch {
	case err != nil:
		return 0, err
	case now.Timeline != b.Timeline || !now.InRecovery:
		return 0, fmt.Errorf("%w during the base backup", ErrBackupTimeline)
	case replayed == nil:
		return now.Position, nil
	}
	return pg.ParseLSN(string(replayed[0]))
}

// HasSlot reports whether the server of a replication connection has any of some slots. PostgreSQL 14 is asked over an
// SQL connection to conninfo.
func HasSlot(ctx context.Context, c *Conn, conninfo string, names []string) (bool, error) {
	if c.major < 15 {
		sql, err := c.via.Connect(ctx, conninfo, SQL, "everpage slots")
		if err != nil {
			return false, err
		}
		defer sql.Close()
		found, err := Slots(ctx, sql, names...)
		return len(found) > 0, err
	}
	for _, name := range names {
		if _, err := ReadSlot(ctx, c, name); err == nil || errors.Is(err, ErrSlotLost) {
			return true, nil
		} else if !errors.Is(err, ErrSlotMissing) {
			return false, err
		}
	}
	return false, nil
}

// standby adds the needs of a server in recovery. Its own full_page_writes is irrelevant; its last restartpoint has
// the primary's. sql may be nil.
func (p *Plan) standby(ctx context.Context, sql *Conn, o PlanOptions) {
	p.add(Need{What: "a standby", State: Met, Have: "PostgreSQL " + p.Server.Version})
	if o.Kind == pg.KindStandby && p.Server.SynchronousNames != "" {
		p.add(Need{What: "synchronous_standby_names", State: Met,
			Have: p.Server.SynchronousNames + " (without effect until the standby is promoted)"})
	}
	n := Need{What: NeedPageImages, State: Unknown, Want: "on",
		Why: "a standby refuses base backups without it"}
	if sql != nil {
		row, err := sql.row(ctx, "SELECT full_page_writes FROM pg_control_checkpoint()", 1)
		switch {
		case err != nil:
			n.Why += "; " + err.Error()
		case string(row[0]) == "t":
			n.State, n.Have = Met, "on"
		default:
			n.State, n.Have = Missing, "off"
			if o.Imported {
				n.State = Advised
			}
			n.Fix = []string{"-- on the primary:", "ALTER SYSTEM SET full_page_writes = on;", "SELECT pg_reload_conf();",
				"CHECKPOINT;", "-- then on the standby:", "CHECKPOINT;"}
		}
	}
	p.add(n)
	if o.Kind == pg.KindStandby && sql != nil {
		p.standbyOfArchive(ctx, sql)
	}
}

// standbyOfArchive warns that a standby which does not stream supplies only the WAL that it has replayed.
func (p *Plan) standbyOfArchive(ctx context.Context, sql *Conn) {
	r, err := ReadRecovery(ctx, sql)
	if err != nil || r.Streams { // the node repeats the query, and reports its failure
		return
	}
	delay, err := sql.show(ctx, "recovery_min_apply_delay")
	if err != nil || delay == "0" {
		return
	}
	p.add(Need{What: "recovery_min_apply_delay", State: Advised, Have: delay,
		Why: "the standby does not stream, so the history is as delayed as its replay; " +
			`to reach a later accident, stop the standby and give its directory and restore command to "everpage import"`})
}
