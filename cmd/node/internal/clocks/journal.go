package clocks

import (
	"encoding/json"
	"math/bits"
	"os"
	"slices"
	"sync"
	"time"

	"everpage/wal/disk"
	"everpage/wal/pg"
)

// Journal records when the commits of one source arrived on this node, and when the node's own clock jumped.
//
// It measures in uptime: the monotonic time for which the node has run, summed over all starts. Downtime does not
// count, because a machine that starts with a wrong clock cannot tell how long it was off. An age in uptime is therefore
// never more than the true age, whatever the clocks have done.
//
// A Journal is safe for concurrent use. A nil Journal knows nothing.
type Journal struct {
	path string
	wall func() time.Time

	mu     sync.Mutex
	ticked time.Time // when Uptime was last advanced, by the monotonic clock
	record
}

// record is the content of the journal's file.
type record struct {
	Uptime   time.Duration
	Wall     time.Time // at that uptime
	Jumps    []jump
	Lineages map[uint32][]arrival // oldest first; empty while the node does not have the lineage
}

// jump is a change of the wall clock against uptime. Downtime is a jump forward.
type jump struct{ Uptime, By time.Duration }

// arrival says that the commits up to an LSN were there at some uptime.
type arrival struct {
	Uptime time.Duration
	LSN    pg.LSN
}

const (
	// precision divides an age to give the error with which the journal keeps it.
	precision = 64
	maxJumps  = 1000
)

// OpenJournal reads a journal's file. If that is missing or damaged, the journal starts empty.
func OpenJournal(path string) *Journal {
	j := &Journal{path: path, wall: time.Now, ticked: time.Now()}
	text, err := os.ReadFile(path)
	if err != nil || json.Unmarshal(text, &j.record) != nil {
		j.record = record{}
	}
	return j
}

func (j *Journal) save() error {
	j.mu.Lock()
	j.tick()
	for lineage, list := range j.Lineages {
		j.Lineages[lineage] = thin(list, j.Uptime)
	}
	text, err := json.Marshal(j.record)
	j.mu.Unlock()
	if err != nil {
		return err
	}
	return disk.Replace(j.path, text)
}

// tick advances the uptime, and records a jump of the wall clock. mu must be held.
func (j *Journal) tick() {
	elapsed := time.Since(j.ticked)
	j.ticked = j.ticked.Add(elapsed)
	j.Uptime += elapsed
	wall := j.wall().Round(0) // without the monotonic reading
	by := wall.Sub(j.Wall.Add(elapsed))
	if !j.Wall.IsZero() && by.Abs() > Skew {
		j.Jumps = append(j.Jumps, jump{j.Uptime, by})
		j.Jumps = j.Jumps[max(0, len(j.Jumps)-maxJumps):]
	}
	j.Wall = wall
}

// thin keeps the first arrival, and the last one of each interval. The intervals double in width with age, and each
// contains the earlier ones whole, so the errors of repeated calls do not add up.
func thin(list []arrival, now time.Duration) (kept []arrival) {
	for i, a := range list {
		if i > 0 && i < len(list)-1 {
			shift := bits.Len64(uint64((now - a.Uptime) / precision / 2))
			if a.Uptime>>shift == list[i+1].Uptime>>shift {
				continue
			}
		}
		kept = append(kept, a)
	}
	return kept
}

// Gained returns how far the wall clock has jumped ahead, on balance, within the last period of uptime. Whatever is
// dated by that clock, and lasts for that period, would expire so much too early.
func (j *Journal) Gained(period time.Duration) time.Duration {
	if j == nil {
		return 0
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.tick()
	var sum time.Duration
	for _, x := range j.Jumps {
		if j.Uptime-x.Uptime < period {
			sum += x.By
		}
	}
	return max(sum, 0)
}

// Now returns the wall clock's time, less what it has gained within a period.
func (j *Journal) Now(period time.Duration) time.Time {
	if j == nil {
		return time.Now()
	}
	now := j.wall().Round(0) // read first, so that Gained has seen any jump that it includes
	return now.Add(-j.Gained(period))
}

// Age returns the uptime since the node first had a lineage. ok is false if it has never had it.
func (j *Journal) Age(lineage uint32) (age time.Duration, ok bool) {
	list, now := j.arrivals(lineage)
	if len(list) == 0 {
		return 0, false
	}
	return now - list[0].Uptime, true
}

// Latest returns the end of the last commit of a lineage that has arrived, or 0.
func (j *Journal) Latest(lineage uint32) pg.LSN {
	return arrivedBy(j.arrivals(lineage))
}

// RecentAfter returns the LSN after which the commits of a lineage arrived within a period. It errs towards a later LSN,
// by Skew and the journal's precision, so that it holds nothing back while the clocks are right. ok is false if the
// journal cannot tell.
func (j *Journal) RecentAfter(lineage, main uint32, period time.Duration) (lsn pg.LSN, ok bool) {
	list, _ := j.arrivals(lineage)
	if len(list) == 0 || period <= Skew {
		return 0, false
	}
	return max(list[0].LSN, j.OldUpTo(lineage, main, period-Skew-period/precision)), true
}

// OldUpTo returns the LSN up to which the commits of a lineage arrived before a period, or 0. As in the retention policy,
// the period ends with the latest commit, of that lineage or of main.
func (j *Journal) OldUpTo(lineage, main uint32, period time.Duration) pg.LSN {
	own, _ := j.arrivals(lineage)
	if len(own) == 0 {
		return 0
	}
	latest := own[len(own)-1].Uptime
	if others, _ := j.arrivals(main); len(others) > 0 {
		latest = max(latest, others[len(others)-1].Uptime)
	}
	return arrivedBy(own, latest-period)
}

// arrivals returns the arrivals of a lineage, which the caller must not change, and the present uptime.
func (j *Journal) arrivals(lineage uint32) ([]arrival, time.Duration) {
	if j == nil {
		return nil, 0
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.tick()
	return j.Lineages[lineage], j.Uptime
}

func arrivedBy(list []arrival, uptime time.Duration) pg.LSN {
	for _, a := range slices.Backward(list) {
		if a.Uptime <= uptime {
			return a.LSN
		}
	}
	return 0
}
