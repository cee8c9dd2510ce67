package sim

import (
	"math/rand/v2"
	"sync"
	"time"
)

// chance makes the random choices while a script is played. [Play] seeds it, since a process plays only one script.
var chance *rand.Rand

// lockedSource is a source of random numbers for concurrent use.
type lockedSource struct {
	mu     sync.Mutex
	source rand.Source
}

func (s *lockedSource) Uint64() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.source.Uint64()
}

func seedChance(seed uint64) {
	chance = rand.New(&lockedSource{source: rand.NewPCG(seed, 0)})
}

func randomDuration(limit time.Duration) time.Duration {
	return time.Duration(chance.Int64N(int64(limit)))
}
