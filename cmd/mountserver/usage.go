package mountserver

import (
	"time"

	"everpage/pageapi"
	"everpage/pageapi/overlay"
	"everpage/wal/pg"
)

const (
	readWindow = time.Minute // over which reads are reported
	// measuringDivisor bounds the share of the time that is spent on visiting all files.
	measuringDivisor = 300
)

// usageMeter measures a mount with a limit. That also corrects the overlay's own count of its space.
type usageMeter struct {
	space     overlay.Space
	measureAt time.Time // when the files are visited next
	samples   []activitySample
}

type activitySample struct {
	overlay.Activity
	at time.Time
}

// measure returns all but the field Behind. After an error, the previous space stands.
func (m *usageMeter) measure(dir *overlay.Dir) pageapi.MountUsage {
	if began := time.Now(); began.After(m.measureAt) {
		if space, err := dir.Space(); err == nil {
			m.space = space
		}
		m.measureAt = began.Add(measuringDivisor * time.Since(began))
	}
	usage := m.recentReads(dir.Activity())
	usage.PageBytes = m.space.Pages
	usage.CacheBytes = dir.CacheBytes()
	usage.WALBytes = m.space.WAL
	usage.UnloggedBytes = m.space.Unlogged
	usage.TemporaryBytes = m.space.Temporary
	usage.OtherBytes = m.space.Other
	usage.FreeBytes, _, _ = dir.Free(pg.DefaultTablespace) // 0 if the disk fails
	return usage
}

// recentReads is given the current totals, and returns the reads within readWindow.
func (m *usageMeter) recentReads(now overlay.Activity) (usage pageapi.MountUsage) {
	m.samples = append(m.samples, activitySample{now, time.Now()})
	for len(m.samples) > 1 && time.Since(m.samples[1].at) >= readWindow {
		m.samples = m.samples[1:]
	}
	first := m.samples[0]
	usage.Reads = now.Reads - first.Reads
	usage.Misses = min(now.Misses-first.Misses, usage.Reads)
	if usage.Misses > 0 {
		usage.MissLatency = (now.MissTime - first.MissTime) / time.Duration(usage.Misses)
	}
	return usage
}
