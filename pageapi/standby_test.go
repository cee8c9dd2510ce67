package pageapi

import (
	"net"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/link"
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
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			server := grpc.NewServer(OpenOptions(t.Context(), nil)...)
			pb.RegisterAdminServiceServer(server, withoutWAL{code: code})
			go func() { _ = server.Serve(l) }() // until Stop
			defer server.Stop()
			c, err := NewClientWith([]string{l.Addr().String()}, &link.Dialer{Plain: func(string) bool { return true }})
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			if err := checkWALFrom(t.Context(), c, line, 0x1000028); CodeOf(err) != OutOfWindow {
				t.Errorf("%v, want OutOfWindow", err)
			}
		})
	}
}
