package follow

// This file keeps the promise of a node without a slot: that for a short time it takes WAL only from its feeder. A client
// that has the promise can tell from the feeder's spool that this node is not ahead, and need not ask it for its latest LSN.
//
// Promises are made only when a client asks, and only while followFeeder runs. WAL from anywhere else, and the end of
// followFeeder, wait until the last one has lapsed.

import (
	"slices"
	"sync"
	"time"

	"everpage/wal/pg"
)

// PromiseLasts is how long a promise binds. It is shorter than the time after which clients take a node for silent.
const PromiseLasts = 200 * time.Millisecond

// Promises are those of one source.
type Promises struct {
	mu      sync.Mutex
	branch  uint32        // the lineage that is or was last fed
	feeder  string        // its address; empty while no feeder is followed
	written func() pg.LSN // the end of the lineage's spool
	until   time.Time     // when the last promise lapses
	origins []string      // of the appends that are waiting or running
}

// Make promises for PromiseLasts, and returns the feeder and the end of the spool. feeder is empty if it cannot.
func (p *Promises) Make(branch uint32) (feeder string, spooled pg.LSN) {
	p.mu.Lock()
	defer p.mu.Unlock()
	elsewhere := slices.ContainsFunc(p.origins, func(origin string) bool { return origin != p.feeder })
	if p.feeder == "" || p.branch != branch || elsewhere {
		return "", 0
	}
	p.until = time.Now().Add(PromiseLasts)
	return p.feeder, p.written()
}

// Remaining returns the lineage of the last promise, and for how long that still binds.
func (p *Promises) Remaining() (branch uint32, left time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.branch, max(0, time.Until(p.until))
}

// begin allows promises.
func (p *Promises) begin(branch uint32, feeder string, written func() pg.LSN) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.branch, p.feeder, p.written = branch, feeder, written
}

// end returns once no promise binds the node any more.
func (p *Promises) end() {
	p.mu.Lock()
	p.feeder, p.written = "", nil
	p.mu.Unlock()
	_, left := p.Remaining()
	time.Sleep(left)
}

// notPeer is the origin of WAL from the primary or from an archive. That of other WAL is the address of a peer.
const notPeer = "not a peer"

// admit waits until a lineage may take WAL from an origin. Until release is called, no promise excludes that origin.
func (p *Promises) admit(branch uint32, origin string) {
	p.mu.Lock()
	p.origins = append(p.origins, origin)
	excluded := branch == p.branch && origin != p.feeder
	until := p.until
	p.mu.Unlock()
	if excluded {
		time.Sleep(time.Until(until))
	}
}

func (p *Promises) release(origin string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.Index(p.origins, origin)
	p.origins = slices.Delete(p.origins, i, i+1)
}
