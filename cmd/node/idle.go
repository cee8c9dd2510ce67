package node

import (
	"context"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"everpage/wal/retry"
)

const (
	idleEvery = 10 * time.Second
	// A node is idle if it allocates less than this in idleEvery, plus what polling takes for each source.
	idleAllocation, sourceAllocation = 32 << 20, 2 << 20
	// idleSlack is how much memory beyond its live heap an idle node keeps.
	idleSlack = 12 << 20
)

// releaseIdleMemory returns unused memory to the operating system while the node has named sources or branches and is
// idle, until ctx ends. By itself the runtime would keep twice the live heap, and that grows with their number.
func (n *node) releaseIdleMemory(ctx context.Context) {
	samples := []metrics.Sample{
		{Name: "/gc/heap/allocs:bytes"}, {Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/objects:bytes"}, {Name: "/memory/classes/heap/free:bytes"},
	}
	var before uint64
	for retry.Sleep(ctx, idleEvery) == nil {
		metrics.Read(samples)
		allocated, live := samples[0].Value.Uint64(), samples[1].Value.Uint64()
		held := samples[2].Value.Uint64() + samples[3].Value.Uint64()
		s := n.cluster.State()
		if len(s.Sources)+len(s.Named) > 0 && allocated-before < idleAllocation+uint64(len(s.Sources))*sourceAllocation && held > live+idleSlack {
			debug.FreeOSMemory()
		}
		before = allocated
	}
}
