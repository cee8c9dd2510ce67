package sim

import (
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"everpage/deploy/test/sim/simpg"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// This file makes commits quickly enough for the nodes to batch them, and observes the delay.

const (
	rushEvery   = 2 * time.Millisecond
	rushCommits = 250 // more than a node takes one by one
)

func (w *world) rush(a *arguments) {
	s := a.source()
	for range rushCommits {
		time.Sleep(rushEvery)
		s.commit()
	}
}

// printDelay continues a rush, and prints the longest time until all active slots had passed a commit.
func (w *world) printDelay(a *arguments) []string {
	const samples = 10
	s := a.source()
	var longest time.Duration
	for range samples {
		s.commit()
		last, began := s.primary().Last(), time.Now()
		lacks := func(slot simpg.Slot) bool { return slot.Active && slot.Restart < last.LSN }
		for slices.ContainsFunc(s.primary().Slots(), lacks) && time.Since(began) < time.Second {
			time.Sleep(rushEvery)
		}
		longest = max(longest, time.Since(began))
	}
	return []string{fmt.Sprint("delay: about ", longest.Round(50*time.Millisecond))}
}

// readNext commits, and has one node wait for that commit. A routing client might choose another node.
func (w *world) readNext(a *arguments) {
	s, machines := a.source(), []*machine{a.machine()}
	conn, err := grpc.NewClient("passthrough:///"+addresses(machines)[0],
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer(w.dialer(machines).Dial))
	w.must(err)
	defer conn.Close()
	s.commit()
	last := s.primary().Last()
	_, err = pb.NewPageServiceClient(conn).GetRelSize(w.ctx, &pb.GetRelSizeRequest{
		At: &pb.Position{Lsn: uint64(last.LSN)}, Rel: pageapi.RelToWire(last.Relations()[0].Fork), TimeoutMs: 1000,
	})
	w.must(err)
}
