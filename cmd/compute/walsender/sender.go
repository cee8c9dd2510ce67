// Package walsender sends the WAL of a directory of "everpage primary" to the nodes, and tells when a majority of the quorum
// has it. Package walproto has the protocol.
//
// The sender learns the quorum from the nodes. The cluster keeps every earlier quorum until the sender has reported the new
// one as settled, so a take-over covers whichever one the sender uses.
package walsender

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"

	"everpage/cluster/branchquorum"
	"everpage/pageapi/walproto"
	"everpage/wal"
	"everpage/wal/pg"
)

// WAL is that of one timeline.
type WAL interface {
	// Source reads what was offered. It fails with os.ErrNotExist for WAL that was removed.
	wal.Source
	// Has reports whether the WAL at an offered position is still there.
	Has(pg.LSN) bool
}

// Nodes reaches the cluster. A *pageapi.Client does.
type Nodes interface {
	Addresses() []string
	Dial(ctx context.Context, address string) (net.Conn, error)
}

// Options configures a Sender.
type Options struct {
	Hello walproto.Hello // without Cluster
	WAL   WAL
	End   pg.LSN // of the complete records so far
	Nodes Nodes
	Log   *slog.Logger

	// Followed must durably record that a cluster follows the directory. No flush ends on that cluster before it has.
	Followed func(cluster string) error
	// OverriddenWALLevel is for walproto.Progress.
	OverriddenWALLevel string
	// Answer answers a walproto.Question.
	Answer func(context.Context, json.RawMessage) (json.RawMessage, error)
}

// ErrReplaced indicates that the nodes will never accept the directory's WAL again.
var ErrReplaced = errors.New("another primary has taken over")

// Sender is safe for concurrent use.
type Sender struct {
	o       Options
	replan  chan struct{} // the set of connections may have to change
	marking sync.Mutex    // serializes Options.Followed
	marked  string        // its last argument; guarded by marking

	mu        sync.Mutex
	end       pg.LSN
	quorum    walproto.Quorum
	hosts     []walproto.Host
	since     pg.LSN            // the end when the quorum was adopted
	acked     map[string]pg.LSN // by node
	confirmed pg.LSN            // by a majority of the quorum
	archived  pg.LSN
	links     map[string]*link // that are established, by node
	waiters   []waiter
	failure   error // is final
}

type waiter struct {
	lsn  pg.LSN
	done chan struct{}
}

// New returns a Sender that connects to no node until Run is called.
func New(o Options) *Sender {
	return &Sender{o: o, replan: make(chan struct{}, 1), end: o.End, acked: map[string]pg.LSN{}, links: map[string]*link{}}
}

// Offer announces that the WAL up to an LSN consists of complete records, and may be sent.
func (s *Sender) Offer(end pg.LSN) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if end <= s.end {
		return
	}
	s.end = end
	for _, l := range s.links {
		if s.takesWAL(l.node) {
			signal(l.due)
		}
	}
}

// Archived returns the position before which a recovery of the nodes needs no WAL from here.
func (s *Sender) Archived() pg.LSN {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.archived
}

// Confirmed returns the end of the WAL that a majority has. No flush has ended beyond it.
func (s *Sender) Confirmed() pg.LSN {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.confirmed
}

// Members returns the addresses of the quorum. One that is not known is empty.
func (s *Sender) Members() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	addresses := make([]string, len(s.quorum.Members))
	for _, h := range s.hosts {
		if i := slices.Index(s.quorum.Members, h.ID); i >= 0 {
			addresses[i] = h.Address
		}
	}
	return addresses
}

// IsDelivered reports whether any node has all WAL that was offered.
func (s *Sender) IsDelivered() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, lsn := range s.acked {
		if lsn >= s.end {
			return true
		}
	}
	return false
}

// Await returns once a majority of the quorum has durably stored the WAL up to an LSN, which must have been offered.
func (s *Sender) Await(ctx context.Context, lsn pg.LSN) error {
	w := waiter{lsn, make(chan struct{})}
	s.mu.Lock()
	s.waiters = append(s.waiters, w)
	s.release()
	s.mu.Unlock()
	select {
	case <-w.done:
	case <-ctx.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.confirmed >= lsn:
		return nil
	case s.failure != nil:
		return s.failure
	}
	s.waiters = slices.DeleteFunc(s.waiters, func(other waiter) bool { return other == w })
	return context.Cause(ctx)
}

// release ends the waits that are over. s.mu is held.
func (s *Sender) release() {
	s.waiters = slices.DeleteFunc(s.waiters, func(w waiter) bool {
		isOver := s.confirmed >= w.lsn || s.failure != nil
		if isOver {
			close(w.done)
		}
		return isOver
	})
}

// fail makes all later flushes fail.
func (s *Sender) fail(cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failure == nil {
		s.failure = cause
	}
	s.release()
	signal(s.replan)
}

// takesWAL reports whether a node is sent WAL. s.mu is held.
func (s *Sender) takesWAL(node string) bool {
	return len(s.quorum.Members) == 0 || slices.Contains(s.quorum.Members, node)
}

// reached returns the position that a majority of the present quorum has. s.mu is held.
func (s *Sender) reached() pg.LSN {
	positions := make([]pg.LSN, 0, len(s.quorum.Members))
	for _, member := range s.quorum.Members {
		positions = append(positions, s.acked[member])
	}
	return branchquorum.Reached(positions, len(positions))
}

// isSettled reports whether the quorum has all that earlier ones may have confirmed. s.mu is held.
func (s *Sender) isSettled() bool { return s.reached() >= s.since }

// acknowledge records a node's position.
func (s *Sender) acknowledge(l *link, lsn pg.LSN) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.links[l.node] != l { // the cluster was replaced meanwhile
		return errOtherCluster
	}
	if lsn > s.end {
		return &aheadError{node: lsn, own: s.end}
	}
	wasSettled := s.isSettled()
	s.acked[l.node] = max(s.acked[l.node], lsn)
	s.confirmed = max(s.confirmed, s.reached())
	s.release()
	if !wasSettled && s.isSettled() {
		s.reportAll()
	}
	l.awaitsAck = false
	if l.sent < s.end {
		signal(l.due)
	}
	return nil
}

// reportAll sends a Progress to all nodes at once. s.mu is held.
func (s *Sender) reportAll() {
	for _, l := range s.links {
		signal(l.report)
	}
}

// aheadError is final. The directory was set back, and would write other records at positions that the nodes have.
type aheadError struct{ node, own pg.LSN }

func (e *aheadError) Error() string {
	return fmt.Sprintf("a node has WAL up to %s, but that of this directory ends at %s", e.node, e.own)
}

var (
	errOtherCluster = errors.New("the node belongs to another cluster")
	errDuplicate    = errors.New("the node is already connected at another address")
)

// adopt applies a node's standing. The first one establishes its link.
//
// A node of another cluster than the hello named has proved that it is current. So its cluster replaces that one, but no other
// that was adopted meanwhile.
func (s *Sender) adopt(l *link, st *walproto.Standing) error {
	if err := s.mark(st.Quorum); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	isFirst := l.node == ""
	switch {
	case st.Cluster == s.quorum.Cluster:
	case isFirst && l.greeted == s.quorum.Cluster:
		s.forgetCluster()
		s.setQuorum(st.Quorum)
	default:
		return errOtherCluster
	}
	switch {
	case isFirst && s.links[st.Node] != nil:
		return errDuplicate
	case isFirst:
		l.node = st.Node
		s.links[l.node] = l
		signal(l.report)
	}
	if st.Epoch > s.quorum.Epoch {
		s.setQuorum(st.Quorum)
	}
	if st.Epoch == s.quorum.Epoch && !slices.Equal(st.Hosts, s.hosts) {
		s.hosts = st.Hosts
		signal(s.replan)
	}
	s.archived = max(s.archived, st.Archived)
	l.from = st.From
	signal(l.due)
	return nil
}

func (s *Sender) mark(q walproto.Quorum) error {
	s.marking.Lock()
	defer s.marking.Unlock()
	if len(q.Members) == 0 || q.Cluster == s.marked {
		return nil
	}
	if err := s.o.Followed(q.Cluster); err != nil {
		err = fmt.Errorf("could not record that the nodes follow the directory: %w", err)
		s.fail(err)
		return err
	}
	s.marked = q.Cluster
	return nil
}

// forgetCluster follows a recovery of the nodes, which may lack WAL that the lost ones had. s.mu is held.
func (s *Sender) forgetCluster() {
	clear(s.links)
	clear(s.acked)
	s.archived = 0
}

// setQuorum changes the quorum. s.mu is held.
func (s *Sender) setQuorum(q walproto.Quorum) {
	s.quorum = q
	s.since = s.end
	s.confirmed = max(s.confirmed, s.reached())
	s.release()
	s.reportAll()
	for _, l := range s.links {
		signal(l.due)
	}
}

// signal makes a channel with a buffer of one ready.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
