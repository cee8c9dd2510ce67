package clone

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"
)

// Phase is a clone's position in its life cycle, which begins when Create writes clone.json. Until then the directory
// belongs to the command that creates it, and is listed as Unfinished.
//
// Two functions decide the phase: initialPhase when a supervisor adopts the clone, and keeper.enter afterwards.
type Phase string

// The startup phases, in order. The last one that a clone has reached is stored in clone.json, and every start
// resumes there.
const (
	// Unsynced clones may not be on disk yet. Only earlier releases create them: Create returns a durable clone.
	Unsynced Phase = "unsynced"
	// Unchecked clones are durable, but their collations have not been compared with this machine's libraries. The
	// server listens only in a directory that clients do not know.
	Unchecked Phase = "unchecked"
	// Ready clones are safe for clients, who can connect as soon as the server is up.
	Ready Phase = "ready"
)

// The other phases. Of these, clone.json records only whether the clone is to remain stopped.
const (
	phaseRunning  Phase = "running"  // the server accepts connections
	phaseFailed   Phase = "failed"   // a start failed or a process crashed; the keeper retries with backoff
	phaseStopping Phase = "stopping" // the processes are shutting down
	phaseStopped  Phase = "stopped"  // only a request starts the clone again
	phaseRemoving Phase = "removing" // the keeper deletes the clone and exits
)

// phases has the legal transitions of each phase, and the state that users see.
var phases = map[Phase]struct {
	state string
	next  []Phase
}{
	Unsynced:      {Starting, []Phase{Unchecked, Ready, phaseFailed}},
	Unchecked:     {Starting, []Phase{Ready, phaseFailed}},
	Ready:         {Starting, []Phase{phaseRunning, phaseFailed, phaseRemoving}},
	phaseRunning:  {Running, []Phase{phaseFailed, phaseStopping, phaseStopped, phaseRemoving}},
	phaseFailed:   {Failed, []Phase{Unsynced, Unchecked, Ready, phaseStopping, phaseStopped, phaseRemoving}},
	phaseStopping: {Running, []Phase{phaseStopped}},
	phaseStopped:  {Stopped, []Phase{Unsynced, Unchecked, Ready, phaseStopping, phaseStopped, phaseRemoving}},
	phaseRemoving: {Stopped, nil},
}

// starting reports whether p is a startup phase.
func (p Phase) starting() bool { return phases[p].state == Starting }

// enter moves the clone to the next phase. problem is what users are told about it. The transition and the edits are
// written to clone.json first, and do not take effect if that fails. The exception is phaseStopped, which a clone must
// be able to enter on a full disk.
func (k *keeper) enter(next Phase, problem error, edits ...func(*Clone)) error {
	if !slices.Contains(phases[k.phase].next, next) {
		return fmt.Errorf("clone %q cannot go from phase %q to %q", k.name, k.phase, next)
	}
	c := *k.clone
	switch {
	case next.starting():
		c.Phase, c.Stopped = next, false
	case next == phaseStopping, next == phaseStopped:
		c.Stopped = true
	}
	for _, edit := range edits {
		edit(&c)
	}
	var err error
	if len(edits) > 0 || next == phaseStopping || c.Phase != k.clone.Phase || c.Stopped != k.clone.Stopped {
		if err = k.home.put(&c); err != nil && next != phaseStopped {
			return err
		}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.clone, k.phase, k.problem = &c, next, problem
	return err
}

// initialPhase is the phase in which a supervisor adopts a clone. boot is the kernel's current boot ID.
func (c *Clone) initialPhase(boot string) Phase {
	switch {
	case c.Phase == Unsynced && c.Boot != boot: // files may be missing, and nobody was told that the clone exists
		return phaseRemoving
	case c.Stopped:
		return phaseStopped
	}
	return c.Phase
}

// legacyPhase derives the startup phase from the fields that stood for it before clone.json had a phase.
func (c *Clone) legacyPhase() Phase {
	switch {
	case c.Boot != "":
		return Unsynced
	case c.Unsorted == nil:
		return Unchecked
	}
	return Ready
}

// bootID changes with every reboot.
func bootID() string {
	b, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return cmp.Or(strings.TrimSpace(string(b)), "unknown")
}
