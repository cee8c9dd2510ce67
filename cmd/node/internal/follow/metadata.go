package follow

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"everpage/chunk"
	"everpage/cluster/fsm"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/survey"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

// This file creates lineages by copying their metadata, which every host stores in full, from a peer. Parents are
// copied before their children. Package replicate fetches the pages afterward.

// copyMetadata copies the missing lineages of an ancestry from peers. It creates this node's slot first, so that the
// primary retains the subsequent WAL.
func (m *imports) copyMetadata(ctx context.Context, line []target) error {
	m.status.set(stateImporting, "")
	if len(m.store.Branches()) == 0 {
		if err := os.RemoveAll(m.opt.Spool); err != nil {
			return err
		}
	}
	if !fsm.Retired(m.cluster.State(), m.cluster.ID()) { // a retired host must not recreate its slot
		// An unreachable primary must not block re-replication. The slot is created when it returns, and peers supply
		// the intervening WAL.
		if err := m.slots.ensure(ctx, line[len(line)-1]); err != nil && !stream.Passing(err) {
			return err
		}
	}
	for _, st := range line {
		if _, here := m.store.Progress(st.Branch); here {
			continue
		}
		if err := m.copyLineage(ctx, st); err != nil {
			return err
		}
	}
	return nil
}

func (m *imports) copyLineage(ctx context.Context, st target) error {
	if err := m.store.Flush(); err != nil { // another lineage may depend on the WAL that is removed next
		return err
	}
	if err := removeTimeline(st.spool(m.opt.Spool), st); err != nil {
		return err
	}
	var errs []error
	for _, h := range m.askPeers(ctx, st.Branch).CopyOrder() { // another peer may be stranded
		r, err := m.peers.Metadata(ctx, h.Address, st.Branch)
		if err == nil {
			var p chunk.Progress
			if p, err = m.store.ImportMetadata(ctx, st.Branch, r); err == nil {
				m.log.Info("copied the lineage's metadata; its pages are copied next", "branch", st.Branch, "of", h.Address, "readable", p.Readable)
				return nil
			}
		}
		errs = append(errs, err)
	}
	if len(errs) == 0 {
		return fmt.Errorf("this node lacks lineage %d, and the source has no other host", st.Branch)
	}
	return fmt.Errorf("could not copy lineage %d from any other node: %w", st.Branch, errors.Join(errs...))
}

// copyOtherLineages copies the lineages that following does not create on a new node: those of other histories,
// abandoned ones, and all of them while no primary is attached. A node takes no shard until it has every lineage. It
// returns when none is missing or ctx ends.
func (m *imports) copyOtherLineages(ctx context.Context) {
	const task = "copying old lineages from other nodes"
	defer m.opt.Duties.Forget(duty.Maintain, task)
	for {
		var failed error
		s, missing := m.cluster.State(), false
		for _, b := range s.Branches { // a parent comes before its children
			if _, here := m.store.Progress(b.Number); here || !b.Imported {
				continue
			}
			missing = true
			// Following forks main's ancestry and replays its WAL. A node that serves shards also forks it while
			// detached, because it may have their only copy.
			ofMain := slices.ContainsFunc(s.Line(s.Main), func(x *fsm.Branch) bool { return x.Number == b.Number })
			replayed := ofMain && (s.Follow.HasPrimary() || (b.Parent != 0 && fsm.Serves(s.Map, m.cluster.ID())))
			if replayed || (b.Parent != 0 && m.applied(b.Parent) < b.Fork) {
				continue
			}
			err := m.copyOrFork(ctx, s, &b)
			if err != nil && b.Dropped == 0 { // dropping is the remedy for a lineage that nobody has
				failed = fmt.Errorf("lineage %d: %w", b.Number, err)
			}
		}
		m.opt.Duties.Report(duty.Maintain, task, failed)
		if !missing || retry.Sleep(ctx, tailEvery) != nil {
			return
		}
	}
}

var errNoHolder = errors.New("no node that responds has it")

// copyOrFork copies a lineage whose parent has reached the fork. After a recovery, a lineage outside main's ancestry may
// have neither usable layers nor a node that holds it. It is then forked, and replayed as a tail.
func (m *imports) copyOrFork(ctx context.Context, s *fsm.State, b *fsm.Branch) error {
	err := m.copyFromFurthest(ctx, b.Number)
	if !errors.Is(err, errNoHolder) || !fsm.Serves(s.Map, m.cluster.ID()) || !m.onlyInWAL(ctx, s, b) {
		return err
	}
	if err := MarkCopy(m.opt.Data, b.Number, b.Fork); err != nil {
		return err
	}
	return m.store.Fork(b.Parent, b.Number, b.Fork)
}

// onlyInWAL reports whether a lineage that no responding node holds must be replayed from its fork.
func (m *imports) onlyInWAL(ctx context.Context, s *fsm.State, b *fsm.Branch) bool {
	if _, inLayers := s.Manifest(b.Number, placement.Metadata); !inLayers && isAbandoned(s, b) {
		return true
	}
	if b.Parent == 0 || s.Horizon(b.Number).Expired {
		return false
	}
	if parent := s.Branch(b.Parent); parent == nil || parent.Timeline == b.Timeline { // a repair needs the primary
		return false
	}
	replayed, err := tails(s, 0)
	if err != nil || !slices.ContainsFunc(replayed, func(t tail) bool { return t.Branch == b.Number }) {
		return false
	}
	peers := m.askPeers(ctx, b.Number)
	return len(peers.In(survey.Absent)) == len(peers)
}

// copyFromFurthest copies a lineage from the peer that has ingested the most of it, since no more WAL may arrive.
func (m *imports) copyFromFurthest(ctx context.Context, branch uint32) error {
	holders := m.askPeers(ctx, branch).ReadableUpTo(1).CopyOrder()
	if len(holders) == 0 {
		return errNoHolder
	}
	address := holders[0].Address
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r, err := m.peers.Metadata(ctx, address, branch)
	if err != nil {
		return err
	}
	p, err := m.store.ImportMetadata(ctx, branch, r)
	if err != nil {
		return fmt.Errorf("node %s: %w", address, err)
	}
	m.log.Info("copied the lineage's metadata; its pages are copied next", "branch", branch, "of", address, "readable", p.Readable)
	return nil
}
