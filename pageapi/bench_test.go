package pageapi

import (
	"io"
	"net"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"everpage/cluster/placement"
	"everpage/cluster/placement/placementtest"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// BenchmarkPage reads over the loopback address from a server that has nothing to look up, beside an echo of the same bytes and the same call through gRPC's
// library.
func BenchmarkPage(b *testing.B) {
	n := newFakeNode(b)
	n.shardMap.Store(placementtest.Single(placement.Node{Name: "n", Address: n.address}, 64, pg.SegmentBlocks))
	b.Run("clients/1", func(b *testing.B) { // many at a time, over one connection
		c := newTestClient(b, n.address)
		b.SetBytes(pg.BlockSize)
		b.ReportAllocs()
		b.SetParallelism(32)
		b.RunParallel(func(each *testing.PB) {
			dst := make([]byte, pg.BlockSize)
			for each.Next() {
				if _, err := c.Pages(b.Context(), Position{LSN: 500}, testRel, []pg.BlockNumber{3}, dst); err != nil {
					b.Error(err)
				}
			}
		})
	})
	for _, size := range []int{1, 32, 256} {
		name := map[int]string{1: "1", 32: "32", 256: "256"}[size]
		blocks := make([]pg.BlockNumber, size)
		for i := range blocks {
			blocks[i] = pg.BlockNumber(i * 3)
		}
		dst := make([]byte, size*pg.BlockSize)
		b.Run("client/"+name, func(b *testing.B) {
			c := newTestClient(b, n.address)
			b.SetBytes(int64(len(dst)))
			b.ReportAllocs()
			for b.Loop() {
				if _, err := c.Pages(b.Context(), Position{LSN: 500}, testRel, blocks, dst); err != nil {
					b.Fatal(err)
				}
			}
		})
		b.Run("grpc/"+name, func(b *testing.B) {
			conn, err := grpc.NewClient("passthrough:///"+n.address, grpc.WithTransportCredentials(insecure.NewCredentials()),
				grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(16<<20)), grpc.WithInitialWindowSize(4<<20), grpc.WithInitialConnWindowSize(8<<20))
			if err != nil {
				b.Fatal(err)
			}
			defer conn.Close()
			stream, err := pb.NewPageServiceClient(conn).GetPages(b.Context())
			if err != nil {
				b.Fatal(err)
			}
			b.SetBytes(int64(len(dst)))
			b.ReportAllocs()
			for b.Loop() {
				req := &pb.GetPagesRequest{At: &pb.Position{Lsn: 500}, Rel: RelToWire(testRel), Blocks: blocks}
				if err := stream.SendMsg(req); err != nil {
					b.Fatal(err)
				}
				if resp, err := stream.Recv(); err != nil || len(resp.Pages) != len(dst) {
					b.Fatal(len(resp.GetPages()), err)
				}
			}
		})
		b.Run("echo/"+name, func(b *testing.B) {
			address := echo(b, len(dst))
			conn, err := net.Dial("tcp", address)
			if err != nil {
				b.Fatal(err)
			}
			defer conn.Close()
			b.SetBytes(int64(len(dst)))
			for b.Loop() {
				if _, err := conn.Write(dst[:64]); err != nil {
					b.Fatal(err)
				}
				if _, err := io.ReadFull(conn, dst); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// echo answers n bytes to each 64 bytes.
func echo(b *testing.B, n int) string {
	l := listen(b, anyPort)
	done := make(chan struct{})
	go func() {
		defer close(done)
		conn, err := l.Accept()
		if err != nil {
			return
		}
		defer conn.Close()
		request, answer := make([]byte, 64), make([]byte, n)
		for {
			if _, err := io.ReadFull(conn, request); err != nil {
				return
			}
			if _, err := conn.Write(answer); err != nil {
				return
			}
		}
	}()
	b.Cleanup(func() { l.Close(); <-done })
	return l.Addr().String()
}
