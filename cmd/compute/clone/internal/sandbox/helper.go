//go:build linux

package sandbox

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// Main is the helper. It returns the server's exit status. notify subscribes to signals.
func Main(notify func(chan<- os.Signal, ...os.Signal)) int {
	runtime.LockOSThread() // capabilities, no_new_privs and Landlock belong to the thread that starts the server
	signals := make(chan os.Signal, 16)
	notify(signals, unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM, unix.SIGUSR1, unix.SIGUSR2)
	status, err := help(os.NewFile(3, "sandbox"), signals)
	if err != nil {
		fmt.Fprintln(os.Stderr, "FATAL:  cannot start the server in its sandbox:", err)
		return 1
	}
	return status
}

func help(control *os.File, signals chan os.Signal) (status int, err error) {
	var r request
	if err := json.NewDecoder(control).Decode(&r); err != nil {
		return 0, err
	}
	var answer report
	watcher, failure := r.prepare()
	if failure != nil {
		answer.Error = failure.Error()
		_, answer.Unavailable = errors.AsType[*UnavailableError](failure)
	}
	if err := json.NewEncoder(control).Encode(answer); err != nil || failure != nil {
		return 1, err
	}
	if _, err := control.Read(make([]byte, 1)); err != nil {
		return 0, fmt.Errorf("the supervisor has exited: %w", err)
	}
	control.Close()
	if watcher != nil {
		defer watcher.supplier.Close()
		if err := watcher.start(signals); err != nil {
			return 0, err
		}
	}
	if r.Namespaces {
		return r.runInit(signals)
	}
	if err := keepOnly(); err != nil {
		return 0, err
	}
	if watcher != nil {
		return r.runParent(signals)
	}
	return 0, fmt.Errorf("%s: %w", r.Args[0], syscall.Exec(r.Args[0], r.Args, r.Env))
}

// prepare does all that comes before the release. The watcher is nil without a Supply.
func (r *request) prepare() (w *watcher, err error) {
	if r.Supply != nil {
		w, err = r.Supply.connect()
		if err != nil {
			return nil, err
		}
	}
	return w, r.confine()
}

// confine leaves the calling thread with the server's view and account. It keeps its capabilities for now.
func (r *request) confine() error {
	_ = os.WriteFile("/proc/self/comm", []byte(command[0]), 0) // ps would call it "exe"
	if err := closeInherited(); err != nil {
		return err
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("set no_new_privs: %w", err)
	}
	_, _ = unix.KeyctlInt(unix.KEYCTL_JOIN_SESSION_KEYRING, 0, 0, 0, 0) // a new one, unless there are no keyrings
	if !r.Namespaces {
		r.Read, r.Write = append(r.Read, "/proc"), append(r.Write, "/dev/shm")
	}
	v, err := r.view()
	if err != nil {
		return err
	}
	if r.Namespaces {
		if err := r.enterRoot(v); err != nil {
			return err
		}
		v.places = append(v.places, place{to: "/tmp", access: writable}, place{to: "/dev/shm", access: writable})
	}
	if err := r.landlock(v); err != nil {
		return fmt.Errorf("apply Landlock rules: %w", err)
	}
	if !r.Namespaces && !r.Network {
		if err := goOffline(); err != nil {
			return fmt.Errorf("deny connections: %w", err)
		}
	}
	if os.Geteuid() == 0 {
		err := errors.Join(unix.Prctl(unix.PR_SET_KEEPCAPS, 1, 0, 0, 0), syscall.Setgroups(nil), syscall.Setgid(r.GID), syscall.Setuid(r.UID))
		if err != nil {
			return fmt.Errorf("change to uid %d: %w", r.UID, err)
		}
	}
	return unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0) // the server has the same uid, and must not trace the helper
}

// closeInherited keeps descriptors from the server that came from whoever started the supervisor.
func closeInherited() error {
	open, err := os.ReadDir("/proc/self/fd")
	for _, e := range open {
		if fd, err := strconv.Atoi(e.Name()); err == nil && fd > 2 {
			unix.CloseOnExec(fd)
		}
	}
	return err
}

// keepOnly drops all capabilities of the calling thread but these. None is inheritable, so execve drops the rest.
func keepOnly(capabilities ...int) error {
	var sets [2]unix.CapUserData
	for _, c := range capabilities {
		sets[c/32].Permitted |= 1 << (c % 32)
		sets[c/32].Effective |= 1 << (c % 32)
	}
	if err := unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0]); err != nil {
		return fmt.Errorf("drop capabilities: %w", err)
	}
	return nil
}
