package replay

import "syscall"

// exitWithParent requests an immediate shutdown when the thread that starts the process exits.
func exitWithParent(a *syscall.SysProcAttr) { a.Pdeathsig = syscall.SIGQUIT }
