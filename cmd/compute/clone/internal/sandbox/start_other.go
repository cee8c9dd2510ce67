//go:build !linux

package sandbox

import (
	"context"
	"errors"
	"os"
)

var errRequiresLinux = errors.New("the sandbox requires Linux")

// Start fails.
func Start(context.Context, Spec, *os.File) (*Process, error) { return nil, errRequiresLinux }

// StartWithoutNamespaces fails.
func StartWithoutNamespaces(context.Context, Spec, *os.File) (*Process, error) {
	return nil, errRequiresLinux
}

// NotIsolatedWithoutNamespaces reports that nothing restricts a server.
func NotIsolatedWithoutNamespaces() []string { return []string{"everything that the account can use"} }

// CanConfine fails.
func CanConfine() error { return errRequiresLinux }

// Main fails. Nothing starts a helper here.
func Main(func(chan<- os.Signal, ...os.Signal)) int { return 1 }
