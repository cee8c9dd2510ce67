//go:build linux

package sandbox

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// runInit is process 1 of the PID namespace. It starts the server, forwards signals to it and reaps orphans, which a
// postmaster would take for crashed backends. When it ends, the kernel kills all that is left.
//
// Inside the namespace the server gets the ID that this process has outside. So the number in postmaster.pid is right
// on both sides: pg_ctl works, and no second postmaster starts on the directory.
func (r *request) runInit(signals <-chan os.Signal) (status int, err error) {
	if err := errors.Join(unix.Access(r.Args[0], unix.X_OK), keepOnly(unix.CAP_SYS_ADMIN)); err != nil {
		return 0, fmt.Errorf("%s: %w", r.Args[0], err)
	}
	server, forkErr := startAs(r.PID, r.Args, r.Env)
	if err := keepOnly(); err != nil {
		return 0, err
	}
	if forkErr != nil { // Linux before 5.5, or a seccomp filter
		fmt.Fprintf(os.Stderr, "LOG:  do not use pg_ctl on this server: the ID in postmaster.pid is valid only in its sandbox (clone3: %v)\n", forkErr)
		if server, err = syscall.ForkExec(r.Args[0], r.Args, &syscall.ProcAttr{Env: r.Env, Files: []uintptr{0, 1, 2}}); err != nil {
			return 0, fmt.Errorf("%s: %w", r.Args[0], err)
		}
	}
	return r.await(server, signals)
}

// runParent runs the server as a child, without namespaces. The server shuts down if this process is killed.
func (r *request) runParent(signals <-chan os.Signal) (status int, err error) {
	attr := &syscall.ProcAttr{Env: r.Env, Files: []uintptr{0, 1, 2}, Sys: &syscall.SysProcAttr{Pdeathsig: unix.SIGQUIT}}
	server, err := syscall.ForkExec(r.Args[0], r.Args, attr)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", r.Args[0], err)
	}
	return r.await(server, signals)
}

// await forwards signals to the server and reaps children until the server has ended.
func (r *request) await(server int, signals <-chan os.Signal) (status int, err error) {
	go func() {
		for s := range signals {
			_ = unix.Kill(server, s.(syscall.Signal))
		}
	}()
	for {
		var how unix.WaitStatus
		switch pid, err := unix.Wait4(-1, &how, 0, nil); {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return 0, err
		case pid != server:
		case how.Signaled():
			return 128 + int(how.Signal()), nil
		case how.ExitStatus() == notExecuted:
			return 0, fmt.Errorf("%s cannot be executed: if it needs files outside of its installation, specify them with --allow-read", r.Args[0])
		default:
			return how.ExitStatus(), nil
		}
	}
}

// notExecuted is the exit status after execve has failed. The dynamic loader uses the same.
const notExecuted = 127

// cloneArgs is struct clone_args of clone3(2), up to set_tid_size.
type cloneArgs struct {
	flags, pidfd, childTID, parentTID, exitSignal, stack, stackSize, tls, setTID, setTIDSize uint64
}

// startAs starts a program under a given process ID, which package syscall cannot do.
func startAs(pid int, args, env []string) (int, error) {
	argv, err := syscall.SlicePtrFromStrings(args)
	if err != nil {
		return 0, err
	}
	envp, err := syscall.SlicePtrFromStrings(env)
	if err != nil {
		return 0, err
	}
	id := new(int32(pid))
	var pinner runtime.Pinner
	pinner.Pin(id)
	defer pinner.Unpin()
	child, errno := forkExec(&cloneArgs{exitSignal: uint64(unix.SIGCHLD), setTID: uint64(uintptr(unsafe.Pointer(id))), setTIDSize: 1}, &argv[0], &envp[0])
	if errno != 0 {
		return 0, errno
	}
	return int(child), nil
}

// forkExec makes only raw system calls: the child has no Go runtime, so it must not allocate or grow its stack.
//
//go:nosplit
//go:norace
func forkExec(args *cloneArgs, argv, envp **byte) (uintptr, syscall.Errno) {
	child, _, errno := syscall.RawSyscall(unix.SYS_CLONE3, uintptr(unsafe.Pointer(args)), unsafe.Sizeof(*args), 0)
	if child != 0 || errno != 0 {
		return child, errno
	}
	_, _, _ = syscall.RawSyscall(unix.SYS_EXECVE, uintptr(unsafe.Pointer(*argv)), uintptr(unsafe.Pointer(argv)), uintptr(unsafe.Pointer(envp)))
	for {
		_, _, _ = syscall.RawSyscall(unix.SYS_EXIT_GROUP, notExecuted, 0, 0)
	}
}
