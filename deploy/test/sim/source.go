package sim

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"everpage/deploy/test/sim/simpg"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/retry"
)

const (
	checkpointEvery = 5 * time.Minute
	firstSystemID   = 7_700_000_000_000_000_001
)

// source is a primary with its workload, a client that reads its pages, and the promises about them.
type source struct {
	w       *world
	name    string
	servers servers
	current atomic.Pointer[server] // see primary
	ledger  *ledger
	client  *backgroundClient // nil while it is stopped

	managed     *managed // nil unless "everpage primary" runs the primary
	takeOvers   []*takeOver
	operating   sync.WaitGroup // the take-overs and give-backs in progress
	attachDue   bool           // the nodes may lack the primary's address
	mayLackFork bool           // the cluster was lost after a take-over, and has not healed since

	idle atomic.Bool

	lostHistory atomic.Bool // heal has dropped a history that nobody can read

	pagesRead, readsFailed atomic.Int64
}

func (w *world) attachEvent(a *arguments) { w.attach(a.next()) }

// attach starts a primary, and waits until the cluster follows it and has backed it up.
func (w *world) attach(name string) {
	s := &source{w: w, name: name, servers: servers{timeline: 1}, ledger: newLedger()}
	p := &server{ip: fmt.Sprint("127.77.1.", len(w.sources)+1), running: true}
	options := simpg.Options{SystemID: firstSystemID + uint64(len(w.sources)), Flushed: s.ledger.acknowledge}
	var err error
	p.Server, err = simpg.Start(w.recording, w.network.Host(p.ip), p.ip+serverPort, options)
	w.must(err)
	p.conninfo = p.Conninfo()
	s.servers.add(p)
	s.current.Store(p)
	w.await("attaching "+name, time.Minute, s.requestAttach)
	w.sources = append(w.sources, s)
	w.background.Go(s.work)
	w.await("importing "+name, healLimit, s.checkImported)
	w.heal()
}

func (s *source) requestAttach() error {
	conninfo := s.primary().Conninfo()
	if s.name == pageapi.DefaultSource {
		return attachError(ask(s.w, s.name, pb.AdminServiceClient.Attach, &pb.AttachRequest{Conninfo: conninfo}))
	}
	request := &pb.AddSourceRequest{Name: s.name, Conninfo: conninfo}
	return attachError(ask(s.w, pageapi.DefaultSource, pb.AdminServiceClient.AddSource, request))
}

// attachError also counts a refusal as an error.
func attachError(response *pb.AttachResponse, err error) error {
	if err == nil && !response.Recorded {
		return fmt.Errorf("refused: %v", response.Checks)
	}
	return err
}

func (s *source) checkImported() error {
	list, err := s.currentLineages()
	if err == nil && len(list) == 0 {
		return errors.New("it has no lineage")
	}
	return err
}

// work commits at the world's pace, and makes checkpoints.
func (s *source) work() {
	lastCommit, lastCheckpoint := time.Now(), time.Now()
	for retry.Sleep(s.w.ctx, s.w.commitEvery) == nil {
		if !s.idle.Load() && time.Since(lastCommit) >= time.Duration(s.w.pace.Load()) {
			s.commit()
			lastCommit = time.Now()
		}
		if time.Since(lastCheckpoint) >= checkpointEvery {
			s.primary().Checkpoint()
			lastCheckpoint = time.Now()
		}
	}
}

// commit plays a transaction on each server, unless that is down or its recording has ended.
func (s *source) commit() {
	for _, p := range s.servers.all() {
		commit, err := p.Commit()
		if errors.Is(err, simpg.ErrStopped) || errors.Is(err, simpg.ErrExhausted) {
			continue
		}
		s.w.must(err)
		if !p.impostor.Load() {
			s.ledger.add(commit)
		}
	}
}

func (s *source) restart() {
	if s.managed != nil {
		s.managed.restart()
		return
	}
	s.start(s.primary())
}

func (w *world) commit(a *arguments) {
	s := a.source()
	for range a.number(a.next()) {
		s.commit()
	}
}

func (w *world) idle(a *arguments)         { a.source().idle.Store(true) }
func (w *world) busy(a *arguments)         { a.source().idle.Store(false) }
func (w *world) checkpoint(a *arguments)   { a.source().primary().Checkpoint() }
func (w *world) switchWAL(a *arguments)    { a.source().primary().SwitchWAL() }
func (w *world) startPrimary(a *arguments) { a.source().restart() }
func (w *world) stopPrimary(a *arguments)  { a.source().primary().stop() }

func (w *world) synchronous(a *arguments) {
	s := a.source()
	quorum := a.number(a.next())
	s.primary().SetSynchronous(quorum, strings.Split(a.next(), ",")...)
}

func (w *world) failover(a *arguments) {
	s := a.source()
	s.ledger.add(s.primary().Last())
	base := s.primary().BackedUp()
	w.must(s.primary().FailoverTo(s.servers.nextTimeline(), a.number(a.option("lost", "0"))))
	after := s.primary().Last()
	s.ledger.fork(after)
	if base != nil && after.Number < base.Number {
		s.ledger.loseBase()
	}
	w.log.Info("SIM failed over", "timeline", s.primary().Timeline(), "after", describe(after))
}

func (w *world) dropSlots(a *arguments) {
	s := a.source()
	drop := s.primary().DropSlot
	if a.flag("invalidate") {
		drop = s.primary().InvalidateSlot
	}
	for _, slot := range s.primary().Slots() {
		_ = drop(slot.Name) // a node may have dropped it meanwhile
	}
	s.ledger.allowGap()
}
