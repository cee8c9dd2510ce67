package clone

import (
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"sync"
	"syscall"

	"everpage/wal/process"

	"golang.org/x/sys/unix"
)

// dialOnOwnThread runs dial on a thread that ends with it, so that dial may change the thread's namespace or account.
func dialOnOwnThread(dial func() (net.Conn, error)) (conn net.Conn, err error) {
	var done sync.WaitGroup
	done.Go(func() {
		runtime.LockOSThread()
		if unix.Gettid() == os.Getpid() { // the main thread cannot end, and stands for the process
			defer runtime.UnlockOSThread()
			conn, err = dialOnOwnThread(dial)
			return
		}
		conn, err = dial()
	})
	done.Wait()
	return conn, err
}

// dialIn connects to a port on the loopback interface of a process's network.
func dialIn(pid, port int) (net.Conn, error) {
	return dialOnOwnThread(func() (net.Conn, error) {
		ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", pid))
		if err != nil {
			return nil, err
		}
		defer ns.Close()
		if err := unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET); err != nil {
			return nil, err
		}
		return net.DialTCP("tcp4", nil, &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port})
	})
}

// dialAs connects to a Unix socket with an account's rights. Peer authentication sees that account.
func dialAs(a Account, socket string) (net.Conn, error) {
	return dialOnOwnThread(func() (net.Conn, error) {
		if os.Geteuid() == 0 {
			const same = ^uintptr(0)
			// The wrappers of these calls would change all threads.
			for _, call := range [][4]uintptr{{syscall.SYS_SETGROUPS, 0, 0, 0}, {syscall.SYS_SETRESGID, same, uintptr(a.GID), same}, {syscall.SYS_SETRESUID, same, uintptr(a.UID), same}} {
				if _, _, errno := syscall.RawSyscall(call[0], call[1], call[2], call[3]); errno != 0 {
					return nil, errno
				}
			}
		}
		return net.Dial("unix", socket)
	})
}

// peerOf is the process that listens at the other end of a connection.
func peerOf(conn *net.UnixConn) (*process.Process, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}
	var peer *unix.Ucred
	if cerr := raw.Control(func(fd uintptr) { peer, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED) }); cerr != nil || err != nil {
		return nil, errors.Join(cerr, err)
	}
	return process.Find(int(peer.Pid))
}

// openPath opens a file without accessing it.
const openPath = unix.O_PATH

// mayGainMountPrivilege fails if neither a program that root starts nor a setuid fusermount3 could get CAP_SYS_ADMIN.
func mayGainMountPrivilege() error {
	bounded, err := unix.PrctlRetInt(unix.PR_CAPBSET_READ, unix.CAP_SYS_ADMIN, 0, 0, 0)
	if err == nil && bounded == 0 {
		return errors.New("FUSE is not available without the capability CAP_SYS_ADMIN")
	}
	forbidden, err := unix.PrctlRetInt(unix.PR_GET_NO_NEW_PRIVS, 0, 0, 0, 0)
	if err == nil && forbidden == 1 && os.Geteuid() != 0 {
		return errors.New("FUSE is not available: no_new_privs is set, so fusermount3 cannot gain its privileges")
	}
	return nil
}
