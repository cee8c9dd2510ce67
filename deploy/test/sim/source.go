package sim

import (
	"context"
	"errors"
	"fmt"
	"strings"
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
	ip      string
	primary *simpg.Server
	ledger  *ledger
	client  *backgroundClient // nil while it is stopped

	down bool
	idle atomic.Bool

	lostHistory atomic.Bool // heal has dropped a history that nobody can read

	pagesRead, readsFailed atomic.Int64
}

func (w *world) attachEvent(a *arguments) { w.attach(a.next()) }

// attach starts a primary, and waits until the cluster follows it and has backed it up.
func (w *world) attach(name string) {
	s := &source{w: w, name: name, ip: fmt.Sprint("127.77.1.", len(w.sources)+1), ledger: newLedger()}
	options := simpg.Options{SystemID: firstSystemID + uint64(len(w.sources)), Flushed: s.ledger.acknowledge}
	var err error
	s.primary, err = simpg.Start(w.recording, w.network.Host(s.ip), s.ip+":41432", options)
	w.must(err)
	w.await("attaching "+name, time.Minute, func() error { return w.admin(pageapi.DefaultSource, s.requestAttach) })
	w.sources = append(w.sources, s)
	w.background.Go(s.work)
	w.await("importing "+name, healLimit, s.checkImported)
	w.heal()
}

func (s *source) requestAttach(ctx context.Context, admin pb.AdminServiceClient) error {
	var response *pb.AttachResponse
	var err error
	if s.name == pageapi.DefaultSource {
		response, err = admin.Attach(ctx, &pb.AttachRequest{Conninfo: s.primary.Conninfo()})
	} else {
		response, err = admin.AddSource(ctx, &pb.AddSourceRequest{Name: s.name, Conninfo: s.primary.Conninfo()})
	}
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
			s.primary.Checkpoint()
			lastCheckpoint = time.Now()
		}
	}
}

// commit plays a transaction, unless the primary is down or its recording has ended.
func (s *source) commit() {
	commit, err := s.primary.Commit()
	if errors.Is(err, simpg.ErrStopped) || errors.Is(err, simpg.ErrExhausted) {
		return
	}
	s.w.must(err)
	s.ledger.add(commit)
}

func (s *source) restart() {
	if s.down {
		s.w.must(s.primary.Restart(s.w.network.Host(s.ip)))
		s.down = false
	}
}

func (w *world) commit(a *arguments) {
	s := a.source()
	for range a.number(a.next()) {
		s.commit()
	}
}

func (w *world) idle(a *arguments)         { a.source().idle.Store(true) }
func (w *world) busy(a *arguments)         { a.source().idle.Store(false) }
func (w *world) checkpoint(a *arguments)   { a.source().primary.Checkpoint() }
func (w *world) switchWAL(a *arguments)    { a.source().primary.SwitchWAL() }
func (w *world) startPrimary(a *arguments) { a.source().restart() }

func (w *world) stopPrimary(a *arguments) {
	s := a.source()
	s.primary.Stop()
	s.down = true
}

func (w *world) synchronous(a *arguments) {
	s := a.source()
	quorum := a.number(a.next())
	s.primary.SetSynchronous(quorum, strings.Split(a.next(), ",")...)
}

func (w *world) failover(a *arguments) {
	s := a.source()
	s.ledger.add(s.primary.Last())
	w.must(s.primary.Failover(a.number(a.option("lost", "0"))))
	s.ledger.fork(s.primary.Last())
	w.log.Info("SIM failed over", "timeline", s.primary.Timeline(), "after", describe(s.primary.Last()))
}

func (w *world) dropSlots(a *arguments) {
	s := a.source()
	drop := s.primary.DropSlot
	if a.flag("invalidate") {
		drop = s.primary.InvalidateSlot
	}
	for _, slot := range s.primary.Slots() {
		_ = drop(slot.Name) // a node may have dropped it meanwhile
	}
	s.ledger.allowGap()
}
