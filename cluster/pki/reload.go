package pki

import (
	"os"
	"sync"
)

// Reloading calls load, which reads the files, and returns a function that calls it again each time. A long-running
// process thus uses a renewed certificate for its next connection. If a later call fails, as it does while the
// certificate and its key are being replaced, the previous result stands. Pipes are read only once.
func Reloading[T any](f Files, load func(Files) (*T, error)) (current func() *T, err error) {
	last, err := load(f)
	if err != nil {
		return nil, err
	}
	var mu sync.Mutex
	return func() *T {
		mu.Lock()
		defer mu.Unlock()
		if !f.regular() {
			return last
		}
		if next, err := load(f); err == nil {
			last = next
		}
		return last
	}, nil
}

// regular reports whether all files are regular ones.
func (f Files) regular() bool {
	f = f.complete()
	for _, path := range []string{f.Certificate, f.Key, f.Authority} {
		info, err := os.Stat(path)
		if err != nil || !info.Mode().IsRegular() {
			return false
		}
	}
	return true
}
