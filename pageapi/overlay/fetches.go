package overlay

import "sync"

// fetches tracks the reads of remote pages, each from the moment at which it finds a page remote until it has used the
// contents. Unlike a lock, it never makes a read wait, so cached pages stay available while others wait for the nodes.
type fetches struct {
	waiting sync.Mutex // before mu

	mu      sync.Mutex
	current *sync.WaitGroup // those that began since the last call of await
}

// begin registers a read, which must call Done on the result.
func (t *fetches) begin() *sync.WaitGroup {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.current == nil {
		t.current = new(sync.WaitGroup)
	}
	t.current.Add(1)
	return t.current
}

// await returns when all reads have ended that began before the call. The caller holds no lock that they need.
func (t *fetches) await() {
	t.waiting.Lock()
	defer t.waiting.Unlock()
	t.mu.Lock()
	earlier := t.current
	t.current = nil
	t.mu.Unlock()
	if earlier != nil {
		earlier.Wait()
	}
}
