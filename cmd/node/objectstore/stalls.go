package objectstore

import (
	"context"
	"errors"
	"sync"
	"time"

	"everpage/backup"
	"everpage/wal/retry"
)

// Stage is a part of the backup that can stall.
type Stage string

// The stages. While StageWAL or StageSlot stalls, the primary keeps all its WAL.
const (
	StageWAL   Stage = "wal"   // archiving
	StageSlot  Stage = "slot"  // advancing the primary's slot behind the archive
	StagePages Stage = "pages" // uploading layers
)

// Stages lists them all.
var Stages = []Stage{StageWAL, StageSlot, StagePages}

// What describes a stall of the stage.
func (s Stage) What() string {
	switch s {
	case StageWAL:
		return "WAL is not being archived, so the primary retains it and its disk fills"
	case StageSlot:
		return "the slot that retains WAL for the archive is not advancing, so the primary's disk fills"
	}
	return "pages are not being uploaded to the object store"
}

// Stall is a stage that has work and makes no progress.
type Stall struct {
	Stage   Stage
	Cause   error
	For     time.Duration
	Overdue bool // it has lasted longer than a passing error explains
}

const (
	// failingLimit is how long a stage may fail until it is overdue.
	failingLimit = 15 * time.Second
	// silentLimit is how long archiving may stand still without an error, beyond --archive-every.
	silentLimit = 2 * time.Minute
)

var errNoAnswer = errors.New("a request to the object store is not completing")

// observation is the state of a stage at one moment.
type observation struct {
	position uint64        // changes with progress
	err      error         // of the last attempt
	patience time.Duration // for which it may have work without progress or error; 0: it has none
}

// stalls tracks since when each stage has made no progress.
type stalls struct {
	mu     sync.Mutex
	stages map[Stage]stageState
}

type stageState struct {
	observation
	since time.Time
}

func (s *stalls) observe(stage Stage, o observation, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if o.err == nil && o.patience == 0 {
		delete(s.stages, stage)
		return
	}
	state, known := s.stages[stage]
	if !known || state.position != o.position {
		state.since = now
	}
	state.observation = o
	if s.stages == nil {
		s.stages = map[Stage]stageState{}
	}
	s.stages[stage] = state
}

func (s *stalls) list(now time.Time) (list []Stall) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, stage := range Stages {
		state, known := s.stages[stage]
		switch age := now.Sub(state.since); {
		case !known, errors.Is(state.err, backup.ErrConflict) && age < failingLimit: // another node was faster
		case state.err != nil:
			list = append(list, Stall{stage, state.err, age, age >= failingLimit})
		case age >= state.patience:
			list = append(list, Stall{stage, errNoAnswer, age, true})
		}
	}
	return list
}

// Stalls lists the stages of the backup that are not advancing on this node.
func (o *Objects) Stalls() []Stall {
	o.observeStages()
	return o.stalls.list(time.Now())
}

func (o *Objects) observeStages() {
	var wal, slot observation
	if st, ok := o.opt.Archive.Archive(); ok && o.cluster.IsLeader() {
		wal = observation{position: uint64(st.End), err: st.Err}
		if st.Lag() > 0 {
			wal.patience = o.opt.ArchiveEvery + silentLimit
		}
		slot.err = o.opt.HoldError()
	}
	up := o.Uploader.Status()
	pages := observation{position: up.Uploads, err: up.Err}
	now := time.Now()
	o.stalls.observe(StageWAL, wal, now)
	o.stalls.observe(StageSlot, slot, now)
	o.stalls.observe(StagePages, pages, now)
}

// watchStages notes when a stall begins, even if nobody asks.
func (o *Objects) watchStages(ctx context.Context) error {
	every := time.Second
	if o.named() { // there may be hundreds
		every = failingLimit / 3
	}
	for retry.Sleep(ctx, every) == nil {
		o.observeStages()
	}
	return context.Cause(ctx)
}
