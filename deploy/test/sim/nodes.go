package sim

// This file has the events that act on particular nodes, or ask for their own view. Unlike heal, its checks repair
// nothing.

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"everpage/deploy/test/sim/simpg"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/retry"
)

// readdress gives a stopped node another IP address.
func (m *machine) readdress() {
	if m.current() == stopped {
		m.ip = strings.Replace(m.ip, "127.77.0.", "127.77.9.", 1)
	}
}

func (w *world) dropSlotOf(a *arguments) {
	s := a.source()
	suffix := "_" + a.machine().name
	for _, slot := range s.primary().Slots() {
		if strings.HasSuffix(slot.Name, suffix) {
			w.must(s.primary().DropSlot(slot.Name))
		}
	}
}

// fillSegments writes segments with one commit each, a second apart.
func (w *world) fillSegments(a *arguments) {
	s := a.source()
	for range a.number(a.next()) {
		s.commit()
		s.primary().SwitchWAL()
		time.Sleep(time.Second)
	}
}

// adminOn is like admin, but asks one node.
func (s *source) adminOn(m *machine, run func(context.Context, pb.AdminServiceClient) error) error {
	return s.w.adminVia([]*machine{m}, s.name, run)
}

// removeTogether asks each node to remove itself, all at once. Its error does not tell which of them were refused.
func (w *world) removeTogether(a *arguments) error {
	machines := a.machines()
	refusals := make([]error, len(machines))
	var removing sync.WaitGroup
	for i, m := range machines {
		m.removable.Store(true)
		removing.Go(func() {
			err := w.sources[0].adminOn(m, func(ctx context.Context, admin pb.AdminServiceClient) error {
				_, err := admin.SetNode(ctx, &pb.SetNodeRequest{Name: m.name, Action: "remove"})
				return err
			})
			if err != nil {
				m.removable.Store(false)
				refusals[i] = errors.New(nodeNames.ReplaceAllString(err.Error(), "NODE"))
			}
		})
	}
	removing.Wait()
	return errors.Join(refusals...)
}

var nodeNames = regexp.MustCompile(`node\d`)

// handOver moves a shard between two nodes, and returns when the move is complete.
func (w *world) handOver(a *arguments) error {
	s := a.source()
	from, to := a.machine().name, a.machine().name
	onlyOn := func(holders []string, node, other string) bool {
		return slices.Contains(holders, node) && !slices.Contains(holders, other)
	}
	shard := slices.IndexFunc(s.shardHolders(), func(holders []string) bool { return onlyOn(holders, from, to) })
	if shard < 0 {
		return fmt.Errorf("%s has no shard that %s lacks", from, to)
	}
	err := tell(w, s.name, pb.AdminServiceClient.MoveShard, &pb.MoveShardRequest{Shard: uint32(shard), From: from, To: to})
	if err != nil {
		return err
	}
	w.await("moving a shard", time.Minute, func() error {
		if holders := s.shardHolders()[shard]; !onlyOn(holders, to, from) {
			return fmt.Errorf("shard %d is on %q", shard, holders)
		}
		return nil
	})
	return nil
}

// shardHolders returns, for each shard, the nodes that have all of it.
func (s *source) shardHolders() (holders [][]string) {
	list, err := ask(s.w, s.name, pb.AdminServiceClient.ListShards, &pb.ListShardsRequest{})
	s.w.must(err)
	for _, shard := range list.Shards {
		var nodes []string
		for _, replica := range shard.Replicas {
			if replica.Role != "joining" {
				nodes = append(nodes, replica.Node)
			}
		}
		holders = append(holders, nodes)
	}
	return holders
}

// checkNode requires that a client that knows only one node can read all that is owed, and the primary's last commit.
func (w *world) checkNode(a *arguments) {
	s := a.source()
	client := w.newClient(s.name, a.machine())
	defer client.Close()
	list, err := s.lineages(w.ctx, client)
	w.must(err)
	w.must(s.checkDebts(client, list, append(s.ledger.owed(), debt{Commit: s.primary().Last()})))
}

// readSteadily reads the newest readable commit in the background for some time. No read may fail.
func (w *world) readSteadily(a *arguments) {
	s := a.source()
	end := time.Now().Add(a.duration(a.next()))
	commit, at, err := s.newestReadable()
	w.must(err)
	client := w.newClient(s.name, w.machinesIn(running)...)
	w.background.Go(func() {
		defer client.Close()
		for time.Now().Before(end) {
			w.must(s.readRelation(w.ctx, client, at, commit, pick(commit.Relations())))
			w.must(retry.Sleep(w.ctx, 100*time.Millisecond))
		}
	})
}

// printRefills counts how often a node has discarded its history. Only the log tells that.
func (w *world) printRefills(a *arguments) []string {
	m := a.machine()
	log, err := os.ReadFile(filepath.Join(w.played.dir, "log"))
	w.must(err)
	count := 0
	for line := range strings.Lines(string(log)) {
		if strings.Contains(line, "discarded the outdated history") && strings.Contains(line, " at="+m.name) {
			count++
		}
	}
	return []string{fmt.Sprintf("refills of %s: %d", m.name, count)}
}

func (w *world) printLeads(a *arguments) []string {
	m := a.machine()
	return []string{fmt.Sprintf("%s leads: %t", m.name, w.leader() == m)}
}

// printWarnings prints what "everpage status" warns of on any running node.
func (w *world) printWarnings(a *arguments) []string {
	s := a.source()
	var lines []string
	for _, m := range w.machinesIn(running) {
		w.must(s.adminOn(m, func(ctx context.Context, admin pb.AdminServiceClient) error {
			response, err := admin.Status(ctx, &pb.StatusRequest{})
			for _, warning := range response.GetFollow().GetWarnings() {
				lines = append(lines, "warning: "+withoutVariables(warning))
			}
			return err
		}))
	}
	if len(lines) == 0 {
		return []string{"no warnings"}
	}
	slices.Sort(lines)
	return slices.Compact(lines)
}

// printStreams counts the running nodes and the primary's slots, and tells whether its last commit has returned.
func (w *world) printStreams(a *arguments) []string {
	primary := a.source().primary()
	active := slices.DeleteFunc(primary.Slots(), func(slot simpg.Slot) bool { return !slot.Active })
	_, returned := primary.Last().Acknowledged()
	return []string{fmt.Sprintf("streams: %d nodes run, %d of %d slots are active, commits return: %t",
		len(w.machinesIn(running)), len(active), len(primary.Slots()), returned)}
}

func (w *world) printHoles(a *arguments) []string {
	list, err := a.source().currentLineages()
	w.must(err)
	var lines []string
	for _, l := range list {
		for _, hole := range l.Holes {
			lines = append(lines, fmt.Sprintf("hole in lineage %d: %s", l.Number, withoutVariables(hole)))
		}
	}
	return lines
}
