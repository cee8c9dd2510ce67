package restore

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/link"
	"everpage/cluster/placement"
	"everpage/cluster/placement/placementtest"
	"everpage/deploy/test/pagetest"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

func TestStandbyThatLosesItsWALDuringTheCopyCannotStart(t *testing.T) {
	r := newStandbyRestore(t)
	src, err := r.Client.Snapshot(t.Context(), pageapi.Position{Branch: 1, LSN: emptyHistoryEnd})
	if err != nil {
		t.Fatal(err)
	}
	tree, err := datadir.Plan(t.Context(), src, datadir.Options{At: src.LSN(), Standby: &datadir.Standby{CheckPoint: src.LSN()}})
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := r.copyTree(t.Context(), tree, dir, owner{}); pageapi.CodeOf(err) != pageapi.OutOfWindow {
		t.Errorf("%v, want OutOfWindow", err)
	}
	if _, err := os.Stat(filepath.Join(dir, datadir.ControlPath)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("pg_control was not removed: %v", err)
	}
}

func TestStandbyThatCannotRunItsRestoreCommandIsRefused(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root restores for another user")
	}
	r := newStandbyRestore(t)
	r.Access.TLS.Key = filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(r.Access.TLS.Key, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	// The error names the key, or the test binary if that is private too.
	_, err := r.resolve(t.Context(), owner{Owner: &datadir.Owner{UID: 65534, GID: 65534}})
	if err == nil || !strings.Contains(err.Error(), "which its restore_command needs") {
		t.Errorf("%v, want a refusal of the owner", err)
	}
}

// newStandbyRestore returns a restore from a node that has an empty history, and has removed its WAL.
func newStandbyRestore(t *testing.T) *Restore {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	history := emptyHistory{address: l.Addr().String()}
	pagetest.Serve(t, l, pageapi.NewServer(history).WithCluster(history), removedWAL{})
	client, err := pageapi.NewClientWith([]string{history.address}, &link.Dialer{Plain: func(string) bool { return true }})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	env := Env{Client: client, Timeout: time.Minute, NewProgress: func() Progress { return noProgress{} }}
	return &Restore{Request: Request{Standby: true}, Env: env}
}

type noProgress struct{}

func (noProgress) Show(string, int64, int64, string) {}
func (noProgress) Done()                             {}

type removedWAL struct {
	pb.UnimplementedAdminServiceServer
}

func (removedWAL) ReadWALFile(*pb.ReadWALFileRequest, pb.AdminService_ReadWALFileServer) error {
	return status.Error(codes.FailedPrecondition, "the WAL has been removed")
}

const emptyHistoryEnd pg.LSN = 0x2001000

// emptyHistory has one lineage without relations.
type emptyHistory struct {
	pageapi.Pages
	address string
}

func (emptyHistory) Main() uint32 { return 1 }

func (emptyHistory) Readable(uint32) pg.LSN { return emptyHistoryEnd }

func (emptyHistory) Identity() pageapi.Identity {
	return pageapi.Identity{Cluster: "c", Main: 1, MainEpoch: 1}
}

func (h emptyHistory) Map() *placement.Map {
	return placementtest.Single(placement.Node{Name: "n1", Address: h.address}, 1, pg.SegmentBlocks)
}

func (emptyHistory) Fingerprint(context.Context, pageapi.Position, time.Duration) (pageapi.Fingerprint, error) {
	return pageapi.Fingerprint{}, nil
}

func (emptyHistory) Position(_ context.Context, at pageapi.Position, _ time.Duration) (pageapi.Position, error) {
	return pageapi.Position{Branch: 1, LSN: cmp.Or(at.LSN, emptyHistoryEnd)}, nil
}

func (emptyHistory) Resolve(context.Context, pageapi.Target) (*pageapi.Resolution, error) {
	return &pageapi.Resolution{Branch: 1, LSN: emptyHistoryEnd}, nil
}

func (emptyHistory) Relations(context.Context, pageapi.Position, func(pg.RelFork, pg.BlockNumber) error) error {
	return nil
}

func (emptyHistory) SLRUSegments(context.Context, pageapi.Position, pg.SLRU) ([]pageapi.SLRUSegment, error) {
	return nil, nil
}

func (emptyHistory) State(_ context.Context, at pageapi.Position, _ bool) (*pageapi.ClusterState, error) {
	emptyMap := make([]byte, 512)
	binary.LittleEndian.PutUint32(emptyMap, 0x592717) // RELMAPPER_FILEMAGIC
	st := &pageapi.ClusterState{Branch: at.Branch, LSN: at.LSN}
	st.Cluster = datadir.Cluster{
		Control: pg.ControlFile{
			Major: 15, SystemID: 42, WALSegmentSize: 1 << 20, WALLevel: pg.WALLevelReplica, State: pg.DBInProduction,
			Copy: pg.CheckPoint{Timeline: 1, NextXID: 1000, NextOid: 20000, NextMulti: 1, OldestXID: 700, OldestMulti: 1},
		},
		RelMaps: []datadir.RelMap{{Spc: pg.GlobalTablespace, Data: emptyMap}},
	}
	return st, nil
}
