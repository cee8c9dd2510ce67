// Package process finds, watches and ends processes, whether or not they are children of this one.
package process

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"everpage/wal/retry"
)

// Process can be stored and found again: its number may be given to another process, but not with the same start. The
// methods take nil for a process that has exited.
type Process struct {
	PID   int    `json:"pid"`
	Start uint64 `json:"start"` // clock ticks after the machine's

	cmd *exec.Cmd // nil unless this process has started it
}

// Find returns the process that has a number now. It fails with os.ErrProcessDone for one that has exited.
func Find(pid int) (*Process, error) {
	stat, err := Stat(pid)
	if err != nil {
		return nil, err
	}
	// The first thread of a sandbox's init is a zombie while the last one still waits for the namespace to empty.
	// A process that is being reaped has state X, or no threads.
	if stat.State == "X" || (stat.State == "Z" && stat.NumThreads <= 1) {
		return nil, os.ErrProcessDone
	}
	return &Process{PID: pid, Start: stat.Starttime}, nil
}

// Started returns the process that a command has started.
func Started(cmd *exec.Cmd) (*Process, error) {
	p, err := Find(cmd.Process.Pid)
	if err != nil {
		return nil, errors.Join(err, cmd.Process.Kill(), cmd.Wait())
	}
	p.cmd = cmd
	return p, nil
}

// Stat reads proc_pid_stat(5).
func Stat(pid int) (procfs.ProcStat, error) {
	proc, err := procfs.NewProc(pid)
	if err != nil {
		return procfs.ProcStat{}, err
	}
	return proc.Stat()
}

// Status reads proc_pid_status(5).
func Status(pid int) (procfs.ProcStatus, error) {
	proc, err := procfs.NewProc(pid)
	if err != nil {
		return procfs.ProcStatus{}, err
	}
	return proc.NewStatus()
}

// IO reads proc_pid_io(5).
func IO(pid int) (procfs.ProcIO, error) {
	proc, err := procfs.NewProc(pid)
	if err != nil {
		return procfs.ProcIO{}, err
	}
	return proc.IO()
}

// Title returns the command line of a process as ps shows it, or "" if it has exited.
func Title(pid int) string {
	proc, err := procfs.NewProc(pid)
	if err != nil {
		return ""
	}
	words, _ := proc.CmdLine()
	return strings.Join(words, " ")
}

// All returns the state of the visible processes.
func All() (all []procfs.ProcStat) {
	procs, _ := procfs.AllProcs() // then none is visible
	for _, proc := range procs {
		if stat, err := proc.Stat(); err == nil { // it may have exited
			all = append(all, stat)
		}
	}
	return all
}

// Descendants lists the children of a process and theirs, parents first.
func Descendants(pid int) []int {
	children := map[int][]int{}
	for _, stat := range All() {
		children[stat.PPID] = append(children[stat.PPID], stat.PID)
	}
	found := slices.Clone(children[pid])
	for i := 0; i < len(found); i++ {
		found = append(found, children[found[i]]...)
	}
	return found
}

// Alive reports whether the process is running.
func (p *Process) Alive() bool {
	if p == nil {
		return false
	}
	now, err := Find(p.PID)
	return err == nil && now.Start == p.Start
}

// Signal does nothing if the process has exited.
func (p *Process) Signal(s syscall.Signal) {
	if p.Alive() {
		_ = syscall.Kill(p.PID, s)
	}
}

// ExposeToOOMKiller takes away the protection that a process has inherited.
func (p *Process) ExposeToOOMKiller() {
	name := fmt.Sprintf("/proc/%d/oom_score_adj", p.PID)
	if score, err := os.ReadFile(name); err == nil && bytes.HasPrefix(score, []byte("-")) {
		_ = os.WriteFile(name, []byte("0"), 0) // the server can run either way
	}
}

// ReadyPoll is how often Await checks a starting process.
const ReadyPoll = 2 * time.Millisecond

// ErrExited is an error of Await.
var ErrExited = errors.New("the process has exited")

// Await returns when ready reports true, or with ErrExited as soon as the process exits.
func (p *Process) Await(ctx context.Context, ready func() bool) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel(nil)
	watching.Go(func() { cancel(cmp.Or(p.Wait(ctx), ErrExited)) })
	for !ready() {
		if err := retry.Sleep(ctx, ReadyPoll); err != nil {
			return err
		}
	}
	return nil
}

// Reap waits for a child, once, and tells whether all went well. That of another process's child is not known.
func (p *Process) Reap() (clean bool) { return p != nil && p.cmd != nil && p.cmd.Wait() == nil }

// End signals a process and waits for it. If it outlasts the timeout, it is killed with its children.
func (p *Process) End(ctx context.Context, timeout time.Duration, how syscall.Signal) error {
	p.Signal(how)
	short, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := p.Wait(short); err == nil || ctx.Err() != nil {
		return err
	}
	p.Kill()
	return p.Wait(ctx)
}

// Kill ends a process and its children at once: a server's go on for a while without it.
func (p *Process) Kill() {
	if !p.Alive() {
		return
	}
	_ = syscall.Kill(p.PID, syscall.SIGSTOP) // no new children
	list := Descendants(p.PID)
	p.Signal(syscall.SIGKILL)
	for _, c := range list {
		_ = syscall.Kill(c, syscall.SIGKILL)
	}
}

// Credential returns that of an account, with its supplementary groups, such as the one that may read a TLS key.
func Credential(uid, gid int) *syscall.Credential {
	credential := &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
	u, err := user.LookupId(strconv.Itoa(uid))
	if err != nil {
		return credential
	}
	ids, _ := u.GroupIds() // then it has none
	for _, id := range ids {
		if n, err := strconv.ParseUint(id, 10, 32); err == nil {
			credential.Groups = append(credential.Groups, uint32(n))
		}
	}
	return credential
}
