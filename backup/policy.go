package backup

import (
	"cmp"
	"slices"
	"time"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

const (
	maxLayers = 32 // of an interval of a shard, beyond which deltas are merged
	minMerged = 8  // deltas that are merged into one, at least
	maxInputs = 64 // layers that one merge reads side by side

	// A merged delta waits on the node's disk for its upload. It takes at most mergePacks times Options.PackBytes. Without
	// that limit it takes at most mergeBytes, or one part in mergeShare of a larger shard.
	mergePacks = 4
	mergeBytes = 2 << 30
	mergeShare = 16

	basePacks = 8 // times Options.PackBytes that a new base may take there

	rebaseShare    = 8              // a new base must free one part in so many of a shard's bytes
	rebasePatience = 24 * time.Hour // a base that is n times as old is replaced for one nth of the gain
)

// policy decides from a manifest alone which of its layers are written again.
type policy struct {
	maxLayers    int
	maxBytes     int64 // of a merged delta; 0: the default
	imageSaves   int64
	imageShare   int64
	imageSpacing int64
}

// span is the layers of a manifest from one index up to but not including another.
type span struct{ from, to int }

// retained is what a shard's layers must still answer.
type retained struct {
	horizon  pg.LSN
	pins     []pg.LSN
	blocks   int64 // of the shard's relations at the horizon; negative if unknown
	released Release
}

// rebase chooses the oldest layers of a shard if it pays to replace them by a new base layer. It does if that frees as many
// bytes as it writes, so that each byte that expires costs at most one more byte of upload, however many pins there are. The
// threshold falls with the age of the base, so that expired history leaves the bucket in the end.
func (p policy) rebase(m *Manifest, r retained, now time.Time) (best span, ok bool) {
	expired := 0
	for expired < min(len(m.Layers), maxInputs-1) && m.Layers[expired].Hi <= r.horizon {
		expired++
	}
	counts := []int{expired, expired + 1} // without and with the layer that the horizon lies in
	if m.Shard == placement.Metadata {
		counts = []int{len(m.Layers)} // a recovery takes the horizon from the last layer, which must not be older than the base
	}
	if r.released.Readers != 0 && (r.released.Readers != m.Base.Pruned.Released.Readers || expired > 1) {
		// No estimate covers this, and it happens only a few times for a lineage.
		return span{0, min(slices.Max(counts), len(m.Layers))}, true
	}
	patience := 1.0
	if !m.Base.Written.IsZero() {
		patience = max(1, float64(now.Sub(m.Base.Written))/float64(rebasePatience))
	}
	least := min(m.Bytes()/rebaseShare, bytesOf(m.Layers[:min(len(m.Layers), maxInputs/2)])) // one merge must be able to free that
	var bestGain float64
	for _, n := range counts {
		if n == 0 || n > len(m.Layers) {
			continue
		}
		freed := m.garbage(n, r)
		cost := max(bytesOf(m.Layers[:n])-freed, least)
		if gain := float64(freed) - float64(cost)/patience; freed > 0 && gain >= bestGain {
			best, bestGain, ok = span{0, n}, gain, true
		}
	}
	return best, ok
}

// garbage estimates how many bytes a base layer would save that replaces the first n layers.
func (m *Manifest) garbage(n int, r retained) int64 {
	expired := func(bytes int64, lo, hi pg.LSN) int64 {
		switch {
		case r.horizon <= lo:
			return 0
		case r.horizon >= hi:
			return bytes
		}
		return int64(float64(bytes) * float64(r.horizon-lo) / float64(hi-lo))
	}
	base := &m.Base
	sum := expired(base.History, base.From, m.Layers[0].Hi)
	for _, l := range m.Layers[1:n] {
		sum += expired(l.Length, l.Lo, l.Hi)
	}
	sum += base.Pruned.garbage(r.released)
	for _, pin := range base.Pins {
		if pin.LSN < r.horizon && !slices.Contains(r.pins, pin.LSN) {
			sum += pin.Bytes
		}
	}
	if r.blocks >= 0 && r.blocks < base.Blocks && m.Layers[n-1].Hi >= r.horizon { // relations were dropped or truncated
		sum += int64(float64(base.Pages) * float64(base.Blocks-r.blocks) / float64(base.Blocks))
	}
	return sum
}

// compact chooses consecutive deltas to merge if an interval has too many layers. It avoids those for which skip is true.
func (p policy) compact(m *Manifest, skip func(Layer) bool) (span, bool) {
	for _, interval := range p.intervals(m) {
		if s, ok := p.compactInterval(m, interval, skip); ok {
			return s, true
		}
	}
	return span{}, false
}

// compactInterval prefers many layers of similar size, so that layers form tiers and a version is rewritten about once
// for each tier. Layers that are too large for a further merge do not count.
func (p policy) compactInterval(m *Manifest, in span, skip func(Layer) bool) (best span, ok bool) {
	maxBytes := cmp.Or(p.maxBytes, max(mergeBytes, m.Bytes()/mergeShare))
	final := func(l Layer) bool { return l.Delta && l.Length > maxBytes/minMerged }
	if len(slices.DeleteFunc(slices.Clone(m.Layers[in.from:in.to]), final)) <= p.maxLayers {
		return best, false
	}
	var bestCost float64
	for from := max(in.from, 1); from < in.to; from++ {
		var total, largest int64
		for i, l := range m.Layers[from:min(from+maxInputs, in.to)] {
			if total, largest = total+l.Length, max(largest, l.Length); total > maxBytes || skip(l) {
				break
			}
			if cost := float64(largest) / float64(max(i, 1)); i+1 >= minMerged && (!ok || cost < bestCost) {
				best, bestCost, ok = span{from, from + i + 1}, cost, true
			}
		}
	}
	return best, ok
}
