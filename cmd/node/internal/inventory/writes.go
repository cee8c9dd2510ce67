package inventory

import (
	"slices"
	"time"

	"everpage/cluster/placement"
)

const (
	// writesOver is the period over which the rates of writes are averaged.
	writesOver = 10 * time.Minute
	// quietWritesOver is that period while there are no writes.
	quietWritesOver = 24 * time.Hour
)

// writeRates is a moving average of each shard's writes per second. Old writes fade slowly unless new ones replace them.
// The rates therefore describe the busy hours, and a quiet night does not undo the placement of the day.
type writeRates struct {
	counts []uint64 // at the last update
	rates  []float64
}

// update takes the counts of chunk.Store.ShardWrites, some time after the previous ones.
func (w *writeRates) update(counts []uint64, elapsed time.Duration) {
	period := max(elapsed, writesOver).Seconds()
	added := make([]float64, len(counts))
	var oldSum, addedSum float64
	for i := range counts {
		added[i] = float64(counts[i]-w.counts[i]) / period
		addedSum += added[i]
		oldSum += w.rates[i]
	}
	w.counts = counts
	fading := elapsed.Seconds() / period
	if addedSum < fading*oldSum {
		fading = max(addedSum/oldSum, fading*writesOver.Seconds()/quietWritesOver.Seconds())
	}
	for i := range w.rates {
		w.rates[i] += added[i] - fading*w.rates[i]
	}
}

// WriteRates returns the recent writes per second of each shard.
func (u *Usage) WriteRates() []float64 {
	u.mu.Lock()
	defer u.mu.Unlock()
	return slices.Clone(u.writes.rates)
}

// WriteShares returns by node ID the fraction of the recent writes that concern its shards.
func (u *Usage) WriteShares(shards []placement.Assignment) map[string]float64 {
	u.mu.Lock()
	defer u.mu.Unlock()
	shares := map[string]float64{}
	var sum float64
	for i, rate := range u.writes.rates {
		if rate == 0 || i >= len(shards) {
			continue
		}
		sum += rate
		for _, r := range shards[i].Replicas {
			shares[r.Node] += rate
		}
	}
	for id := range shares {
		shares[id] /= sum
	}
	return shares
}
