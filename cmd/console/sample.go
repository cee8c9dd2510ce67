package console

import (
	"cmp"
	"math"
	"slices"
	"time"

	"everpage/wal/pg"
)

// This file computes the points of the charts from two outputs of "everpage status".

// reading is the part of that output which the charts need.
type reading struct {
	Source string         `json:"source"` // empty if there is only the default one
	Nodes  []nodeReading  `json:"nodes"`
	Follow *followReading `json:"follow"` // nil if there are several sources, and none is selected

	at time.Time
}

type followReading struct {
	Timeline   uint32 `json:"timeline"`
	PrimaryLSN pg.LSN `json:"primary_lsn"`
}

// nodeReading has no figures if the node has not responded.
type nodeReading struct {
	Name      string     `json:"name"`
	Condition string     `json:"condition"`
	Uptime    uint64     `json:"uptime_seconds"`
	Durable   uint64     `json:"durable_lsn"`
	Readable  uint64     `json:"readable_lsn"`
	PageReads *pageReads `json:"page_reads"`
}

// pageReads is a histogram of the time that pages took.
type pageReads struct {
	Pages   uint64   `json:"pages"`
	Seconds float64  `json:"seconds"`
	Within  []uint64 `json:"within"` // how many took at most firstBound, at most boundFactor times that, and so on
}

const (
	firstBound  = 1e-6
	boundFactor = 4
)

// sample describes the interval that ends at Time.
type sample struct {
	Time        int64    `json:"time"`                   // in Unix milliseconds
	Timeline    uint32   `json:"timeline"`               // of the primary
	Silent      []string `json:"silent,omitempty"`       // the nodes that do not respond
	WALRate     float64  `json:"wal_bytes_per_second"`   // of the primary
	Lag         uint64   `json:"lag_bytes"`              // of the responding node that is furthest behind
	PageRate    float64  `json:"pages_per_second"`       // of all nodes
	MeanLatency *float64 `json:"mean_seconds,omitempty"` // nil if no page was read
	P99Latency  *float64 `json:"p99_seconds,omitempty"`
}

func (r *reading) sourceName() string { return cmp.Or(r.Source, "default") }

// walEnd returns the furthest position that is known of the primary's WAL.
func (r *reading) walEnd() uint64 {
	end := uint64(r.Follow.PrimaryLSN)
	for _, n := range r.Nodes {
		end = max(end, n.Durable, n.Readable)
	}
	return end
}

func sampleBetween(before, now *reading) sample {
	seconds := max(now.at.Sub(before.at), time.Millisecond).Seconds()
	s := sample{Time: now.at.UnixMilli(), Timeline: now.Follow.Timeline}
	// A position of 0 is unknown, and one may go back with a new timeline.
	from, to := before.walEnd(), now.walEnd()
	if from != 0 && to > from {
		s.WALRate = math.Round(float64(to-from) / seconds)
	}
	var reads pageReads
	for _, n := range now.Nodes {
		if n.Condition != "up" {
			s.Silent = append(s.Silent, n.Name)
			continue
		}
		if n.Readable != 0 {
			s.Lag = max(s.Lag, to-n.Readable)
		}
		i := slices.IndexFunc(before.Nodes, func(earlier nodeReading) bool { return earlier.Name == n.Name })
		if i >= 0 && before.Nodes[i].Uptime <= n.Uptime {
			reads.addDifference(before.Nodes[i].PageReads, n.PageReads)
		}
	}
	s.PageRate = float64(reads.Pages) / seconds
	if reads.Pages > 0 {
		s.MeanLatency = new(reads.Seconds / float64(reads.Pages))
		s.P99Latency = new(reads.quantile(0.99))
	}
	return s
}

// addDifference adds what one node has read between two of its histograms. It adds nothing if one is missing, or if the
// counts went down, as they do with a restart.
func (r *pageReads) addDifference(before, now *pageReads) {
	if before == nil || now == nil || now.Pages < before.Pages || len(now.Within) != len(before.Within) {
		return
	}
	r.Pages += now.Pages - before.Pages
	r.Seconds += max(0, now.Seconds-before.Seconds)
	for i, count := range now.Within {
		if i == len(r.Within) {
			r.Within = append(r.Within, 0)
		}
		r.Within[i] += count - min(count, before.Within[i])
	}
}

// quantile estimates the time within which a fraction of the pages was read. It interpolates geometrically in the
// bucket, and returns the last bound for anything beyond it.
func (r *pageReads) quantile(fraction float64) float64 {
	wanted := fraction * float64(r.Pages)
	var below float64
	for i, count := range r.Within {
		if float64(count) >= wanted {
			position := (wanted - below) / (float64(count) - below)
			return firstBound * math.Pow(boundFactor, float64(i-1)+position)
		}
		below = float64(count)
	}
	return firstBound * math.Pow(boundFactor, float64(len(r.Within)-1))
}
