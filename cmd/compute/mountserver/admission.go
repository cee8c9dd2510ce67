package mountserver

import (
	"math"
	"time"

	"everpage/cluster/mountmode"
	"everpage/wal/pg"
)

// This file decides whether an operation of the server must wait, and why. It does no I/O, and reads no clock.

// operation is a way in which a server takes space.
type operation int

const (
	writePages     operation = iota // of a relation or a temporary file
	writeBackPages                  // the kernel sends pages that it has buffered
	beginSegment                    // the primary of a disposable mount goes on to a new WAL segment
	receiveSegment                  // a standby's WAL receiver does
	replaySegment                   // its startup process does
)

// request is an operation that asks to go on.
type request struct {
	operation operation
	waited    time.Duration

	bytes          int           // of pages
	writers        int           // of pages that are waiting, including this one
	sincePrevious  time.Duration // since the previous segment was begun
	finished       segmentName   // by the receiver
	replayIsBehind bool          // it has yet to begin that segment
}

// waitReason completes "The server waits because".
type waitReason string

const (
	evictionIsBehind  waitReason = "it writes pages faster than they are evicted"
	walOutrunsRoom    waitReason = "its WAL would fill the mount before a checkpoint frees any"
	replayIsBehind    waitReason = "it receives WAL faster than it replays it"
	checkpointIsAhead waitReason = "only a later checkpoint can free space"
)

// wait is the answer to a request. It may go on if the delay is not positive.
type wait struct {
	delay  time.Duration
	reason waitReason
}

// occupancy is all that the answer depends on. Sizes are in bytes.
type occupancy struct {
	tolerance
	primary     bool
	mode        mountmode.Mode
	last        outcome
	segmentSize int64 // of the WAL; 0: not known yet

	percent int64 // one percent of the limit, as in budget.share
	used    int64
	evicted int64 // so far
}

func (o occupancy) above(share int64) bool { return o.used > share*o.percent }

// refuses reports whether waiting can never help, so that all writes fail as on a full disk. That stops a standby, and keeps it
// from starting again, so that it does not answer with ever older rows. A primary's writes never fail.
func (o occupancy) refuses() bool { return !o.primary && o.last == stranded && o.above(fullAbove) }

const (
	indefinitely = time.Duration(math.MaxInt64)
	// checkpointDelay is the delay of replay at each segment while only a checkpoint can free space. That needs more WAL.
	checkpointDelay = 500 * time.Millisecond
	// longestReplayDelay bounds that delay otherwise, because replay has to finish before a promotion.
	longestReplayDelay = 10 * time.Second
	// bufferedShare is the share of the limit that the kernel's buffers may add after their writers were slowed down. With
	// pacedShare and reserveShare, it fits into what is left above bufferedFullAbove.
	bufferedShare = 8
)

// admit returns how much longer a request must wait, unless the occupancy changes. The first case that fits decides.
func (o occupancy) admit(r request) wait {
	full := o.above(fullAbove)
	switch {
	case o.last == lifted, o.refuses():
		return wait{}

	case r.operation == writePages:
		return wait{o.pageDelay(r, o.ceiling()) - r.waited, evictionIsBehind}
	case r.operation == writeBackPages: // a last resort, because the kernel then stalls the writer with the inode lock
		return wait{o.pageDelay(r, o.ceiling()+bufferedShare*o.percent) - r.waited, evictionIsBehind}
	case r.operation == beginSegment:
		return wait{o.segmentInterval() - r.sincePrevious - r.waited, walOutrunsRoom}

	// PostgreSQL cannot limit how far the receiver runs ahead, so it would take the room that replay needs for pages. WAL that replay
	// is waiting for is admitted if only a checkpoint can free space.
	case r.operation == receiveSegment && o.primary: // it has just been promoted
		return wait{}
	case r.operation == receiveSegment && r.replayIsBehind && o.above(tightAbove):
		return wait{indefinitely, replayIsBehind}
	case r.operation == receiveSegment && full && o.last != exhausted:
		return wait{indefinitely, evictionIsBehind}

	case r.operation == replaySegment && full && o.last == exhausted:
		return wait{checkpointDelay - r.waited, checkpointIsAhead}
	case r.operation == replaySegment && full:
		return wait{longestReplayDelay - r.waited, evictionIsBehind}
	}
	return wait{}
}

const (
	// pacedShare is the share of the limit that slowed writes may take beyond their ceiling.
	pacedShare = 2
	// pacedFor is the time for which the rest of that share would last at a writer's current speed.
	pacedFor = 5 * time.Second
	// longestWriteDelay bounds the delay of one write. It is multiplied by the number of writes that are delayed at once, up
	// to mostWriters, so that together they are no faster than one.
	longestWriteDelay = 100 * time.Millisecond
	mostWriters       = 10
)

// pageDelay slows writes down above a ceiling, and never stops them: on a durable mount, the writer holds the file's inode lock,
// which PostgreSQL needs to plan any query on the relation. The delay grows as pacedShare is used up, so that the server settles at
// the speed of eviction. The parts of a split page share its delay.
func (o occupancy) pageDelay(r request, ceiling int64) time.Duration {
	if o.used <= ceiling {
		return 0
	}
	longest := longestWriteDelay * time.Duration(min(r.writers, mostWriters))
	longest = longest * time.Duration(min(r.bytes, pg.BlockSize)) / pg.BlockSize
	room := ceiling + pacedShare*o.percent - o.used
	if room <= int64(r.bytes) {
		return longest
	}
	return min(time.Duration(float64(pacedFor)*float64(r.bytes)/float64(room)), longest)
}

const (
	// walSlowestAt is the share of the limit from which on WAL is slowest. It lies below the share at which pages are
	// slowed down, because that prolongs the checkpoint which would free WAL.
	walSlowestAt = behindAbove
	// walPacedFor is the time for which the room up to there lasts at the highest speed that is admitted.
	walPacedFor = 3 * time.Second
	// These let commits and checkpoints go on, without which no space is freed. The excess may also last, as with an
	// abandoned slot.
	longestSegmentDelay = 2 * time.Second
	leastWALPerSecond   = 8 << 20
)

// segmentInterval returns the least time between two segments. The kernel buffers the pages of a disposable mount, so that their
// delays reach the writer late. Its WAL would meanwhile exceed the limit, or outrun the nodes.
func (o occupancy) segmentInterval() time.Duration {
	room := walSlowestAt*o.percent - o.used
	perSecond := max(float64(room)/walPacedFor.Seconds(), leastWALPerSecond)
	return min(time.Duration(float64(o.segmentSize)/perSecond*float64(time.Second)), longestSegmentDelay)
}
