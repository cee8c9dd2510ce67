package lead

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/hostplan"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/peer"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

const (
	// stalledAfter is how long other sources wait for one that is moving.
	stalledAfter = 10 * time.Minute
	// unfitFor is how long a host that was found unfit to lead is not asked again.
	unfitFor = 10 * time.Second
)

// hostPlacer carries out the plans of package hostplan during one leadership of the cluster.
type hostPlacer struct {
	cluster   *cluster.Cluster
	peers     *peer.Peers
	log       *slog.Logger
	deadAfter time.Duration

	since  time.Time                   // of leading
	moving map[string]time.Time        // by source ID: since when
	unfit  map[hostplan.Stay]time.Time // when that was found
}

// PlaceSources assigns hosts and leads to the sources other than the default one while this node is the Raft leader, until
// ctx ends. It runs apart from the duties of the default source, which may wait for a primary that does not respond.
func PlaceSources(ctx context.Context, c *cluster.Cluster, peers *peer.Peers, deadAfter time.Duration, duties *duty.Board, log *slog.Logger) error {
	const task = "assigning nodes to sources"
	var p *hostPlacer
	for retry.Sleep(ctx, retry.UntilTick(leadEvery)) == nil {
		if !c.IsLeader() || len(c.State().Sources) == 0 {
			p = nil
			duties.Forget(duty.Node, task)
			continue
		}
		if p == nil {
			if c.ReadBarrier(ctx) != nil { // a new leader may not have applied the whole log yet
				continue
			}
			p = &hostPlacer{cluster: c, peers: peers, log: log, deadAfter: deadAfter, since: time.Now(), unfit: map[hostplan.Stay]time.Time{}}
		}
		duties.Report(duty.Node, task, p.place(ctx))
	}
	return ctx.Err()
}

func (p *hostPlacer) conditions() hostplan.Conditions {
	c := hostplan.Conditions{
		Down:      func(id string) time.Duration { return peer.DownFor(p.cluster, id, p.since) },
		LeadAfter: cluster.LeadLease, DeadAfter: p.deadAfter, Unfit: map[hostplan.Stay]bool{}, Stalled: map[string]bool{},
	}
	for id, since := range p.moving {
		c.Stalled[id] = time.Since(since) > stalledAfter
	}
	for stay, at := range p.unfit {
		if c.Unfit[stay] = time.Since(at) < unfitFor; !c.Unfit[stay] {
			delete(p.unfit, stay)
		}
	}
	return c
}

func (p *hostPlacer) place(ctx context.Context) error {
	conditions := p.conditions()
	steps, moving := hostplan.Plan(p.cluster.State(), conditions)
	before := p.moving
	p.moving = map[string]time.Time{}
	for _, id := range moving {
		p.moving[id] = before[id]
		if before[id].IsZero() {
			p.moving[id] = time.Now()
		}
	}
	for _, step := range steps {
		source := p.cluster.Source(step.Source.ID)
		message := "added a host to a source"
		switch c := step.Command.(type) {
		case *command.SetLead:
			message = "changed the lead of a source"
			// A plan names a host that is known to be unfit only if there is no other.
			if stay := (hostplan.Stay{Source: step.Source.ID, Node: c.Node}); !conditions.Unfit[stay] && !p.fit(ctx, source, c.Node) {
				p.unfit[stay] = time.Now()
				continue
			}
		case *command.SetHost:
			if c.Leaving && step.Source.Host(c.Node) != nil {
				message = "moving a source off a host"
			}
		}
		if _, err := source.Propose(ctx, step.Command); err == nil {
			p.log.Info(message, "source", step.Source.Name, "node", step.Node, "reason", step.Why)
		} else if _, ok := errors.AsType[*cluster.RejectedError](err); !ok {
			return err
		}
	}
	return nil
}

// fit reports whether a host runs a source, and has read at least as far as its last backup.
func (p *hostPlacer) fit(ctx context.Context, source *cluster.Cluster, node string) bool {
	s := source.State()
	progress, err := p.peers.For(s.SourceName()).ProgressAt(ctx, source.PageAddress(node))
	if err != nil || progress.GetId() != node {
		return false
	}
	if main := s.Branch(0); main == nil || !main.Imported {
		return true
	}
	backup, _ := s.Manifest(s.Main, placement.Metadata)
	for _, b := range progress.Branches {
		if b.Branch == s.Main {
			return pg.LSN(b.Readable) >= backup.LSN
		}
	}
	return false
}

// Resign hands the lead of a source that cannot run on this node to another host, if one is available.
func Resign(ctx context.Context, c *cluster.Cluster) error {
	if !c.IsLeader() {
		return nil
	}
	s := c.State()
	for _, h := range s.Source.Hosts {
		if alive, _ := c.Alive(h.Node); alive && h.Node != c.ID() && !h.Leaving && fsm.Serves(s.Map, h.Node) {
			return c.TransferLeadership(ctx, h.Node)
		}
	}
	return nil
}

const (
	// sizeStep is the smallest change of a source's size that is recorded.
	sizeStep = 1 << 30
	// shrinkAfter is how long a source must have been smaller until that is recorded. Nodes that were restarted, or do not
	// answer, report too little.
	shrinkAfter = 10 * time.Minute
)

// recordSize records the size of a source in steps of a quarter, so that a size near a threshold does not add and remove hosts.
func (l *leader) recordSize(ctx context.Context, s *cluster.State) error {
	var bytes uint64
	for _, load := range l.usage.Shards {
		bytes += load.Bytes
	}
	old := s.Source.Bytes
	step := max(old/4, sizeStep)
	if bytes+step > old || l.notSmaller.IsZero() || s.Follow.Importer != "" { // nothing is measured during a base backup
		l.notSmaller = time.Now()
	}
	if s.Source.ID == "" || bytes < old+step && time.Since(l.notSmaller) < shrinkAfter {
		return nil
	}
	return l.propose(ctx, &command.SetSize{Bytes: bytes})
}
