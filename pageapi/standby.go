package pageapi

import (
	"context"
	"encoding/binary"

	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal"
	"everpage/wal/pg"
)

// NewStandby returns the start position and options for a new standby of the primary. It fails if the nodes no longer
// have the WAL that the standby needs to start.
func (c *Client) NewStandby(ctx context.Context) (Position, *datadir.Standby, error) {
	redo, record, err := c.LastCheckPoint(ctx)
	if err != nil {
		return redo, nil, err
	}
	line, err := c.Line(ctx, Position{Branch: redo.Branch})
	if err != nil {
		return redo, nil, err
	}
	if err := checkWALFrom(ctx, c, line, redo.LSN); err != nil {
		return redo, nil, err
	}
	if err := c.checkPageImages(ctx, redo.Branch, redo.LSN, line.End); err != nil {
		return redo, nil, err
	}
	return redo, &datadir.Standby{CheckPoint: record, History: line.History, Overflowed: overflowed(ctx, c, line, redo.LSN, record)}, nil
}

// checkPageImages refuses the standby of an "everpage primary" that has full_page_writes off at one of some LSNs. Other
// primaries may have that because their disks cannot tear a page.
func (c *Client) checkPageImages(ctx context.Context, branch uint32, lsns ...pg.LSN) error {
	for _, lsn := range lsns {
		snapshot, err := c.Snapshot(ctx, Position{Branch: branch, LSN: lsn})
		if err != nil {
			return err
		}
		cluster, err := snapshot.Cluster(ctx, lsn)
		if err != nil {
			return err
		}
		if !cluster.Control.Copy.FullPageWrites {
			return c.refuseIfManaged(ctx)
		}
	}
	return nil
}

func (c *Client) refuseIfManaged(ctx context.Context) error {
	admin, address, err := c.Admin(ctx)
	if err != nil {
		return err
	}
	status, err := admin.Status(ctx, &pb.StatusRequest{})
	if err != nil {
		return CallError(address, err)
	}
	if status.GetPrimary().GetView().GetPhase() != pb.PrimaryView_PHASE_MANAGED {
		return nil
	}
	return Errorf(Invalid, "the primary has full_page_writes off, so a crash could corrupt a standby; "+
		"on the primary, run: ALTER SYSTEM SET full_page_writes = on; SELECT pg_reload_conf(); CHECKPOINT;")
}

// CheckStandbyWAL returns an error if the nodes no longer have the WAL at a standby's redo position.
func (c *Client) CheckStandbyWAL(ctx context.Context, redo Position) error {
	line, err := c.Line(ctx, Position{Branch: redo.Branch})
	if err != nil {
		return err
	}
	return checkWALFrom(ctx, c, line, redo.LSN)
}

// checkWALFrom reads the first bytes only: WAL is removed from its oldest end.
func checkWALFrom(ctx context.Context, c *Client, line *Line, redo pg.LSN) error {
	found := false
	_, err := c.ReadWAL(ctx, line, redo, func(pg.LSN, []byte) error {
		found = true
		return errAhead
	})
	const advice = "run CHECKPOINT on the primary, or wait for the next one, and try again"
	switch {
	case found:
		return nil
	case err == nil:
		return Errorf(OutOfWindow, "a new standby needs the WAL since the last checkpoint (%s), which no node has: %s", redo, advice)
	case CodeOf(err) == WrongOwner: // FailedPrecondition
		return Errorf(OutOfWindow, "a new standby needs the WAL since the last checkpoint (%s), which has been removed: %s; a larger --wal-keep-size keeps more (%w)", redo, advice, err)
	}
	return Errorf(CodeOf(err), "could not read the WAL since the last checkpoint (%s), which a new standby needs: %w; if it has been removed, %s", redo, err, advice)
}

// overflowed reports whether the lists of running transactions around a checkpoint all lack subtransactions, so that a
// hot standby cannot take a snapshot from them (ProcArrayApplyRecoveryInfo). If the WAL does not tell, it is false.
func overflowed(ctx context.Context, c *Client, line *Line, redo, record pg.LSN) (seen bool) {
	const (
		before, after = 256 << 10, 2 << 20 // a checkpoint writes the list right before its record
		runningXacts  = 0x10               // XLOG_RUNNING_XACTS
		header        = 24                 // MinSizeOfXactRunningXacts
	)
	r, err := c.Records(ctx, line, max(redo, record-min(record, before)))
	if err != nil {
		return false
	}
	for rec, err := r.Next(); err == nil && rec.Start < record+after; rec, err = r.Next() {
		if rec.Rmgr != wal.RmStandby || rec.Op() != runningXacts {
			continue
		}
		m, le := rec.Main, binary.LittleEndian
		if len(m) < header || len(m) != header+4*int(le.Uint32(m)+le.Uint32(m[4:])) || m[8] == 0 {
			return false
		}
		seen = true
	}
	return seen
}
