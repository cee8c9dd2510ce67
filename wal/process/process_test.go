package process

import (
	"context"
	"errors"
	"os/exec"
	"syscall"
	"testing"
	"time"
)

func TestWaitForProcess(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "sleep", "3600")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	p, err := Started(cmd)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Reap()
	defer p.Kill()

	if err := (&Process{PID: p.PID, Start: 1}).Wait(t.Context()); err != nil {
		t.Errorf("waiting for an earlier process with the same ID: %v", err)
	}
	short, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if err := p.Wait(short); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("waiting for a running process: %v", err)
	}
	checks := 0
	err = p.Await(t.Context(), func() bool {
		if checks++; checks == 5 {
			p.Signal(syscall.SIGTERM)
		}
		return false
	})
	if !errors.Is(err, ErrExited) || checks < 5 {
		t.Errorf("after %d checks: %v", checks, err)
	}
}
