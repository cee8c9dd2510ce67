package postmaster

import "syscall"

// childAttributes make a postmaster shut down in immediate mode when this process dies. In a process group of its own, it gets
// no signal from the terminal, and the kernel continues it then if it is paused.
func childAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGQUIT, Setpgid: true}
}
