package machine

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

// process is a postmaster, with its children.
type process struct {
	cmd    *exec.Cmd
	exited chan struct{} // closed once it is reaped

	mu      sync.Mutex
	stopped []int // its descendants, while they are paused
}

// command returns a program of PostgreSQL that runs as the server's account, and ends with this process.
func (m *Machine) command(bin, program string, args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(bin, program), args...)
	cmd.Dir = "/"
	cmd.Env = environment()
	cmd.SysProcAttr = childAttributes()
	if owner := m.owner(); owner != nil {
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: uint32(owner.UID), Gid: uint32(owner.GID)}
		if u, err := user.LookupId(strconv.Itoa(owner.UID)); err == nil {
			cmd.SysProcAttr.Credential.Groups = groupsOf(u)
			cmd.Env = append(cmd.Env, "HOME="+u.HomeDir, "USER="+u.Username, "LOGNAME="+u.Username)
		}
	}
	return cmd
}

// groupsOf returns the supplementary groups of an account, such as the one that may read a TLS key.
func groupsOf(u *user.User) (groups []uint32) {
	ids, _ := u.GroupIds() // then it has none
	for _, id := range ids {
		if n, err := strconv.ParseUint(id, 10, 32); err == nil {
			groups = append(groups, uint32(n))
		}
	}
	return groups
}

// start runs a command. Its thread lasts as long as it does, because the child gets its signal when that ends.
func start(cmd *exec.Cmd) (*process, error) {
	p := &process{cmd: cmd, exited: make(chan struct{})}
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

func (p *process) signal(s syscall.Signal) { _ = p.cmd.Process.Signal(s) } // it may have exited

func (p *process) hasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

// Pause implements primary.Server. Each child has a process group of its own. A parent is stopped before its children are
// listed, and the listing is repeated until it finds none that was being created meanwhile.
func (p *process) Pause() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.signal(syscall.SIGSTOP)
	for known := -1; known != len(p.stopped) && !p.hasExited(); {
		known = len(p.stopped)
		for _, pid := range descendants(p.cmd.Process.Pid) {
			if !slices.Contains(p.stopped, pid) {
				_ = syscall.Kill(pid, syscall.SIGSTOP)
				p.stopped = append(p.stopped, pid)
			}
		}
	}
}

// Continue implements primary.Server.
func (p *process) Continue() {
	p.signal(syscall.SIGCONT)
	p.signalStopped(syscall.SIGCONT)
}

func (p *process) signalStopped(s syscall.Signal) {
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
func (p *process) ShutDown() {
	p.signal(syscall.SIGINT)
	p.signal(syscall.SIGCONT)
	time.AfterFunc(terminationDelay, func() { p.signalStopped(syscall.SIGCONT) })
}

// Kill implements primary.Server. The postmaster then notices a crash, and removes its shared memory and its lock files.
func (p *process) Kill() {
	p.Pause()
	p.signalStopped(syscall.SIGKILL)
	p.signal(syscall.SIGQUIT)
	p.signal(syscall.SIGCONT)
	time.AfterFunc(killDelay, func() { p.signal(syscall.SIGKILL) })
}

// killDelay is how long a postmaster has for that. It may be waiting for its mount.
const killDelay = 2 * time.Second

// descendants lists the children of a process and theirs, parents first.
func descendants(pid int) []int {
	children := map[int][]int{}
	entries, _ := os.ReadDir("/proc") // then there are none to be found
	for _, e := range entries {
		child, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		fields := statOf(child)
		if len(fields) < 2 {
			continue
		}
		if parent, err := strconv.Atoi(fields[1]); err == nil {
			children[parent] = append(children[parent], child)
		}
	}
	found := slices.Clone(children[pid])
	for i := 0; i < len(found); i++ {
		found = append(found, children[found[i]]...)
	}
	return found
}

// statOf returns the fields of a process's stat that follow its name, or none if it has exited.
func statOf(pid int) []string {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
}
