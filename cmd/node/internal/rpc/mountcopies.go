package rpc

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"everpage/chunk/ingest"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/succession"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// This file protects the lease of a small primary from copies of its directory, such as a snapshot of its machine.

// screenReport lets only the directory whose server the nodes follow move the lease of a small primary. It refuses the
// report of a known copy. After a reboot, the primary cannot be told from one until its first checkpoint, but it may have
// to evict pages before that. Its lease is then held where it is, with the history after it, and pins the mount's
// position as the next one.
func (n *Services) screenReport(s *fsm.State, c *command.PutMount, last *pb.MountCheckpoint) (unconfirmed bool, _ error) {
	l := fsm.FindMount(s, c.ID)
	if last == nil || l == nil || !l.Mount.KeepsLimit {
		return last != nil, nil
	}
	if c.Role != command.MountPrimary {
		if fsm.OnFollowedTimeline(s, l.Mount.Mount, l.Branch) {
			return false, notFollowedError("it is a " + c.Role + ", and no other server has become the primary")
		}
		return true, nil
	}
	followed, err := n.recognize(s, c, last)
	if err != nil {
		return false, notFollowedError(err.Error())
	}
	if !followed && c.At.LSN > l.LSN {
		c.Next = cmp.Or(c.Next, c.At)
		c.At = l.Position()
	}
	return !followed, nil
}

func notFollowedError(why string) error {
	return pageapi.Errorf(pageapi.Invalid, "the directory is not that of the primary that the nodes follow, but a copy or an earlier state of it: %s", why)
}

// recognize is succession.Recognize for a report. What this node cannot read decides nothing.
func (n *Services) recognize(s *fsm.State, c *command.PutMount, last *pb.MountCheckpoint) (followed bool, _ error) {
	d := succession.Directory{Last: succession.Checkpoint{LSN: pg.LSN(last.Lsn), Time: last.Time}, Own: last.Own, ShutDown: c.Shutdown != 0}
	progress, here := n.store.Progress(s.Main)
	begins := max(progress.Consistent, progress.Horizon, progress.Fork)
	if !here || !fsm.OnFollowedTimeline(s, c.Mount, c.At.Branch) || d.Last.LSN < begins {
		return false, nil
	}
	state, err := ingest.LoadState(n.store, s.Main, min(progress.Readable, d.Last.LSN+succession.CheckpointReach))
	if err != nil {
		return false, nil
	}
	main := succession.Ingested{End: progress.Readable, Last: succession.Checkpoint{LSN: state.CheckPoint, Time: state.CheckPointTime}}
	return succession.Recognize(d, main)
}

// A mount repeats a refused report every few seconds. A single one may merely have been overtaken by events.
const (
	refusalLasts     = 8 * time.Second  // from then on, it is reported
	refusalForgotten = 20 * time.Second // after the last one
	maxRefusals      = 100
)

// refusals remembers the reports that this node has refused, for doctor. They leave no trace in the lease.
type refusals struct {
	mu   sync.Mutex
	byID map[string]refusal
}

type refusal struct {
	holder, reason string
	first, last    time.Time
}

func (r *refusals) add(c *command.PutMount, reason error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byID == nil {
		r.byID = map[string]refusal{}
	}
	maps.DeleteFunc(r.byID, func(_ string, x refusal) bool { return time.Since(x.last) > refusalForgotten })
	x, known := r.byID[c.ID]
	if !known && len(r.byID) >= maxRefusals {
		return
	}
	now := time.Now()
	r.byID[c.ID] = refusal{holder: c.Holder, reason: pg.Text(reason.Error()), first: cmp.Or(x.first, now), last: now}
}

func (r *refusals) lasting() (list []*pb.RefusedMount) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, x := range r.byID {
		if x.last.Sub(x.first) >= refusalLasts && time.Since(x.last) <= refusalForgotten {
			list = append(list, &pb.RefusedMount{Holder: x.holder, Reason: x.reason, Seconds: time.Since(x.first).Seconds()})
		}
	}
	slices.SortFunc(list, func(a, b *pb.RefusedMount) int { return cmp.Compare(a.Holder, b.Holder) })
	return list
}
