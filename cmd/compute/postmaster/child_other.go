//go:build !linux

package postmaster

import "syscall"

// The package compiles on other systems so that the command line does.
func childAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{} }
