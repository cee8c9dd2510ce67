// Package postmaster runs PostgreSQL as a child that ends with this process, and tells from outside how far any server has
// started. The servers of clones are the exception: they start in a sandbox, and outlive their supervisor.
package postmaster

import (
	"os"
	"os/exec"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"time"

	"everpage/wal/process"
)

// Child is a postmaster, with its children.
type Child struct {
	cmd    *exec.Cmd
	exited chan struct{} // closed once it is reaped

	mu      sync.Mutex
	stopped []int // its descendants, while they are paused
}

// Attributes returns those of a child that ends with this process, and that runs as an account if this process is root.
func Attributes(uid, gid int) *syscall.SysProcAttr {
	attributes := childAttributes()
	if os.Geteuid() == 0 {
		attributes.Credential = process.Credential(uid, gid)
	}
	return attributes
}

// Start runs a command. Its thread lasts as long as it does, because the child gets its signal when that ends.
func Start(cmd *exec.Cmd) (*Child, error) {
	p := &Child{cmd: cmd, exited: make(chan struct{})}
	cmd.WaitDelay = time.Second // a child that hangs may keep the output open
	started := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			_ = cmd.Wait() // cmd.ProcessState has the outcome
			close(p.exited)
		}
	}()
	return p, <-started
}

// Signal signals the postmaster alone.
func (p *Child) Signal(s syscall.Signal) { _ = p.cmd.Process.Signal(s) } // it may have exited

// HasExited reports whether Exited is closed.
func (p *Child) HasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

// Pause stops the server and its children. Each child has a process group of its own. A parent is stopped before its children are
// listed, and the listing is repeated until it finds none that was being created meanwhile.
func (p *Child) Pause() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.Signal(syscall.SIGSTOP)
	for known := -1; known != len(p.stopped) && !p.HasExited(); {
		known = len(p.stopped)
		for _, pid := range process.Descendants(p.cmd.Process.Pid) {
			if !slices.Contains(p.stopped, pid) {
				_ = syscall.Kill(pid, syscall.SIGSTOP)
				p.stopped = append(p.stopped, pid)
			}
		}
	}
}

// Continue ends a Pause.
func (p *Child) Continue() {
	p.Signal(syscall.SIGCONT)
	p.signalStopped(syscall.SIGCONT)
}

func (p *Child) signalStopped(s syscall.Signal) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, pid := range p.stopped {
		_ = syscall.Kill(pid, s) // it may have been killed
	}
	p.stopped = nil
}

// terminationDelay lets a postmaster that was paused tell its backends to end, before these can answer again.
const terminationDelay = 500 * time.Millisecond

// ShutDown begins a fast shutdown.
func (p *Child) ShutDown() {
	p.Signal(syscall.SIGINT)
	p.Signal(syscall.SIGCONT)
	time.AfterFunc(terminationDelay, func() { p.signalStopped(syscall.SIGCONT) })
}

// Kill ends the children at once. The postmaster then notices a crash, and removes its shared memory and its lock files.
func (p *Child) Kill() {
	p.Pause()
	p.signalStopped(syscall.SIGKILL)
	p.Signal(syscall.SIGQUIT)
	p.Signal(syscall.SIGCONT)
	time.AfterFunc(killDelay, func() { p.Signal(syscall.SIGKILL) })
}

// killDelay is how long a postmaster has for that. It may be waiting for its mount.
const killDelay = 2 * time.Second

// PID returns the postmaster's process ID.
func (p *Child) PID() int { return p.cmd.Process.Pid }

// Exited returns a channel that is closed once the postmaster has exited.
func (p *Child) Exited() <-chan struct{} { return p.exited }

// KillPaused kills the children that a postmaster has left paused.
func (p *Child) KillPaused() { p.signalStopped(syscall.SIGKILL) }

// Run runs a program of PostgreSQL to its end. cmd.ProcessState has the outcome.
func Run(cmd *exec.Cmd) error {
	p, err := Start(cmd)
	if err == nil {
		<-p.exited
	}
	return err
}
