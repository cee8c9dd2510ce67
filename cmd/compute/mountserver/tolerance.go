package mountserver

import (
	"time"

	"everpage/cluster/mountmode"
)

// This file decides how far a mount may grow before writes of pages are delayed, which is only while eviction can help. It does no
// I/O, and reads no clock.

const (
	// bufferedFullAbove takes the place of fullAbove for the pages of a disposable mount, more of which are in the kernel's buffers.
	bufferedFullAbove = 83
	// writeRoom is the share of the limit that a primary may always write beyond what cannot be evicted.
	writeRoom = fullAbove - behindAbove
	// longestPageDelay bounds how long writes of pages are slowed down in vain.
	longestPageDelay = 15 * time.Second
	// forgottenAfter is the time without a delayed write after which the earlier delays no longer count.
	forgottenAfter = 2 * mostWriters * longestWriteDelay
)

// tolerance is what a mount may hold beyond the share at which it is full.
type tolerance struct {
	suspended   bool  // eviction has achieved nothing for longestPageDelay
	unevictable int64 // such as WAL and temporary files
	accepted    mark  // a size, as after an outage or a reduction of the limit
	slowedFrom  mark  // the beginning of the current period of delays
	lastSlowed  time.Time
}

// mark is the state of a mount at some moment.
type mark struct {
	at            time.Time
	used, evicted int64
}

// ceiling returns the size above which writes of pages are delayed. A primary cannot wait for a checkpoint or for the nodes, so it
// gets more.
func (o occupancy) ceiling() int64 {
	full := fullAbove * o.percent
	if o.mode == mountmode.Disposable {
		full = bufferedFullAbove * o.percent
	}
	ceiling := max(full, o.excess())
	switch {
	case !o.primary:
		return ceiling
	case o.suspended:
		return o.used
	}
	return max(ceiling, o.unevictable+writeRoom*o.percent)
}

// excess returns the accepted size. It falls by half of what is evicted, so that the server goes on while the mount shrinks.
func (o occupancy) excess() int64 { return o.accepted.used - (o.evicted-o.accepted.evicted)/2 }

// acceptExcess lets a little pass at the present size.
func (o *occupancy) acceptExcess() {
	o.accepted = mark{used: o.used + growthPerPass*o.percent, evicted: o.evicted}
}

// suspend lets a primary's writes pass until eviction works again.
func (o *occupancy) suspend() { o.suspended = true }

// resume follows each pass that shows eviction to work, with the bytes that it cannot free.
func (o *occupancy) resume(unevictable int64) {
	excess := o.used + writeRoom*o.percent
	if !o.suspended || !o.primary {
		excess = min(excess, o.excess())
	}
	o.accepted = mark{used: excess, evicted: o.evicted}
	o.suspended = false
	o.unevictable = unevictable
}

// slowed follows each delayed write of pages. It raises the ceiling if the delays have not helped for longestPageDelay, so that a
// shutdown or a promotion can finish.
func (o *occupancy) slowed(now time.Time) {
	if now.Sub(o.lastSlowed) > forgottenAfter || o.used <= o.ceiling() {
		o.slowedFrom = mark{at: now, evicted: o.evicted}
	}
	o.lastSlowed = now
	if now.Sub(o.slowedFrom.at) < longestPageDelay {
		return
	}
	isFutile := o.evicted == o.slowedFrom.evicted
	isOutrun := o.used >= o.ceiling()+pacedShare*o.percent // other files, such as WAL, have taken all that was evicted
	o.slowedFrom = mark{at: now, evicted: o.evicted}
	switch {
	case isFutile && o.primary:
		o.suspend()
	case isFutile, isOutrun:
		o.acceptExcess()
	}
}
