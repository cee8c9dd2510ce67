package clone

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// storeClone creates the directories of a clone "a" whose clone.json has these fields.
func storeClone(t *testing.T, fields string) Home {
	t.Helper()
	h := Home(t.TempDir())
	err := h.makeDirs("a", Account{UID: os.Geteuid(), GID: os.Getegid()})
	must(t, errors.Join(err, os.WriteFile(h.spec("a"), []byte(`{"name": "a", `+fields+`}`), 0o600)))
	return h
}

func keeperOf(t *testing.T, h Home, program string) *keeper {
	t.Helper()
	c, err := h.Get("a")
	must(t, err)
	return newKeeper(h, c, program, slog.New(slog.DiscardHandler))
}

// The records without a phase are those of 0.2.
func TestPhaseOfStoredClones(t *testing.T) {
	boot := fmt.Sprintf(`"boot": %q`, bootID())
	for _, c := range []struct {
		fields           string
		adopted, resumes Phase
	}{
		{`"unsorted": [], "stopped": false`, Ready, Ready},
		{`"unsorted": ["shop: by_word"], "stopped": true`, phaseStopped, Ready},
		{`"unsorted": null, "stopped": false`, Unchecked, Unchecked},
		{`"unsorted": null, "stopped": true`, phaseStopped, Unchecked},
		{`"unsorted": [], ` + boot, Unsynced, Unsynced},
		{`"unsorted": null, "stopped": true, ` + boot, phaseStopped, Unsynced},
		{`"unsorted": [], "boot": "before a power loss"`, phaseRemoving, Unsynced},
		{`"unsorted": null, "stopped": true, "boot": "before a power loss"`, phaseRemoving, Unsynced},

		{`"phase": "ready", "unsorted": []`, Ready, Ready},
		{`"phase": "ready", "unsorted": [], "stopped": true`, phaseStopped, Ready},
		{`"phase": "unchecked", "unsorted": null`, Unchecked, Unchecked},
		{`"phase": "unsynced", "unsorted": [], ` + boot, Unsynced, Unsynced},
		{`"phase": "unsynced", "unsorted": [], "boot": "before a power loss"`, phaseRemoving, Unsynced},
	} {
		if k := keeperOf(t, storeClone(t, c.fields), ""); k.phase != c.adopted || k.clone.Phase != c.resumes {
			t.Errorf("%s: adopted as %s and resumes as %s, want %s and %s", c.fields, k.phase, k.clone.Phase, c.adopted, c.resumes)
		}
	}
	for _, phase := range []string{"running", "of a newer release"} {
		_, err := storeClone(t, `"phase": "`+phase+`"`).Get("a")
		says(t, err, "unrecognized phase", phase)
	}
}

// After every transition, the next supervisor would resume where this one is.
func TestTransitionsAreStored(t *testing.T) {
	h := storeClone(t, `"unsorted": null`)
	k := keeperOf(t, h, "")
	for _, step := range []struct {
		next    Phase
		legal   bool
		state   string
		adopted Phase
	}{
		{phaseRunning, false, Starting, Unchecked}, // not before the collations are checked
		{phaseFailed, true, Failed, Unchecked},
		{phaseStopping, true, Running, phaseStopped},
		{Unchecked, false, Running, phaseStopped},
		{phaseStopped, true, Stopped, phaseStopped},
		{phaseFailed, false, Stopped, phaseStopped}, // the keeper would restart it
		{Unchecked, true, Starting, Unchecked},
		{Ready, true, Starting, Ready},
		{Unchecked, false, Starting, Ready},
		{phaseRunning, true, Running, Ready},
		{phaseRemoving, true, Stopped, Ready},
		{Ready, false, Stopped, Ready},
	} {
		from := k.phase
		if err := k.enter(step.next, nil); (err == nil) != step.legal {
			t.Fatalf("from %s to %s: %v", from, step.next, err)
		}
		if state, adopted := k.tell(false).State, keeperOf(t, h, "").phase; state != step.state || adopted != step.adopted {
			t.Fatalf("from %s to %s: state %s, adopted as %s; want %s and %s", from, step.next, state, adopted, step.state, step.adopted)
		}
	}
}

// If clone.json cannot be written, clients are not admitted early, and a clone that fills the disk still stays stopped.
func TestTransitionsWithoutWrites(t *testing.T) {
	h := storeClone(t, `"unsorted": null`)
	k := keeperOf(t, h, "")
	must(t, errors.Join(os.Remove(h.spec("a")), os.Mkdir(h.spec("a"), 0o700)))
	if err := k.enter(Ready, nil); err == nil || k.phase != Unchecked || k.clone.Phase != Unchecked {
		t.Errorf("phase %s, stored phase %s; error: %v", k.phase, k.clone.Phase, err)
	}
	must(t, k.enter(phaseFailed, nil))
	full := errors.New("the disk is full")
	if err := k.handle(t.Context(), request{verb: halt, why: full}); err == nil || k.phase != phaseStopped || !errors.Is(k.problem, full) {
		t.Errorf("phase %s, problem %v; error: %v", k.phase, k.problem, err)
	}
	if err := k.handle(t.Context(), request{verb: stop}); err == nil {
		t.Error("a stop that was not recorded succeeded")
	}
}

// supervise runs a supervisor's keepers until the test ends.
func supervise(t *testing.T, h Home, program string) (*Supervisor, *keeper) {
	t.Helper()
	s := &Supervisor{home: h, program: program, log: slog.New(slog.DiscardHandler), keepers: map[string]*keeper{}}
	t.Cleanup(s.running.Wait)
	k, err := s.keeper(t.Context(), "a")
	must(t, err)
	return s, k
}

func TestTornCloneIsDeleted(t *testing.T) {
	h := storeClone(t, `"mounted": true, "unsorted": [], "boot": "before a power loss"`)
	_, k := supervise(t, h, "/nonexistent")
	if err := k.submit(t.Context(), request{verb: start}); !errors.As(err, new(*NotFoundError)) {
		t.Errorf("start: %v", err)
	}
	if names, err := h.names(); err != nil || len(names) != 0 {
		t.Errorf("%q remain; error: %v", names, err)
	}
}

// mountProgram is a stand-in for everpage mount.
func mountProgram(t *testing.T, script string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "mount")
	must(t, os.WriteFile(path, []byte("#!/bin/sh\n"+script+"\n"), 0o700))
	return path
}

func TestStopAndRemoveInterruptAStart(t *testing.T) {
	h := storeClone(t, `"mounted": true, "phase": "ready"`)
	s, k := supervise(t, h, mountProgram(t, "exec sleep 3600"))
	must(t, k.submit(t.Context(), request{verb: stop}))
	if p, err := h.getProcesses("a"); err != nil || p.Mount != nil || k.tell(false).State != Stopped {
		t.Errorf("after stop: %+v, state %s; error: %v", p, k.tell(false).State, err)
	}

	answer := make(chan error, 1)
	k.requests <- request{verb: start, answer: answer}
	must(t, k.submit(t.Context(), request{verb: remove}))
	if err := <-answer; !errors.Is(err, errInterrupted) {
		t.Errorf("start: %v", err)
	}
	if _, err := s.keeper(t.Context(), "a"); !errors.As(err, new(*NotFoundError)) {
		t.Errorf("the name is still taken after the removal: %v", err)
	}
}

func TestFailedMountIsReported(t *testing.T) {
	h := storeClone(t, `"mounted": true, "phase": "ready", "stopped": true`)
	_, k := supervise(t, h, mountProgram(t, "echo 'no such device' >&2; exit 1"))
	says(t, k.submit(t.Context(), request{verb: start}), "could not mount", "no such device")
	if err := k.submit(t.Context(), request{verb: remove}); err != nil {
		t.Error(err)
	}
}

// Every phase but the last can be left, and leads to phases that exist.
func TestPhaseTable(t *testing.T) {
	reached := []Phase{Unsynced}
	for i := 0; i < len(reached); i++ {
		next := phases[reached[i]].next
		if (len(next) == 0) != (reached[i] == phaseRemoving) {
			t.Errorf("%s leads to %q", reached[i], next)
		}
		for _, p := range next {
			if !slices.Contains(reached, p) {
				reached = append(reached, p)
			}
		}
	}
	if len(reached) != len(phases) {
		t.Errorf("only %q can be reached", reached)
	}
}
