package sim

// This file hangs parts of a machine of "everpage primary", and checks who is replaced.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"everpage/cmd/compute/primary"
	"everpage/deploy/test/sim/simpg"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// hang blocks those who need a part, between begin and end. The zero value blocks nobody.
type hang struct {
	mu    sync.Mutex
	ended chan struct{} // nil unless it hangs
}

func (h *hang) begin() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ended == nil {
		h.ended = make(chan struct{})
	}
}

func (h *hang) end() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ended != nil {
		close(h.ended)
		h.ended = nil
	}
}

func (h *hang) current() <-chan struct{} {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.ended
}

func (h *hang) isOn() bool { return h.current() != nil }

// wait fails if ctx ends while it hangs.
func (h *hang) wait(ctx context.Context) error {
	ended := h.current()
	if ended == nil {
		return nil
	}
	select {
	case <-ended:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// step is a method of primary.Machine that needs the disk, and can also hang by itself.
type step int

const (
	stepCheck step = iota
	stepWrite
	stepStart
	stepDeliver
	stepRetire
	stepRemove
	stepCount
)

var stepsByName = map[string]step{
	"check": stepCheck, "write": stepWrite, "start": stepStart, "deliver": stepDeliver, "retire": stepRetire, "remove": stepRemove,
}

func (a *arguments) step(name string) step {
	s, isKnown := stepsByName[name]
	if !isKnown {
		a.w.failf("unknown step %q", name)
	}
	return s
}

// hangPart hangs a running server or its mount, which a take-over replaces, or else something that outlasts the command.
func (w *world) hangPart(a *arguments) {
	isKillable := a.flag("killable")
	hosts := a.managed().hostsNamed(a.next())
	name := a.next()
	for _, h := range hosts {
		server := h.runningServer()
		switch primary.Part(name) {
		case primary.PartServer:
			if server != nil {
				server.postmaster.begin()
			}
		case primary.PartMount:
			if server != nil {
				server.mount.requests.begin()
			}
		case primary.PartDisk:
			h.diskKeepsProcesses.Store(!isKillable)
			h.disk.begin()
		default:
			h.steps[a.step(name)].begin()
		}
	}
}

func (w *world) slowStep(a *arguments) {
	delay := a.duration(a.option("by", "90s"))
	hosts := a.managed().hostsNamed(a.next())
	s := a.step(a.next())
	for _, h := range hosts {
		h.delays[s].Store(int64(delay))
	}
}

func (h *agentHost) endHangs() {
	h.disk.end()
	for s := range stepCount {
		h.steps[s].end()
		h.delays[s].Store(0)
	}
	if server := h.lastServer(); server != nil {
		server.postmaster.end()
		server.mount.requests.end()
	}
}

// begin waits until a step can be done. As in a system call, only the end of the process interrupts that.
func (p *agentProcess) begin(s step) error {
	if delay := time.Duration(p.delays[s].Load()); delay > 0 {
		select {
		case <-time.After(delay):
		case <-p.life.Done():
		}
	}
	if err := p.steps[s].wait(p.life); err != nil {
		return err
	}
	return p.useDisk()
}

func (p *agentProcess) useDisk() error {
	if err := p.disk.wait(p.life); err != nil {
		return err
	}
	return p.proceed()
}

// isServed reports whether a new client could have made a commit. The sessions of a hung postmaster go on committing.
func (m *managed) isServed(c *simpg.Commit) bool {
	return slices.ContainsFunc(m.hosts, func(h *agentHost) bool {
		server := h.runningServer()
		return server != nil && server.directory.timeline == c.Timeline && !server.postmaster.isOn()
	})
}

// awaitSpares waits until all agents but the holder are ready.
func (w *world) awaitSpares(a *arguments) {
	m := a.managed()
	w.await("ready spares", 3*time.Minute, func() error {
		view, err := m.view()
		if err != nil {
			return err
		}
		hasProblem := func(spare *pb.PrimaryCopy) bool { return spare.Problem != "" }
		if len(view.Spares) < len(m.hosts)-1 || slices.ContainsFunc(view.Spares, hasProblem) {
			return fmt.Errorf("some are not: %v", view)
		}
		return nil
	})
}

// protect requires that the holder's server stays the primary, until unprotect.
func (w *world) protect(a *arguments) {
	m := a.managed()
	holders := m.hostsNamed("holder")
	if len(holders) != 1 {
		w.failf("protect requires one holder, but there are %d", len(holders))
	}
	m.protected.Store(holders[0].runningServer())
}

func (w *world) unprotect(a *arguments) { a.managed().protected.Store(nil) }

// checkMayEnd precedes the end of a server. It may run in any goroutine.
func (m *managed) checkMayEnd(s *agentServer) {
	if m.protected.Load() == s {
		m.source.w.failf("the protected server of %s has ended", s.process.name)
	}
}

// checkMayFence follows the fence of a take-over. It may run in any goroutine.
func (m *managed) checkMayFence(by *agentHost) {
	if s := m.protected.Load(); s != nil {
		m.source.w.failf("%s has fenced the protected server of %s", by.name, s.process.name)
	}
}

// suspendFailover is "everpage history fail-over --suspend", or with undo "--cancel".
func (w *world) suspendFailover(a *arguments) error {
	request := &pb.OrderFailoverRequest{Suspend: !a.flag("undo")}
	return tell(w, a.managed().source.name, pb.AdminServiceClient.OrderFailover, request)
}

// printHolder prints the agent whose server runs.
func (w *world) printHolder(a *arguments) (lines []string) {
	for _, h := range a.managed().hostsNamed("holder") {
		lines = append(lines, "holder: "+h.name)
	}
	return lines
}

var errNoSpare = errors.New("there is no spare")

// successorNamed takes the name of an agent, or spare for the first of those.
func (m *managed) successorNamed(name string) (string, error) {
	if name != "spare" {
		return name, nil
	}
	spares := m.hostsNamed("spares")
	if len(spares) == 0 {
		return "", errNoSpare
	}
	return spares[0].name, nil
}
