package mountserver

import (
	"time"

	"everpage/cmd/internal/mountspace"
	"everpage/pageapi"
	"everpage/pageapi/overlay"
	"everpage/wal/pg"
)

const (
	readWindow = time.Minute // over which reads are reported
	// The pause between two visits of all files is a multiple of their duration.
	pauseWhileChanging = 30
	pauseAtRest        = 1000
)

// usageMeter measures a mount with a limit. That also corrects the overlay's own count of its space.
type usageMeter struct {
	space      overlay.Space
	measuredAt time.Time
	took       time.Duration
	fileBytes  int64 // at that time
	samples    []activitySample
}

type activitySample struct {
	overlay.Activity
	at time.Time
}

// measure returns all but the field Behind. After an error, the previous space stands.
func (m *usageMeter) measure(dir *overlay.Dir) pageapi.MountUsage {
	if m.isDue(dir.FileBytes()) {
		m.measuredAt = time.Now()
		if space, err := dir.Space(); err == nil {
			m.space = space
		}
		m.took = time.Since(m.measuredAt)
		m.fileBytes = dir.FileBytes()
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

func (m *usageMeter) isDue(fileBytes int64) bool {
	if fileBytes == m.fileBytes {
		return time.Since(m.measuredAt) >= pauseAtRest*m.took
	}
	return time.Since(m.measuredAt) >= pauseWhileChanging*m.took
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

// space returns the last measurement.
func (r *reporter) space() mountspace.Space {
	r.mu.Lock()
	defer r.mu.Unlock()
	u := r.usage
	return mountspace.Space{Pages: u.PageBytes, WAL: u.WALBytes, Unlogged: u.UnloggedBytes, Temporary: u.TemporaryBytes, Other: u.OtherBytes}
}
