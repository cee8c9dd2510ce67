package sim

// This file has the events that check what a command tells the operator.

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"sync"
	"time"

	"everpage/pageapi"
	"everpage/pageapi/attachwait"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// attachAndWait is "everpage attach --wait" on one node.
func (w *world) attachAndWait(a *arguments) error {
	s := a.source()
	request := &pb.AttachRequest{Conninfo: s.primary().Conninfo(), NewHistory: a.flag("new-history")}
	if request.NewHistory {
		s.ledger.allowGap()
	}
	client := w.newClient(s.name, a.machine())
	defer client.Close()
	ctx, cancel := context.WithTimeout(w.ctx, healLimit)
	defer cancel()
	admin, _, err := client.Admin(ctx)
	w.must(err)
	attached, err := admin.Attach(ctx, request)
	w.must(err)
	_, err = attachwait.Wait(ctx, client, attached, func(*pb.FollowStatus) {})
	return err
}

var shardAdvice = regexp.MustCompile(`shard \d+ .*everpage doctor`)

// printScan reads all pages of a lineage, as restore does. A failure must come within the usual wait for a read.
func (w *world) printScan(a *arguments) []string {
	client := w.newClient(a.source().name, w.machinesIn(running)...)
	defer client.Close()
	snapshot, err := client.Snapshot(w.ctx, pageapi.Position{Branch: uint32(a.number(a.next()))})
	w.must(err)
	began := time.Now()
	err = snapshot.Scan(w.ctx, 1, func(int64) {})
	switch {
	case err == nil:
		return []string{"scan: ok"}
	case time.Since(began) <= pageapi.DefaultWait && shardAdvice.MatchString(err.Error()):
		return []string{"scan: fails in time, and names a shard and doctor"}
	}
	return []string{fmt.Sprintf("scan: after %s: %v", time.Since(began), err)}
}

// spreadShard asks for a replica of a shard on all nodes that have none, at the same moment.
func (w *world) spreadShard(a *arguments) error {
	s := a.source()
	shard := a.number(a.next())
	return w.admin(s.name, func(ctx context.Context, admin pb.AdminServiceClient) error {
		list, err := admin.ListShards(ctx, &pb.ListShardsRequest{})
		if err != nil {
			return err
		}
		holders := map[string]bool{}
		for _, r := range list.Shards[shard].Replicas {
			holders[r.Node] = true
		}
		machines := w.machinesIn(running)
		refusals := make([]error, len(machines))
		var moving sync.WaitGroup
		for i, m := range machines {
			if !holders[m.name] {
				moving.Go(func() { _, refusals[i] = admin.MoveShard(ctx, &pb.MoveShardRequest{Shard: uint32(shard), To: m.name}) })
			}
		}
		moving.Wait()
		return errors.Join(refusals...)
	})
}
