//go:build long

package e2e

import (
	"encoding/json"
	"fmt"
	"path"
	"slices"
	"strings"

	"everpage/wal"
)

// This file has the garbage collection of TestYearOfOperation, and the events of its bucket.

const yearPrefix = "year"

// objects returns the keys in a directory of the object store.
func (o *operation) objects(dir string) []string {
	return slices.DeleteFunc(o.bucket.Keys(), func(key string) bool { return !strings.HasPrefix(key, yearPrefix+"/"+dir+"/") })
}

// collect uploads and collects until the WAL that layers cover has expired, and then verifies the backup.
func (o *operation) collect() {
	o.t.Helper()
	o.logf("collecting")
	current := o.checkpoint()
	eventually(o.t, "the archived WAL expires", func() (bool, string) {
		o.insist("backup", "now")
		o.insist("gc")
		stale := o.staleWAL(current)
		return len(stale) == 0, fmt.Sprintf("the primary is at %s, and the bucket has %v", current.Name(yearSegment), stale)
	})
	o.mayHaveGap = false
	o.anyNode().Must(o.t, "verify")
}

// checkpoint ends the need for earlier WAL, and returns the primary's current segment.
func (o *operation) checkpoint() wal.Segment {
	o.sql("checkpoint")
	return wal.Segment{Timeline: o.timeline(), Number: yearSegment.Number(flushed(o.t, o.primary))}
}

// staleWAL returns the archived WAL that precedes the last two segments of its timeline. No layer covers the WAL beyond
// a lost segment, so a timeline counts as ending there.
func (o *operation) staleWAL(current wal.Segment) (stale []string) {
	last := map[uint32]uint64{current.Timeline: current.Number}
	for _, lost := range o.lostSegments {
		last[lost.Timeline] = lost.Number
	}
	for _, key := range slices.Backward(o.objects("wal")) {
		name, _, _ := strings.Cut(path.Base(key), ".")
		segment, err := wal.ParseSegmentName(name, yearSegment)
		if err != nil { // a history file
			continue
		}
		if last[segment.Timeline] == 0 {
			last[segment.Timeline] = segment.Number
		}
		if segment.Number+1 < last[segment.Timeline] {
			stale = append(stale, name)
		}
	}
	return slices.Compact(stale)
}

func (o *operation) setBucketBack() {
	o.moveOn()
	o.revertBucket()
	o.awaitRepair()
}

func (o *operation) stopAndSetBucketBack() {
	o.moveOn()
	o.kill(o.nodes...)
	o.revertBucket()
	o.start(o.nodes...)
	o.awaitRepair()
}

// revertBucket goes back by up to some steps, and so sometimes to the backup of an earlier cluster.
func (o *operation) revertBucket() {
	steps := o.rng.IntN(len(o.snapshots))
	o.logf("setting the bucket back by %d steps", steps)
	o.bucket.SetBack(o.snapshots[len(o.snapshots)-1-steps])
	o.mayHaveGap = true
}

// awaitRepair reads all moments from the bucket, which must be whole once "backup now" has succeeded.
func (o *operation) awaitRepair() {
	o.settle()
	o.insist("backup", "now")
	o.anyNode().Must(o.t, "verify")
	o.readFromBucket()
}

// damageObjects damages or deletes one object or all objects of a directory, while the nodes are intact.
func (o *operation) damageObjects() {
	o.collect() // so that few objects are garbage
	o.work()
	o.awaitArchive()
	dir := oneOf(o.rng, "layers", "layers", "manifests", "wal", "root")
	keys := o.objects(dir)
	if o.rng.IntN(2) == 0 {
		keys = []string{oneOf(o.rng, keys...)}
	}
	harm := o.bucket.Damage
	verb := oneOf(o.rng, "damaging", "deleting")
	if verb == "deleting" {
		harm = o.bucket.Remove
	}
	o.logf("%s %d objects, from %s on", verb, len(keys), keys[0])
	for _, key := range keys {
		harm(key)
	}

	// If verify finds nothing, the objects must have been unneeded, which the drill shows.
	n := o.anyNode()
	r := n.Run(o.t.Context(), "verify")
	o.logf("verify exits with %d", r.Code)
	if r.Code != 0 && r.Code != 6 {
		o.t.Fatalf("verify: %s%s", r.Stdout, r.Stderr)
	}
	o.insist("backup", "now")
	n.Must(o.t, "verify")
	o.readFromBucket()
}

// jumpStoreClock uploads and collects under a wrong clock, and again after its correction.
func (o *operation) jumpStoreClock() {
	o.bucket.ShiftClock(o.drawClockOffset())
	o.work()
	o.insist("backup", "now")
	o.insist("gc")
	o.awaitClockWarning("object store")
	o.bucket.ShiftClock(0)
	o.work()
	o.collect()
}

func (o *operation) awaitClockWarning(subject string) {
	n := o.anyNode()
	eventually(o.t, "doctor warns of the clock of the "+subject, func() (bool, string) {
		r := n.Run(o.t.Context(), "doctor", "-o", "json", "--clones", o.clones.Dir)
		var report struct{ Warnings []fault }
		noError(o.t, json.Unmarshal([]byte(r.Stdout), &report))
		warned := slices.ContainsFunc(report.Warnings, func(f fault) bool {
			text := f.Fault + ": " + f.Cause
			return strings.Contains(text, "clock") && strings.Contains(text, subject)
		})
		return warned, fmt.Sprintf("%+v", report.Warnings)
	})
}

// awaitArchive waits until the cluster reports that the bucket has the WAL of the newest moment.
func (o *operation) awaitArchive() {
	m := o.moments[len(o.moments)-1]
	eventually(o.t, fmt.Sprint(m, " is archived"), func() (bool, string) {
		var state string
		for _, n := range o.nodes {
			list, err := n.Backups(o.t.Context())
			if err == nil && list.Archive != nil && list.Archive.End >= m.lsn {
				return true, ""
			}
			state += fmt.Sprintf("%s: %+v, error %v; ", n.name, list.Archive, err)
		}
		return false, state
	})
}
