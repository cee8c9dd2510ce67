package clone

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"everpage/wal/retry"
)

// process is one that outlives the supervisor, and that a later supervisor finds again: a process number may be given to another process, but not with the same
// start.
type process struct {
	PID   int    `json:"pid"`
	Start uint64 `json:"start"` // clock ticks after the machine's

	cmd     *exec.Cmd // nil for one that another supervisor started
	logFrom int64     // where its output begins in the log, if cmd is set
}

// processes are those that were last started for a clone, and may have exited. processes.json records them for the
// next supervisor.
type processes struct {
	Mount  *process `json:"mount,omitempty"`
	Server *process `json:"server,omitempty"`
}

// started is the process that a command started.
func started(cmd *exec.Cmd) (*process, error) {
	start, err := startOf(cmd.Process.Pid)
	if err != nil {
		return nil, errors.Join(err, cmd.Process.Kill(), cmd.Wait())
	}
	return &process{PID: cmd.Process.Pid, Start: start, cmd: cmd}, nil
}

// startOf reads when a process began (proc_pid_stat(5), field 22).
func startOf(pid int) (uint64, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, err
	}
	rest := b[bytes.LastIndexByte(b, ')')+1:] // the name before it may hold anything
	fields := strings.Fields(string(rest))
	// The first thread of a sandbox's init is a zombie while the last one still waits for the namespace to empty.
	// A process that is being reaped has state X, or no threads.
	if len(fields) < 20 || fields[0] == "X" || fields[0] == "Z" && (fields[17] == "1" || fields[17] == "0") {
		return 0, os.ErrProcessDone
	}
	return strconv.ParseUint(fields[19], 10, 64)
}

func (p *process) alive() bool {
	if p == nil {
		return false
	}
	start, err := startOf(p.PID)
	return err == nil && start == p.Start
}

func (p *process) signal(s syscall.Signal) {
	if p.alive() {
		_ = syscall.Kill(p.PID, s)
	}
}

// exposeToOOMKiller takes away the protection that a process has inherited from a supervisor, which has it for its mounts.
func (p *process) exposeToOOMKiller() {
	name := fmt.Sprintf("/proc/%d/oom_score_adj", p.PID)
	if score, err := os.ReadFile(name); err == nil && bytes.HasPrefix(score, []byte("-")) {
		_ = os.WriteFile(name, []byte("0"), 0) // the server can run either way
	}
}

// readyPoll is how often the output of a starting process is checked. Processes report through files, not pipes,
// because they outlive their supervisor, and the next one, of whichever release, has to read the same.
const readyPoll = 2 * time.Millisecond

var errExited = errors.New("the process has exited")

// await returns when ready reports true, or with errExited as soon as the process exits.
func (p *process) await(ctx context.Context, ready func() bool) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel(nil)
	watching.Go(func() { cancel(cmp.Or(p.wait(ctx), errExited)) })
	for !ready() {
		if err := retry.Sleep(ctx, readyPoll); err != nil {
			return err
		}
	}
	return nil
}

// reap takes the exit status of an ended process, once, and tells whether all went well. That of another supervisor's child is not known.
func (p *process) reap() (clean bool) { return p != nil && p.cmd != nil && p.cmd.Wait() == nil }

// descendants are the processes that a process started and that still run, and theirs.
func descendants(pid int) (pids []int) {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid))
	for _, thread := range threads {
		b, _ := os.ReadFile(thread)
		for f := range strings.FieldsSeq(string(b)) {
			if n, err := strconv.Atoi(f); err == nil {
				pids = append(append(pids, n), descendants(n)...)
			}
		}
	}
	return pids
}

// end signals a process and waits for it. If it outlasts the timeout, it is killed with its children.
func (p *process) end(ctx context.Context, timeout time.Duration, how syscall.Signal) error {
	p.signal(how)
	short, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := p.wait(short); err == nil || ctx.Err() != nil {
		return err
	}
	p.kill()
	return p.wait(ctx)
}

// kill ends a process and its children at once: a server's go on for a while without it.
func (p *process) kill() {
	if !p.alive() {
		return
	}
	_ = syscall.Kill(p.PID, syscall.SIGSTOP) // no new children
	list := descendants(p.PID)
	p.signal(syscall.SIGKILL)
	for _, c := range list {
		_ = syscall.Kill(c, syscall.SIGKILL)
	}
}
