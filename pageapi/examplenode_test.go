package pageapi_test

import (
	"context"
	"log"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"

	"everpage/cluster/link"
	"everpage/cluster/placement"
	"everpage/cluster/placement/placementtest"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// exampleNode starts a page service without TLS over examplePages.
func exampleNode() (address string, dialer *link.Dialer, stop func()) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	address = l.Addr().String()
	ctx, cancel := context.WithCancel(context.Background())
	pages := pageapi.NewServer(examplePages{address: address})
	server := grpc.NewServer(pageapi.OpenOptions(ctx, pages)...)
	pb.RegisterPageServiceServer(server, pages)
	var serving sync.WaitGroup
	serving.Go(func() { server.Serve(l) })
	return address, &link.Dialer{Plain: func(string) bool { return true }}, func() {
		cancel()
		server.Stop()
		serving.Wait()
	}
}

// examplePages is a history of two blocks, both of which were changed twice.
type examplePages struct {
	pageapi.Pages
	address string
}

const (
	firstChange  pg.LSN = 0x3000100
	restorePoint pg.LSN = 0x3000180
	secondChange pg.LSN = 0x3000200
	latest       pg.LSN = 0x3000300
)

func (examplePages) Main() uint32           { return 1 }
func (examplePages) Readable(uint32) pg.LSN { return latest }

func (p examplePages) Map() *placement.Map {
	return placementtest.Single(placement.Node{Name: "node1", Address: p.address}, 1, pg.SegmentBlocks)
}

func (examplePages) Position(_ context.Context, at pageapi.Position, _ time.Duration) (pageapi.Position, error) {
	if at.LSN == 0 {
		at.LSN = latest
	}
	if at.LSN < firstChange {
		return at, pageapi.Errorf(pageapi.OutOfWindow, "%s is below the horizon", at.LSN)
	}
	return pageapi.Position{Branch: 1, LSN: at.LSN}, nil
}

func (examplePages) Size(context.Context, pageapi.Position, pg.RelFork) (pg.BlockNumber, error) {
	return 2, nil
}

func (examplePages) Page(_ context.Context, at pageapi.Position, key pg.PageKey, dst []byte) error {
	if key.Block >= 2 {
		return pageapi.Errorf(pageapi.NotFound, "%s does not exist", key)
	}
	page := pg.Page(dst)
	page.Init(0)
	if page.SetLSN(firstChange); at.LSN >= secondChange {
		page.SetLSN(secondChange)
	}
	return nil
}

func (examplePages) Resolve(_ context.Context, t pageapi.Target) (*pageapi.Resolution, error) {
	if t.Name != "" {
		return &pageapi.Resolution{Branch: 1, LSN: restorePoint}, nil
	}
	return &pageapi.Resolution{Branch: 1, LSN: latest}, nil
}
