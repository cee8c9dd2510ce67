package retry

import (
	"context"
	"sync"
)

// Mutex is a lock whose holder may wait for the network, the object store or a timer. Unlike with sync.Mutex, a waiter
// can give up, and does not stop the clock of a testing/synctest bubble. The zero value is unlocked.
type Mutex struct {
	once sync.Once
	held chan struct{} // has an element while the lock is held
}

func (m *Mutex) channel() chan struct{} {
	m.once.Do(func() { m.held = make(chan struct{}, 1) })
	return m.held
}

// Lock acquires the lock, however long that takes.
func (m *Mutex) Lock() { m.channel() <- struct{}{} }

// TryLock acquires the lock if it is free, and reports whether it was.
func (m *Mutex) TryLock() bool {
	select {
	case m.channel() <- struct{}{}:
		return true
	default:
		return false
	}
}

// LockContext acquires the lock, or returns the cause if ctx is done while another holds it. A free lock is always
// acquired.
func (m *Mutex) LockContext(ctx context.Context) error {
	if m.TryLock() {
		return nil
	}
	select {
	case m.channel() <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Unlock releases the lock, and panics if it is not held.
func (m *Mutex) Unlock() {
	select {
	case <-m.channel():
	default:
		panic("retry: unlock of an unlocked Mutex")
	}
}
