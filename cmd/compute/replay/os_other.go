//go:build !linux

package replay

import "syscall"

// The package compiles on other systems so that the command line does, which refuses to import there.
func exitWithParent(*syscall.SysProcAttr) {}
