package branchquorum

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

// The simulation runs one branch on the cluster's real state machine. Nodes apply its log with a delay,
// acknowledgements are delayed and reordered, replaced servers go on writing, and several ballots run at once.

var (
	errFewCopies  = errors.New("a commit has returned without a majority of the replicas")
	errLostCommit = errors.New("an epoch has ended before an acknowledged commit")
	errIngested   = errors.New("a node has ingested WAL beyond the end of its epoch")
	errStale      = errors.New("the bound lacks an acknowledged commit")
	errStuck      = errors.New("an epoch cannot end although its WAL exists")
)

// rules are the decisions that the negative controls replace.
type rules struct {
	writable     func(*command.Epoch, int) bool
	prerequisite func(*command.NamedBranch, *command.Epoch) pg.LSN
	mayVote      func(durable, acknowledged pg.LSN) bool
	ingestLimit  func(*command.Epoch, pg.LSN) pg.LSN
	ballot       func(*command.Epoch, []string) Ballot
}

var product = rules{Writable, Prerequisite, MayVote, IngestLimit, NewBallot}

// replica is a node's copy of an epoch.
type replica struct {
	written, committed     pg.LSN // lost in a crash
	synced, mark, ingested pg.LSN
	everHad                pg.LSN // before any damage; only the checks read it
}

func (c *replica) sync() pg.LSN {
	c.synced, c.everHad = c.written, max(c.everHad, c.written)
	return max(c.synced, c.ingested)
}

type node struct {
	id    string
	state *fsm.State // as far as it has applied the log
	down  bool
}

type epoch struct {
	command.Epoch
	copies             map[string]*replica
	written, committed pg.LSN   // by its server
	acks               []pg.LSN // that the server has received
	inFlight           []ack
	polls              []poll
	forced             bool // its commits were given up
}

type ack struct {
	acceptor int
	lsn      pg.LSN
	replicas int // that the acceptor knew of
}

type poll struct {
	Ballot
	votes Votes
}

func (e *epoch) at(node string) *replica {
	if e.copies[node] == nil {
		e.copies[node] = &replica{}
	}
	return e.copies[node]
}

type simulation struct {
	rules
	r       *rand.Rand
	state   *fsm.State
	nodes   []*node
	epochs  []*epoch
	commits int
	err     error // the first violation
}

func pick[T any](r *rand.Rand, list []T) T { return list[r.IntN(len(list))] }

func (s *simulation) branch() *command.NamedBranch { return s.state.Named[0] }

func (s *simulation) require(ok bool, violation error) {
	if !ok && s.err == nil {
		s.err = violation
	}
}

func (s *simulation) apply(c command.Command) {
	next, _, err := s.state.Apply(s.state.Index+1, c)
	if s.require(err == nil, err); err == nil {
		s.state = next
	}
}

func (s *simulation) hosts() (ids []string) {
	for _, n := range s.nodes {
		ids = append(ids, n.id)
	}
	return ids
}

func (s *simulation) join() {
	id := fmt.Sprint("n", s.state.Index)
	s.apply(&command.PutNode{ID: id, Name: id, PageAddress: id, Format: fsm.Format})
	s.nodes = append(s.nodes, &node{id: id, state: s.state})
}

// has reports whether a node has ever had all of the ended epochs up to an LSN.
func (s *simulation) has(node string, upTo pg.LSN) bool {
	return !slices.ContainsFunc(s.epochs, func(e *epoch) bool { return e.End <= upTo && e.at(node).everHad < e.End })
}

func (s *simulation) wake() {
	hosts := s.hosts()
	s.r.Shuffle(len(hosts), func(i, j int) { hosts[i], hosts[j] = hosts[j], hosts[i] })
	e := command.Epoch{ID: s.state.Index, Acceptors: hosts[:s.state.WantReplicas()]}
	s.apply(&command.StartEpoch{Branch: s.branch().Number, Epoch: e})
	e.Base = s.branch().End
	s.apply(&command.OpenNamedBranch{Branch: s.branch().Number, Epoch: e.ID, LSN: e.Base + 1})
	s.epochs = append(s.epochs, &epoch{Epoch: e, copies: map[string]*replica{}, written: e.Base + 1, acks: make([]pg.LSN, len(e.Acceptors))})
}

// accept takes WAL from the server, and is sometimes interrupted before the fsync.
func (s *simulation) accept(n *node, e *epoch) {
	b, c, i := n.state.Named[0], e.at(n.id), slices.Index(e.Acceptors, n.id)
	if i < 0 || !s.has(n.id, s.prerequisite(b, &e.Epoch)) {
		return
	}
	if c.written = e.written; s.r.IntN(4) == 0 {
		return
	}
	c.mark = max(c.mark, c.sync())
	if replicas := n.state.WantReplicas(); s.writable(b.Epoch(e.ID), replicas) {
		c.committed, e.inFlight = e.committed, append(e.inFlight, ack{i, c.synced, replicas})
	}
}

func (s *simulation) deliver(e *epoch) {
	i := s.r.IntN(len(e.inFlight))
	a := e.inFlight[i]
	e.inFlight, e.acks[a.acceptor] = slices.Delete(e.inFlight, i, i+1), max(e.acks[a.acceptor], a.lsn)
	if committed := Reached(e.acks, len(e.acks)); committed > e.committed {
		e.committed, s.commits = committed, s.commits+1
		holders := 0
		for _, id := range e.Acceptors {
			if e.at(id).everHad >= committed && s.has(id, e.Base) {
				holders++
			}
		}
		s.require(2*holders > a.replicas, errFewCopies)
	}
}

func (s *simulation) ingest(n *node, e *epoch) {
	c := e.at(n.id)
	c.ingested = max(c.ingested, min(c.synced, s.ingestLimit(n.state.Named[0].Epoch(e.ID), c.committed)))
}

func pull(to, from *replica) {
	to.written, to.committed = max(to.written, from.synced, from.ingested), max(to.committed, from.committed)
	to.sync()
}

func (s *simulation) vote(n *node, e *epoch, votes Votes) {
	if c := e.at(n.id); !n.down {
		if n.state = s.state; s.mayVote(c.sync(), c.mark) {
			votes[n.id] = c.sync()
		}
	}
}

func (s *simulation) askAll(e *epoch) Votes {
	votes := Votes{}
	for _, n := range s.nodes {
		s.vote(n, e, votes)
	}
	return votes
}

func (s *simulation) open(e *epoch) bool {
	return s.branch().Open() != nil && s.branch().Open().ID == e.ID
}

func (s *simulation) fence(e *epoch) poll {
	s.apply(&command.FenceEpoch{Branch: s.branch().Number, Epoch: e.ID})
	return poll{s.ballot(&e.Epoch, s.hosts()), Votes{}}
}

func (s *simulation) decide(e *epoch, p poll) {
	if end, ok := p.End(p.votes); ok {
		first := s.open(e)
		if s.apply(&command.EndEpoch{Branch: s.branch().Number, Epoch: e.ID, End: end}); first && s.branch().End > e.Base {
			e.End = s.branch().End
		}
	}
}

// remove removes a node, sometimes by force.
func (s *simulation) remove(n *node, e *epoch) {
	if !slices.ContainsFunc(s.nodes, func(other *node) bool { return other != n && s.has(other.id, s.branch().End) }) {
		return
	}
	if s.open(e) && !Removable(&e.Epoch, s.askAll(e), n.id) {
		if s.r.IntN(2) == 0 {
			return
		}
		e.forced = true
	}
	s.apply(&command.RemoveNode{ID: n.id, Force: true})
	s.nodes = slices.DeleteFunc(s.nodes, func(other *node) bool { return other == n })
}

func (s *simulation) step() {
	n, last := pick(s.r, s.nodes), s.epochs[len(s.epochs)-1]
	e := pick(s.r, []*epoch{last, last, last, pick(s.r, s.epochs)})
	c := e.at(n.id)
	events := []struct {
		weight   int
		possible bool
		happen   func()
	}{
		{30, true, func() { e.written++ }},
		{60, !n.down, func() { s.accept(n, e) }},
		{50, len(e.inFlight) > 0, func() { s.deliver(e) }},
		{20, !n.down, func() { n.state = s.state }},
		{20, !n.down, func() { s.ingest(n, e) }},
		{20, !n.down, func() {
			if from := pick(s.r, s.nodes); !from.down {
				for _, e := range s.epochs {
					pull(e.at(n.id), e.at(from.id))
				}
			}
		}},
		{4, true, func() { // a crash
			n.down = true
			for _, e := range s.epochs {
				e.at(n.id).written, e.at(n.id).committed = e.at(n.id).synced, 0
			}
		}},
		{10, n.down && c.synced > e.Base, func() { // the spool is lost or damaged
			c.synced = pick(s.r, []pg.LSN{0, e.Base + 1 + pg.LSN(s.r.Uint64N(uint64(c.synced-e.Base)))})
			c.written = c.synced
		}},
		{20, n.down, func() { n.down, n.state = false, s.state }},
		{4, s.open(e), func() { e.polls = append(e.polls, s.fence(e)) }},
		{40, len(e.polls) > 0, func() { s.vote(n, e, pick(s.r, e.polls).votes) }},
		{20, len(e.polls) > 0, func() { s.decide(e, pick(s.r, e.polls)) }},
		{20, s.branch().Open() == nil, s.wake},
		{3, s.open(e), func() {
			bound, ok := Bound(&e.Epoch, s.askAll(e))
			s.require(!ok || bound >= e.committed, errStale)
		}},
		{3, len(s.nodes) < 6, s.join},
		{3, len(s.nodes) > 1, func() { s.remove(n, last) }},
		{1, true, func() { s.apply(&command.SetReplicas{Replicas: s.r.IntN(1 + len(s.nodes))}) }},
	}
	for {
		if event := pick(s.r, events); event.possible && s.r.IntN(60) < event.weight {
			event.happen()
			return
		}
	}
}

func (s *simulation) check() {
	for _, e := range s.epochs {
		if !s.open(e) {
			s.require(e.forced || e.committed <= e.End, errLostCommit)
			for _, n := range s.nodes {
				s.require(e.at(n.id).ingested <= e.End, errIngested)
			}
		}
	}
}

// heal starts all nodes. The last epoch must then end, unless acknowledged WAL has no copy left.
func (s *simulation) heal() {
	e := s.epochs[len(s.epochs)-1]
	p, destroyed := s.fence(e), false
	for _, n := range s.nodes {
		n.down = false
		for _, from := range s.nodes {
			e.at(from.id).sync()
			pull(e.at(n.id), e.at(from.id))
		}
		destroyed = destroyed || e.at(n.id).synced < e.at(n.id).mark
		s.vote(n, e, p.votes)
	}
	s.decide(e, p)
	s.require(!s.open(e) || destroyed, errStuck)
}

func newSimulation(rules rules, r *rand.Rand) *simulation {
	s := &simulation{rules: rules, r: r, state: &fsm.State{}}
	s.apply(&command.MakeCluster{ID: "c", Name: "main", Format: 1, Shards: 1, SegmentBlocks: 131072})
	s.join()
	s.apply(&command.Attach{Conninfo: "c", SystemIdentifier: 5, Major: 15, WALSegmentSize: 1 << 24, Importer: s.nodes[0].id})
	s.apply(&command.SetBranch{Number: 1, Timeline: 1, Start: 100, Imported: true, Main: true})
	s.apply(&command.PutNamedBranch{NamedBranch: command.NamedBranch{
		Name: "dev", Parent: 1, Fork: 500, Timeline: 2, History: []byte("1\t0/1F4\tbranched\n"),
	}})
	s.nodes[0].state = s.state
	return s
}

func simulate(rules rules, r *rand.Rand) *simulation {
	s := newSimulation(rules, r)
	for range r.IntN(5) {
		s.join()
	}
	s.wake()
	for range 1000 {
		s.step()
		s.check()
	}
	s.heal()
	s.check()
	return s
}

func TestSimulation(t *testing.T) {
	r, runs := randtest.New(t), randtest.Rounds(1500)
	commits, epochs := 0, 0
	for run := range runs {
		s := simulate(product, r)
		if s.err != nil {
			t.Fatalf("run %d: %v", run, s.err)
		}
		commits, epochs = commits+s.commits, epochs+len(s.epochs)
	}
	if t.Logf("%d commits in %d epochs", commits, epochs); commits < 3*runs || epochs < 2*runs {
		t.Error("the simulation makes too little progress to test the protocol")
	}
}

// The only acceptor is removed by force. One host votes and then copies WAL from another, which loses it before voting.
func TestWALCopiedAfterAVoteIsNotIngested(t *testing.T) {
	s := newSimulation(product, randtest.New(t))
	s.wake()
	s.join()
	s.join()
	e, early, damaged := s.epochs[0], s.nodes[1], s.nodes[2]
	*e.at(damaged.id) = replica{synced: e.written, committed: e.written}
	s.apply(&command.RemoveNode{ID: s.nodes[0].id, Force: true})
	s.nodes = s.nodes[1:]

	p := s.fence(e)
	s.vote(early, e, p.votes)
	pull(e.at(early.id), e.at(damaged.id))
	s.ingest(early, e)
	*e.at(damaged.id) = replica{}
	s.vote(damaged, e, p.votes)
	s.decide(e, p)
	if s.check(); s.err != nil || s.open(e) {
		t.Errorf("violation: %v; the epoch is still open: %t", s.err, s.open(e))
	}
}

// Each rule is necessary, and the simulation notices its absence.
func TestSimulationFindsBrokenRules(t *testing.T) {
	for name, c := range map[string]struct {
		want  error
		spoil func(*rules)
	}{
		"an epoch outlives the cluster's growth": {errFewCopies, func(r *rules) {
			r.writable = func(e *command.Epoch, _ int) bool { return Writable(e, 0) }
		}},
		"a damaged spool votes": {errLostCommit, func(r *rules) { r.mayVote = func(_, _ pg.LSN) bool { return true } }},
		"an acceptor lacks earlier epochs": {errFewCopies, func(r *rules) {
			r.prerequisite = func(*command.NamedBranch, *command.Epoch) pg.LSN { return 0 }
		}},
		"the fence is ignored": {errLostCommit, func(r *rules) {
			r.writable = func(e *command.Epoch, replicas int) bool { return e != nil && len(e.Acceptors) >= replicas }
		}},
		"uncommitted WAL is ingested": {errIngested, func(r *rules) {
			r.ingestLimit = func(e *command.Epoch, _ pg.LSN) pg.LSN { return IngestLimit(e, ^pg.LSN(0)) }
		}},
		"not all hosts vote after a forced removal": {errIngested, func(r *rules) {
			r.ballot = func(e *command.Epoch, hosts []string) Ballot {
				b := NewBallot(e, hosts)
				b.Needed = b.Holders
				return b
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			r, broken := randtest.New(t), product
			c.spoil(&broken)
			for run := range 50_000 {
				if errors.Is(simulate(broken, r).err, c.want) {
					t.Logf("found in run %d", run)
					return
				}
			}
			t.Errorf("the simulation has not found that %v", c.want)
		})
	}
}
