package metrics

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"everpage/chunk"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// Reads counts how long pages take, by where they come from. Its label "source" says that, and does not name a source of
// the cluster: the histogram covers all of those.
type Reads struct {
	seconds              *prometheus.HistogramVec
	memory, disk         prometheus.Observer
	replica, objectStore prometheus.Observer
}

const (
	readSeconds = "everpage_page_read_seconds"
	readBuckets = 13 // 1 µs to 17 s; pb.PageReads documents the bounds
)

// NewReads has counted nothing yet.
func NewReads() *Reads {
	v := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    readSeconds,
		Help:    "Time to read a page of one of this node's shards, by source: memory, disk, replica (another node) or object_store.",
		Buckets: prometheus.ExponentialBuckets(1e-6, 4, readBuckets),
	}, []string{"source"})
	return &Reads{v, v.WithLabelValues("memory"), v.WithLabelValues("disk"), v.WithLabelValues("replica"), v.WithLabelValues("object_store")}
}

// Took counts a page that was made. Those that came from elsewhere are for Fetched.
func (r *Reads) Took(from chunk.ReadFrom, d time.Duration) {
	switch from {
	case chunk.FromMemory:
		r.memory.Observe(d.Seconds())
	case chunk.FromDisk:
		r.disk.Observe(d.Seconds())
	}
}

// Fetched counts a page whose versions came from another node, or from the object store.
func (r *Reads) Fetched(objectStore bool, d time.Duration) {
	if objectStore {
		r.objectStore.Observe(d.Seconds())
	} else {
		r.replica.Observe(d.Seconds())
	}
}

// Totals sums up the histograms of all places from which pages come. It returns nil if one cannot be read.
func (r *Reads) Totals() *pb.PageReads {
	totals := &pb.PageReads{Within: make([]uint64, readBuckets)}
	for _, observer := range []prometheus.Observer{r.memory, r.disk, r.replica, r.objectStore} {
		var m dto.Metric
		if err := observer.(prometheus.Metric).Write(&m); err != nil {
			return nil
		}
		totals.Pages += m.Histogram.GetSampleCount()
		totals.Seconds += m.Histogram.GetSampleSum()
		for i, bucket := range m.Histogram.Bucket {
			totals.Within[i] += bucket.GetCumulativeCount()
		}
	}
	return totals
}
