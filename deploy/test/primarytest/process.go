package primarytest

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"

	"everpage/deploy/test/pgtest"
	"everpage/wal/process"
)

// Process is a command that supervises a server. It can be run several times.
type Process struct {
	log  string // file
	cmd  *exec.Cmd
	done chan struct{}
}

// Run starts a command line, and appends its output to a file.
func (p *Process) Run(logFile string, line ...string) error {
	log, err := os.OpenFile(logFile, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd, done := exec.Command(line[0], line[1:]...), make(chan struct{})
	cmd.Stdout, cmd.Stderr = log, log
	err = pgtest.StartChild(cmd, syscall.SIGTERM, func() {
		_ = cmd.Wait() // see ExitCode
		close(done)
	})
	if err == nil {
		p.log, p.cmd, p.done = logFile, cmd, done
	}
	return err
}

// Log returns all that the command and its servers have printed.
func (p *Process) Log() string {
	content, _ := os.ReadFile(p.log) // it may not have been started
	return string(content)
}

// Running reports whether the command runs.
func (p *Process) Running() bool {
	select {
	case <-p.done:
		return false
	default:
		return p.done != nil
	}
}

// Signal sends a signal to the command alone.
func (p *Process) Signal(s syscall.Signal) { _ = p.cmd.Process.Signal(s) } // it may have exited

// Pid returns the process ID of the command.
func (p *Process) Pid() int { return p.cmd.Process.Pid }

// ExitCode waits for the command.
func (p *Process) ExitCode() int {
	<-p.done
	return p.cmd.ProcessState.ExitCode()
}

// Stop sends SIGTERM, and fails unless the command then succeeds.
func (p *Process) Stop() error {
	p.Signal(syscall.SIGTERM)
	if code := p.ExitCode(); code != 0 {
		return fmt.Errorf("%s: exit code %d", p.cmd.Path, code)
	}
	return nil
}

// Processes returns the descendants of the command whose command line has a text.
func (p *Process) Processes(text string) (pids []int) {
	if !p.Running() {
		return nil
	}
	for _, pid := range process.Descendants(p.cmd.Process.Pid) {
		if strings.Contains(process.Title(pid), text) {
			pids = append(pids, pid)
		}
	}
	return pids
}

// Freeze stops the command and all its descendants, as if its machine were suspended.
func (p *Process) Freeze() (thaw func()) {
	pids := p.freeze()
	return func() { signalAll(pids, syscall.SIGCONT) }
}

func (p *Process) freeze() (pids []int) {
	p.Signal(syscall.SIGSTOP)
	pids = []int{p.cmd.Process.Pid}
	for range 2 { // a process may have been forked meanwhile, or have lost its parent
		pids = append(pids, p.Processes("")...)
		signalAll(pids, syscall.SIGSTOP)
	}
	return pids
}

func signalAll(pids []int, s syscall.Signal) {
	for _, pid := range pids {
		_ = syscall.Kill(pid, s) // it may have exited
	}
}

// Kill kills the command and all its descendants at once.
func (p *Process) Kill() {
	if p.Running() {
		signalAll(p.freeze(), syscall.SIGKILL)
		p.ExitCode()
	}
}
