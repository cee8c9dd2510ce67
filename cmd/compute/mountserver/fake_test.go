package mountserver

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/link"
	"everpage/cluster/mountmode"
	"everpage/cluster/placement"
	"everpage/cluster/placement/placementtest"
	"everpage/deploy/test/pagetest"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/overlay"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

const baseLSN, endLSN pg.LSN = 0x2001000, 0x2002000

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newEvictor returns the evictor of a standby that was created at baseLSN on timeline 1, and now has a role.
func newEvictor(t *testing.T, node fakeNode, role pageapi.MountRole) *evictor {
	client := node.start(t)
	source, err := client.Snapshot(t.Context(), pageapi.Position{Branch: 1, LSN: baseLSN})
	must(t, err)
	options := datadir.Options{At: baseLSN, Timeline: 2}
	if role == pageapi.MountStandby {
		options.Standby = &datadir.Standby{CheckPoint: baseLSN}
	}
	tree, err := datadir.Plan(t.Context(), source, options)
	must(t, err)

	s := &server{nodes: &remote{client: client}}
	s.Client = client
	s.Log = slog.New(slog.DiscardHandler)
	s.Overlay = t.TempDir()
	s.Origin = overlay.Origin{Branch: 1, Limit: 1 << 30, Fingerprint: []byte("{}"), Registration: &overlay.Registration{ID: "m", Role: "standby"}}
	must(t, overlay.Create(t.Context(), tree, s.Origin, s.Overlay, nil))
	s.Origin, err = overlay.ReadOrigin(s.Overlay)
	must(t, err)
	s.dir, err = overlay.Open(s.Overlay, s.nodes, overlay.Options{UID: os.Geteuid(), GID: os.Getegid(), Remote: s.nodes})
	must(t, err)
	t.Cleanup(func() { must(t, s.dir.Close()) })
	s.reporter = newReporter(s)
	s.budget = newBudget(s.Origin.Limit, mountmode.Plain)
	s.budget.watch(s.dir)
	return &evictor{server: s}
}

// table is the only relation that a fakeNode may have.
var table = pg.RelFork{Spc: pg.GlobalTablespace, Rel: 16384}

const tablePath = "global/16384"

// fakeNode has a history up to endLSN, in which no page changes. Each lineage has the number of its timeline.
type fakeNode struct {
	pageapi.Pages
	pageapi.Changes
	address     string
	failover    pg.LSN // where timeline 2 begins; 0: there is none
	state       uint64 // in all fingerprints
	refusesPins bool
	storedTo    pg.LSN // the end of the object store

	blocks  pg.BlockNumber // of table, all zero
	lost    pg.BlockNumber // from which on it cannot read them; 0: none
	dropped pg.LSN         // where it ends; 0: it does not
}

func (n fakeNode) start(t *testing.T) *pageapi.Client {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	n.address = l.Addr().String()
	pagetest.Serve(t, l, pageapi.NewServer(n).WithCluster(n), fakeAdmin{refusesPins: n.refusesPins, storedTo: n.storedTo})
	client, err := pageapi.NewClientWith([]string{n.address}, &link.Dialer{Plain: func(string) bool { return true }})
	must(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

func (n fakeNode) Main() uint32 {
	if n.failover != 0 {
		return 2
	}
	return 1
}

func (fakeNode) Readable(uint32) pg.LSN { return endLSN }

func (n fakeNode) Identity() pageapi.Identity {
	return pageapi.Identity{Cluster: "c", Main: n.Main(), MainEpoch: 1}
}

func (n fakeNode) Map() *placement.Map {
	return placementtest.Single(placement.Node{Name: "n1", Address: n.address}, 1, pg.SegmentBlocks)
}

func (n fakeNode) Position(_ context.Context, at pageapi.Position, _ time.Duration) (pageapi.Position, error) {
	return pageapi.Position{Branch: cmp.Or(at.Branch, n.Main()), LSN: cmp.Or(at.LSN, endLSN)}, nil
}

func (n fakeNode) Fingerprint(context.Context, pageapi.Position, time.Duration) (pageapi.Fingerprint, error) {
	return pageapi.Fingerprint{State: n.state}, nil
}

func (n fakeNode) Size(_ context.Context, at pageapi.Position, _ pg.RelFork) (pg.BlockNumber, error) {
	if n.blocks == 0 || (n.dropped != 0 && at.LSN >= n.dropped) {
		return 0, pageapi.Errorf(pageapi.NotFound, "the relation does not exist")
	}
	return n.blocks, nil
}

func (n fakeNode) Relations(ctx context.Context, at pageapi.Position, fn func(pg.RelFork, pg.BlockNumber) error) error {
	if blocks, err := n.Size(ctx, at, table); err == nil {
		return fn(table, blocks)
	}
	return nil
}

func (n fakeNode) Page(_ context.Context, _ pageapi.Position, key pg.PageKey, dst []byte) error {
	if n.lost != 0 && key.Block >= n.lost {
		return pageapi.ReportLost(errors.New("its record is unknown"))
	}
	clear(dst)
	return nil
}

func (n fakeNode) Scan(ctx context.Context, at pageapi.Position, fork pg.RelFork, first pg.BlockNumber, dst []byte) error {
	last := first + pg.BlockNumber(len(dst)/pg.BlockSize) - 1
	return n.Page(ctx, at, pg.PageKey{RelFork: fork, Block: last}, dst)
}

func (fakeNode) ChangedBlocks(context.Context, pageapi.Position, pageapi.BlockQuery, func(pg.RelFileLocator, pg.BlockNumber, uint32) error) error {
	return nil
}

func (fakeNode) SLRUSegments(context.Context, pageapi.Position, pg.SLRU) ([]pageapi.SLRUSegment, error) {
	return nil, nil
}

func (n fakeNode) State(_ context.Context, at pageapi.Position, _ bool) (*pageapi.ClusterState, error) {
	emptyMap := make([]byte, 512)
	binary.LittleEndian.PutUint32(emptyMap, 0x592717) // RELMAPPER_FILEMAGIC
	st := &pageapi.ClusterState{Branch: at.Branch, LSN: at.LSN}
	st.Cluster = datadir.Cluster{
		Control: pg.ControlFile{
			Major: 15, SystemID: 42, WALSegmentSize: 1 << 20, WALLevel: pg.WALLevelReplica, State: pg.DBInProduction,
			Copy: pg.CheckPoint{Timeline: at.Branch, NextXID: 1000, NextOid: 20000, NextMulti: 1, OldestXID: 700, OldestMulti: 1},
		},
		RelMaps: []datadir.RelMap{{Spc: pg.GlobalTablespace, Data: emptyMap}},
	}
	if at.Branch == 2 {
		st.TimelineHistory = fmt.Appendf(nil, "1\t%s\tfailover\n", n.failover)
	}
	return st, nil
}

type fakeAdmin struct {
	pb.UnimplementedAdminServiceServer
	refusesPins bool
	storedTo    pg.LSN // the end of the object store
}

func (a fakeAdmin) ReportMount(_ context.Context, r *pb.ReportMountRequest) (*pb.MountResponse, error) {
	if a.refusesPins && r.Report.NextLsn != 0 {
		return nil, status.Error(codes.OutOfRange, "the position cannot be pinned")
	}
	return &pb.MountResponse{KeepsLimit: r.Report.KeepsLimit}, nil
}

func (a fakeAdmin) CheckMount(_ context.Context, r *pb.CheckMountRequest) (*pb.MountResponse, error) {
	if pg.LSN(r.NextLsn) < a.storedTo {
		return nil, status.Error(codes.NotFound, "a later position is stored")
	}
	return &pb.MountResponse{NextLsn: r.NextLsn, NoStore: pg.LSN(r.NextLsn) > a.storedTo}, nil
}

// writeZeros writes the first pages of a file, which it creates unless that is the table.
func writeZeros(t *testing.T, e *evictor, path string, pages int) {
	t.Helper()
	_, f, err := e.dir.Lookup(path)
	if err != nil {
		f, err = e.dir.Create(path, 0o600, os.Geteuid(), os.Getegid())
	}
	must(t, err)
	defer e.dir.Release(f)
	_, err = f.WriteAt(make([]byte, pages*pg.BlockSize), 0)
	must(t, err)
}

// localPages counts those of the table.
func localPages(t *testing.T, e *evictor) int64 {
	t.Helper()
	remote, err := e.dir.RemoteBytes()
	must(t, err)
	return (e.dir.TotalBytes() - remote[table.Spc]) / pg.BlockSize
}
