package sim

// This file runs the client of a take-over with a simulated directory, and acts as the operator who starts or abandons that.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"everpage/cmd/compute/takeover"
	"everpage/deploy/test/sim/simpg"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

const takeOverTimeout = 2 * time.Minute

// takeOver is one run of the command, and what becomes of its directory.
type takeOver struct {
	source *source
	id     string
	target *pageapi.Position // nil for the latest state

	ip         string // that a successor gets at a new address
	advertised string // empty, or that with the port

	// The command sets these before it closes done.
	done     chan struct{}
	err      error // nil if there is a directory
	fence    *pb.TakeOverResponse
	fencedAt time.Time
	restore  *simpg.Restore
	timeline pg.TimelineID

	givenBack atomic.Bool // the cluster has confirmed that
	stored    atomic.Bool // the object store is said to have the fence, or the give-back if there was one

	successor *server // nil until it is started
	replaced  *server // nil until the successor is followed
	forgotten bool    // the cluster has returned to a state that need not know of it
}

// takeOver reads a name. It returns nil if no such take-over has begun.
func (a *arguments) takeOver() *takeOver {
	s := a.source()
	return s.takeOverNamed(a.next())
}

func (s *source) takeOverNamed(id string) *takeOver {
	i := slices.IndexFunc(s.takeOvers, func(t *takeOver) bool { return t.id == id })
	if i < 0 {
		return nil
	}
	return s.takeOvers[i]
}

// via reads the option via=NODES, which are the servers of a command.
func (a *arguments) via() []*machine {
	nodes := arguments{w: a.w, words: []string{a.option("via", "all")}}
	return nodes.machines()
}

func (w *world) takeOver(a *arguments) error {
	s, via, background, hasTarget := a.source(), a.via(), a.flag("background"), a.flag("target")
	advertises := a.flag("advertise")
	t := &takeOver{source: s, id: a.next(), done: make(chan struct{})}
	t.ip = fmt.Sprintf("127.78.%d.%d", slices.Index(w.sources, s)+1, len(s.takeOvers)+1)
	if advertises {
		t.advertised = t.ip + serverPort
	}
	if hasTarget {
		_, at, err := s.newestReadable()
		if err != nil {
			return err
		}
		t.target = &at
	}
	s.takeOvers = append(s.takeOvers, t)
	client := w.newClient(s.name, via...)
	s.operating.Go(func() {
		defer close(t.done)
		defer client.Close()
		t.err = t.run(client)
		w.log.Info("SIM take-over ended", "id", t.id, "error", t.err, "timeline", t.timeline, "fence", t.fence)
	})
	if background {
		return nil
	}
	<-t.done
	return t.err
}

func (t *takeOver) run(client *pageapi.Client) error {
	ctx, cancel := context.WithTimeout(t.source.w.ctx, takeOverTimeout)
	defer cancel()
	command := takeover.TakeOver{Admin: client}
	command.Request = takeover.Request{ID: t.id, Holder: t.id, Address: t.advertised, HasTarget: t.target != nil, Mount: true}
	err := command.Run(ctx, func(ctx context.Context) error {
		t.fence = command.Fence
		t.fencedAt = time.Now()
		return t.writeDirectory(ctx, client)
	})
	if lifted, ok := errors.AsType[*takeover.LiftedError](err); ok {
		t.noteGiveBack(lifted.Outcome, lifted.LiftErr)
	} else if err == nil {
		t.stored.Store(command.Stored)
	}
	return err
}

func (t *takeOver) purpose() string {
	return datadir.Purpose{Latest: t.target == nil, TakeOver: t.id}.String()
}

// writeDirectory requires that the nodes serve the position of the restore, and reserves a timeline there.
func (t *takeOver) writeDirectory(ctx context.Context, client *pageapi.Client) error {
	s := t.source
	admin, _, err := client.Admin(ctx)
	if err != nil {
		return err
	}
	at := pageapi.Position{Branch: t.fence.Branch, LSN: pg.LSN(t.fence.EndLsn)}
	if t.target != nil {
		at = *t.target
	}
	snapshot, err := client.Snapshot(ctx, at)
	if err != nil {
		return err
	}
	tail, err := client.Tail(ctx, snapshot)
	if err != nil {
		return err
	}
	state, err := snapshot.Cluster(ctx, snapshot.LSN())
	if err != nil {
		return err
	}
	origin := s.servers.writerOf(state.Control.Copy.Timeline)
	origin.followed.Store(true)
	t.restore, err = origin.RestoreAt(state.Control.Copy.Timeline, tail)
	s.w.must(err)

	request := &pb.ReserveTimelineRequest{Branch: at.Branch, ForkLsn: uint64(t.restore.Fork()), LeaseSeconds: 3600, Purpose: t.purpose()}
	for !s.servers.claimTimeline(t.timeline) {
		reserved, err := admin.ReserveTimeline(ctx, request)
		if err != nil {
			return err
		}
		t.timeline = reserved.Timeline
	}
	return nil
}

func (w *world) giveBack(a *arguments) error {
	via, background := a.via(), a.flag("background")
	t := a.takeOver()
	if t == nil {
		return nil
	}
	<-t.done
	client := w.newClient(t.source.name, via...)
	outcome := make(chan error, 1)
	t.source.operating.Go(func() {
		defer client.Close()
		outcome <- t.giveBack(client)
	})
	if background {
		return nil
	}
	return <-outcome
}

func (t *takeOver) giveBack(client *pageapi.Client) error {
	ctx, cancel := context.WithTimeout(t.source.w.ctx, commandTimeout)
	defer cancel()
	outcome, err := takeover.GiveBack(ctx, client, t.id, true)
	t.noteGiveBack(outcome, err)
	return err
}

func (t *takeOver) noteGiveBack(outcome *pb.TakeOverOutcome, err error) {
	t.source.w.log.Info("SIM give-back ended", "id", t.id, "error", err, "outcome", outcome)
	if pageapi.CodeOf(err) != pageapi.WrongOwner { // that is FailedPrecondition; otherwise it may have taken effect even if it has failed
		t.stored.Store(err == nil && outcome.Unstored == "")
	}
	if err == nil {
		t.givenBack.Store(true)
	}
}

// placement is where a successor runs.
type placement string

const (
	newAddress    placement = "new"
	sameAddress   placement = "same" // in place of the primary; the nodes find it by themselves
	bothAddresses placement = "both" // at a new one, which is attached together with the primary's
)

func (w *world) startSuccessor(a *arguments) error {
	where := placement(a.option("address", string(newAddress)))
	t := a.takeOver()
	if t == nil {
		return nil
	}
	<-t.done
	if t.err != nil {
		return nil
	}
	if t.advertised != "" { // the nodes look nowhere else
		t.start(newAddress)
		return nil
	}
	t.start(where)
	if where == sameAddress {
		return nil
	}
	return t.source.attachServer(t.successor, false)
}

func (t *takeOver) start(where placement) {
	if t.successor == nil {
		t.successor = t.newSuccessor(where)
		t.source.servers.add(t.successor)
	}
	t.source.start(t.successor)
}

func (t *takeOver) newSuccessor(where placement) *server {
	s, old := t.source, t.source.primary()
	p := &server{ip: t.ip}
	switch where {
	case newAddress:
		p.conninfo = simpg.Conninfo(p.ip + serverPort)
	case sameAddress:
		p.ip, p.conninfo = old.ip, old.conninfo
	case bothAddresses:
		p.conninfo = simpg.Conninfo(old.ip+serverPort, p.ip+serverPort)
	default:
		s.w.failf("unknown address %q; see events.go", where)
	}
	options := simpg.Options{Flushed: s.ledger.acknowledge}
	options.Reported = func(flushed pg.LSN) {
		if flushed > t.restore.Fork() { // a node that only compares the WAL before the fork has not decided yet
			p.followed.Store(true)
		}
	}
	p.Server = t.restore.NewServer(p.ip+serverPort, t.timeline, datadir.InPlaceReason(t.restore.Fork())+t.purpose(), options)
	return p
}

func (s *source) attachServer(p *server, newHistory bool) error {
	request := &pb.AttachRequest{Conninfo: p.conninfo, NewHistory: newHistory}
	if newHistory {
		request.Conninfo = p.Conninfo()
	}
	err := attachError(ask(s.w, s.name, pb.AdminServiceClient.Attach, request))
	s.attachDue = err != nil
	if err == nil && request.Conninfo == p.Conninfo() { // among several hosts, it may have found another server
		p.followed.Store(true)
	}
	return err
}

// returnOldPrimary starts the server that was replaced last. It displaces a successor at the same address.
func (w *world) returnOldPrimary(a *arguments) {
	s, promoted := a.source(), a.flag("promoted")
	for _, t := range slices.Backward(s.takeOvers) {
		if t.replaced == nil {
			continue
		}
		if promoted {
			t.replaced.impostor.Store(true)
			w.must(t.replaced.Failover(0))
		}
		s.start(t.replaced)
		return
	}
}

// forgetTakeOvers precedes a recovery, or the return of all disks to snapshots.
func (s *source) forgetTakeOvers(setBack bool) {
	s.operating.Wait()
	s.checkTakeOvers()
	for _, t := range s.takeOvers {
		t.forgotten = t.forgotten || setBack || !t.stored.Load()
		s.attachDue, s.mayLackFork = true, true
	}
}

// settleTakeOvers is a part of heal. It starts the directory of the pending take-over, gives all others back, and
// attaches the primary if the nodes may lack its address.
func (s *source) settleTakeOvers() error {
	if s.managed != nil {
		return s.managed.settle()
	}
	if len(s.takeOvers) == 0 {
		return nil
	}
	s.operating.Wait()
	s.checkTakeOvers()
	response, err := s.w.status(s.name)
	if err != nil {
		return err
	}
	pending := s.takeOverNamed(response.GetFollow().GetTakeOver().GetId())
	for _, t := range s.takeOvers {
		if err := t.settle(t == pending); err != nil {
			return fmt.Errorf("take-over %s: %w", t.id, err)
		}
		s.checkTakeOvers()
	}
	s.start(s.primary())
	if !s.attachDue {
		return nil
	}
	if slices.ContainsFunc(s.takeOvers, func(t *takeOver) bool { return t.forgotten }) {
		s.stopOtherServers() // the nodes may have returned to one
	}
	err = s.attachAsAdvised(s.primary())
	if err != nil && strings.Contains(err.Error(), "its take-over was given back") {
		s.abandonRevokedPrimary()
	}
	return err
}

// abandonRevokedPrimary follows the advice to stop a successor whose take-over was given back, and returns to the server
// that it had replaced. Such a successor is the primary in two cases only:
//
//   - Nodes have followed it while their disks were set back, and a recovery has then restored their knowledge.
//   - The cluster was recovered from a store that had the take-over as pending, and a later one has then replaced it.
func (s *source) abandonRevokedPrimary() {
	for _, t := range s.takeOvers {
		if t.successor != s.primary() {
			continue
		}
		if !t.forgotten && !t.replacedAfterRecovery() {
			return
		}
		s.w.log.Info("SIM abandoning a revoked successor", "id", t.id)
		t.successor.stop()
		t.successor.followed.Store(false)
		s.current.Store(t.replaced)
		t.replaced = nil
		return
	}
}

// replacedAfterRecovery reports whether the cluster was lost, and another take-over has warned that it replaces this one.
func (t *takeOver) replacedAfterRecovery() bool {
	warned := func(other *takeOver) bool {
		warnings := strings.Join(other.fence.GetWarnings(), "\n")
		return strings.Contains(warnings, "this replaces the take-over by "+t.id+",")
	}
	return t.source.mayLackFork && slices.ContainsFunc(t.source.takeOvers, warned)
}

func (t *takeOver) settle(pending bool) error {
	s := t.source
	open := t.replaced == nil && !t.givenBack.Load()
	switch {
	case pending && t.err == nil && (open || t.successor == s.primary()):
		t.start(newAddress)
		return errors.Join(errors.New("attaching its successor"), s.attachAsAdvised(t.successor))
	case !pending && (!open || t.err != nil):
		return nil
	case pending && t.replaced != nil: // a recovery has missed that a later one has succeeded it
		t.forgotten = true
	}
	client := s.w.newClient(s.name, s.w.machines...)
	defer client.Close()
	err := t.giveBack(client)
	if err != nil && strings.Contains(err.Error(), "is complete") && t.successor != nil {
		t.successor.followed.Store(true)
		return nil
	}
	return err
}

// attachAsAdvised starts a new history only if attach asks for one, and the WAL up to the fork may be gone.
func (s *source) attachAsAdvised(p *server) error {
	if s.mayLackFork {
		p.conninfo = p.Conninfo() // a restore that the nodes do not expect must be named alone
	}
	err := s.attachServer(p, false)
	if err != nil && strings.Contains(err.Error(), "--new-history") && s.mayLackFork {
		s.w.log.Info("SIM starting a new history", "reason", err)
		s.ledger.allowGap()
		return s.attachServer(p, true)
	}
	return err
}
