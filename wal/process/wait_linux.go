package process

import (
	"context"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"everpage/wal/retry"
)

// Wait returns when the process has exited, or with an error when ctx ends first. It occupies no thread.
func (p *Process) Wait(ctx context.Context) error {
	if p.waitPidfd(ctx) == nil {
		return nil
	}
	for p.Alive() { // pidfd_open requires Linux 5.3, and a seccomp profile may deny it
		if err := retry.Sleep(ctx, exitPoll); err != nil {
			return err
		}
	}
	return nil
}

const exitPoll = 100 * time.Millisecond

func (p *Process) waitPidfd(ctx context.Context) error {
	fd, err := unix.PidfdOpen(p.PID, 0)
	if err != nil {
		return err
	}
	err = unix.SetNonblock(fd, true) // NewFile then adds it to the runtime's poller
	f := os.NewFile(uintptr(fd), "pidfd")
	defer f.Close()
	if err != nil {
		return err
	}
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = f.SetReadDeadline(time.Now()) })()
	// The descriptor becomes readable at the exit. alive also detects that the ID was reused before it was opened.
	return raw.Read(func(uintptr) bool { return !p.Alive() })
}
