package pageapi

import (
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal"
	"everpage/wal/pg"
)

// withoutWAL answers every request for WAL with a code.
type withoutWAL struct {
	pb.UnimplementedAdminServiceServer
	code codes.Code
}

func (n withoutWAL) ReadWALFile(*pb.ReadWALFileRequest, pb.AdminService_ReadWALFileServer) error {
	return status.Error(n.code, "no WAL")
}

func TestStandbyWithoutItsWALIsRefused(t *testing.T) {
	line := &Line{Branch: 1, Control: pg.ControlFile{WALSegmentSize: 1 << 20}, History: wal.History{Timeline: 1}}
	for name, code := range map[string]codes.Code{"never received": codes.NotFound, "removed": codes.FailedPrecondition} {
		t.Run(name, func(t *testing.T) {
			l := listen(t, anyPort)
			server := grpc.NewServer(OpenOptions(t.Context(), nil)...)
			pb.RegisterAdminServiceServer(server, withoutWAL{code: code})
			go func() { _ = server.Serve(l) }() // until Stop
			defer server.Stop()
			c := newTestClient(t, l.Addr().String())
			if err := checkWALFrom(t.Context(), c, line, 0x1000028); CodeOf(err) != OutOfWindow {
				t.Errorf("%v, want OutOfWindow", err)
			}
		})
	}
}
