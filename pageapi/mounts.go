package pageapi

import (
	"context"
	"errors"
	"math"
	"time"

	"everpage/cluster/mountmode"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// MountRole is the kind of server that runs on a mount.
type MountRole string

// The roles of mounts.
const (
	MountPrimary MountRole = "primary"
	MountStandby MountRole = "standby"
	MountCopy    MountRole = "copy"
	MountBranch  MountRole = "branch" // the SQL endpoint's own server, which keeps no command from removing its pages
)

// Mount describes a data directory that reads pages from the nodes. The cluster records it as a lease.
type Mount struct {
	ID     string // random, chosen by the client; whoever knows it can move and release the lease
	Holder string // for people, such as "/srv/pg on db1"
	Role   MountRole
	// Pos is where its remote pages are. Its LSN never decreases. Below the horizon, it must already be pinned.
	Pos Position
	// Next, if not zero, is a later position that it is about to move to. It need not be readable yet, and stays pinned
	// until Pos moves or another Next is reported. If it evicts as a primary, a stored one yields to no earlier one.
	Next Position
	// History also holds the history after Pos, until Pos has not moved for 24 hours in which WAL arrived.
	History bool
	For     time.Duration // the lease ends this long after the last report; 0: never

	RemoteBytes, TotalBytes int64  // pages that only the nodes have; all pages at its creation
	UsedBytes, LimitBytes   int64  // of a mount with a size limit; else 0
	Problem                 string // a lasting failure, with its remedy

	Mode     mountmode.Mode
	Timeline pg.TimelineID // of its server's last checkpoint; 0: not known
	Shutdown pg.LSN        // where its shutdown checkpoint begins, while it is a primary that is shut down; else 0
	Mismatch string        // describes pages that differ from the nodes', which indicates a fault in redo
	Usage    MountUsage    // of a mount with a size limit

	// Checkpoint, if not zero, makes the nodes check that they follow this directory, and not a copy of it that has the
	// same ID. It requires a Mode that evicts as a primary.
	Checkpoint MountCheckpoint
}

// MountCheckpoint identifies the last checkpoint of a mount's server.
type MountCheckpoint struct {
	LSN  pg.LSN // where its record begins
	Time int64  // in seconds since 1970
	Own  bool   // it was written while the reporting process ran, so no copy of the directory has inherited it
}

// MountReceipt is the answer to a report.
type MountReceipt struct {
	// Unconfirmed says that the lease stays where it is until the nodes have received a checkpoint of this directory.
	// The pages at Pos and Next are retained all the same.
	Unconfirmed bool
}

// MountUsage describes the disk space and the reads of a mount with a size limit.
type MountUsage struct {
	PageBytes      int64 // local pages in the main forks of WAL-logged relations
	CacheBytes     int64 // copies of remote pages; the cache grows into unused space
	WALBytes       int64
	UnloggedBytes  int64
	TemporaryBytes int64 // temporary files and tables
	OtherBytes     int64 // such as other forks, the commit log, and the differences of evicted pages
	FreeBytes      int64 // of the file system that has pg_wal

	// Reads counts the reads of relations in about the last minute that the kernel's cache did not serve. Misses counts
	// those that waited for the nodes, and MissLatency is their mean duration.
	Reads, Misses int64
	MissLatency   time.Duration

	Behind EvictionDelay
}

// EvictionDelay is the reason why a mount is larger than eviction aims at. The values appear in JSON output and metrics.
type EvictionDelay string

// The reasons why eviction is behind.
const (
	NotBehind         EvictionDelay = ""
	BehindWrites      EvictionDelay = "writes"      // the server writes faster than pages are evicted
	BehindNodes       EvictionDelay = "nodes"       // they are away, or lack the server's WAL
	BehindStore       EvictionDelay = "store"       // the object store lacks the server's WAL
	BehindUnevictable EvictionDelay = "unevictable" // the rest is WAL, temporary files, unlogged tables and the like
	BehindHistory     EvictionDelay = "history"     // the base can never move again; reported at any size
	BehindDisk        EvictionDelay = "disk"        // the mount's own disk is full or fails
)

// ErrMountSuperseded is the cause of the error of [Client.ReportMount] for a primary that is shut down, and whose
// successor has all of its WAL, or which was never started before its take-over was revoked. Its pages are no longer
// retained.
var ErrMountSuperseded = errors.New("another server is the primary, with all of this one's WAL")

// ErrNoObjectStore is the cause of the error of [Client.AwaitMountStored] in a cluster without an object store.
var ErrNoObjectStore = errors.New("the cluster has no object store")

const (
	mountPatience = 2 * time.Second // after which another node is called too
	mountPause    = 100 * time.Millisecond
)

// ReportMount creates or updates the lease of a mount. It fails with OutOfWindow if a position cannot be pinned, and
// with Invalid if the cluster cannot have such a mount. See also [ErrMountSuperseded].
func (c *Client) ReportMount(ctx context.Context, m Mount) error {
	_, err := c.SendMountReport(ctx, m)
	return err
}

// SendMountReport is [Client.ReportMount] with the nodes' answer.
func (c *Client) SendMountReport(ctx context.Context, m Mount) (MountReceipt, error) {
	if m.For < 0 || m.For > math.MaxUint32*time.Second {
		return MountReceipt{}, Errorf(Invalid, "invalid lease duration %s", m.For)
	}
	req := &pb.ReportMountRequest{
		Id: m.ID, Holder: pg.Text(m.Holder), Branch: m.Pos.Branch, Lsn: uint64(m.Pos.LSN),
		History: m.History, Seconds: uint32((m.For + time.Second - 1) / time.Second),
		Report: &pb.MountReport{
			Role: string(m.Role), NextBranch: m.Next.Branch, NextLsn: uint64(m.Next.LSN), Problem: pg.Text(m.Problem),
			RemoteBytes: m.RemoteBytes, TotalBytes: m.TotalBytes, UsedBytes: m.UsedBytes, LimitBytes: m.LimitBytes,
			KeepsLimit: m.Mode.EvictsAsPrimary(), Timeline: m.Timeline, ShutdownLsn: uint64(m.Shutdown), Mismatch: pg.Text(m.Mismatch),
			Usage: m.Usage.toWire(),
		},
	}
	if last := m.Checkpoint; last.LSN != 0 {
		req.Checkpoint = &pb.MountCheckpoint{Lsn: uint64(last.LSN), Time: last.Time, Own: last.Own}
	}
	resp, err := callForMount(ctx, c, m, pb.AdminServiceClient.ReportMount, req)
	switch {
	case err != nil:
		return MountReceipt{}, err
	case resp.Superseded:
		return MountReceipt{}, &Error{Invalid, ErrMountSuperseded}
	}
	return MountReceipt{Unconfirmed: resp.Unconfirmed}, nil
}

// IsMountRefusal reports whether the nodes have received a report of a mount, and would not record it.
func IsMountRefusal(err error) bool {
	if err == nil || errors.Is(err, ErrMountSuperseded) {
		return false
	}
	return CodeOf(err) == Invalid || CodeOf(err) == OutOfWindow
}

func (u MountUsage) toWire() *pb.MountUsage {
	if u == (MountUsage{}) {
		return nil
	}
	return &pb.MountUsage{
		PageBytes: u.PageBytes, CacheBytes: u.CacheBytes, WalBytes: u.WALBytes, UnloggedBytes: u.UnloggedBytes,
		TemporaryBytes: u.TemporaryBytes, OtherBytes: u.OtherBytes, FreeBytes: u.FreeBytes,
		Reads: u.Reads, Misses: u.Misses, MissLatencyUs: u.MissLatency.Microseconds(), Behind: string(u.Behind),
	}
}

// ReleaseMount ends the lease of a mount, if it has one.
func (c *Client) ReleaseMount(ctx context.Context, m Mount) error {
	_, err := callForMount(ctx, c, m, pb.AdminServiceClient.ReleaseMount, &pb.ReleaseMountRequest{Id: m.ID})
	return err
}

// ReleasePossibleCopy is [Client.ReleaseMount] for a directory that may be a copy of another one. If the lease is that of
// the small primary that the nodes follow, it stays, and its number is returned.
func (c *Client) ReleasePossibleCopy(ctx context.Context, m Mount) (kept uint64, _ error) {
	resp, err := callForMount(ctx, c, m, pb.AdminServiceClient.ReleaseMount, &pb.ReleaseMountRequest{Id: m.ID, MayBeCopy: true})
	return resp.GetKeptLease(), err
}

// AwaitMountStored waits until a recovery from the object store would have the last reported position of a mount
// readable and pinned. With KeepsLimit, that includes Next. It fails with NotFound if the lease has other positions.
// If ctx ends first, the error says what is missing.
func (c *Client) AwaitMountStored(ctx context.Context, m Mount) error {
	var failure error
	for wait := false; ; wait = true {
		req := &pb.CheckMountRequest{Id: m.ID, Lsn: uint64(m.Pos.LSN), Wait: wait}
		if m.Mode.EvictsAsPrimary() {
			req.NextLsn = uint64(m.Next.LSN)
		}
		resp, err := callForMount(ctx, c, m, pb.AdminServiceClient.CheckMount, req)
		switch {
		case CodeOf(err) == Unavailable:
			if failure == nil {
				failure = err
			}
			if retry.Sleep(ctx, mountPause) != nil {
				return failure
			}
		case err != nil:
			return err
		case resp.NoStore:
			return &Error{Invalid, ErrNoObjectStore}
		case resp.Unstored == "":
			return nil
		default:
			failure = Errorf(Unavailable, "the object store does not have %s yet", resp.Unstored)
		}
	}
}

// callForMount makes an idempotent call that any host can answer.
func callForMount[Request any](ctx context.Context, c *Client, m Mount,
	method adminMethod[Request, pb.MountResponse], req *Request) (*pb.MountResponse, error) {
	nodes, err := c.allHosts(ctx, m.Pos)
	if err != nil {
		return nil, err
	}
	return firstAdmin(ctx, c, nodes, mountPatience, method, req)
}
