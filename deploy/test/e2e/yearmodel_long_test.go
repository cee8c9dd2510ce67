//go:build long

package e2e

import (
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/compute/clone"
	"everpage/deploy/test/pgtest"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file is the model of TestYearOfOperation. It never asks the cluster what is retained. A moment leaves the model
// only if it is no kept point and the policy has passed it, or if an event has destroyed its last copy.

const (
	yearSegment = wal.SegmentSize(1 << 20)

	// The usual policy is a size, so that the speed of the machine does not decide what is retained. The model's window
	// is a little smaller, because the load goes on during a check.
	yearPolicyBySize = "5MB"
	yearWindow       = 5<<20 - 256<<10
	// yearPolicyByTime retains all moments, because no step takes that long.
	yearPolicyByTime = "2h"

	yearKeptPoints = 3
)

// recordedMoment is a state of the primary.
type recordedMoment struct {
	name     string
	timeline uint32
	lsn      pg.LSN
	since    pg.LSN // main's WAL after this LSN is newer than the moment
	time     string // by the primary's clock
	digest   string
	kept     bool // it is a kept point of that name
	forked   bool // a lineage begins here, and keeps it readable
}

func (m *recordedMoment) String() string {
	return fmt.Sprintf("%s (%s of timeline %d)", m.name, m.lsn, m.timeline)
}

// record adds the primary's present state to the model, and waits until the cluster has it.
func (o *operation) record() *recordedMoment {
	o.load.pause.Lock()
	defer o.load.pause.Unlock()
	m := o.observe()
	o.applyPolicy()
	o.awaitMoment(m)
	return m
}

// observe adds the primary's present state to the model. The load must be paused.
func (o *operation) observe() *recordedMoment {
	m := &recordedMoment{name: o.newName("moment"), timeline: o.timeline(), digest: o.value(keptDigest)}
	m.time = o.value("select clock_timestamp()")
	m.lsn = position(o.t, o.primary)
	m.since = m.lsn
	o.moments = append(o.moments, m)
	return m
}

func (o *operation) awaitMoment(m *recordedMoment) {
	for _, n := range o.runningNodes() {
		eventually(o.t, fmt.Sprintf("%s has %s", n.name, m), func() (bool, string) {
			var info branches
			err := n.JSON(o.t.Context(), &info, "info")
			for _, b := range info.Branches {
				if b.Alias == "main" && b.Timeline == m.timeline && b.Newest >= m.lsn {
					return true, ""
				}
			}
			return false, fmt.Sprintf("%+v, error %v", info, err)
		})
	}
}

// keep makes a kept point, and removes a random older one if there are too many.
func (o *operation) keep(m *recordedMoment) {
	n := o.anyNode()
	older := slices.DeleteFunc(slices.Clone(o.moments), func(m *recordedMoment) bool { return !m.kept })
	if len(older) >= yearKeptPoints {
		removed := oneOf(o.rng, older...)
		n.Must(o.t, "keep", "rm", removed.name, "--yes")
		o.forget(removed)
	}
	o.logf("keeping %s", m)
	r := n.Run(o.t.Context(), "keep", "add", m.name, "--lsn", m.lsn.String(), "--timeout", patience.String())
	if r.Code != 0 || r.Stderr != "" { // a warning says that the bucket lacks the point
		o.t.Fatalf("keep add: exit code %d\n%s", r.Code, r.Stderr)
	}
	m.kept = true
}

func (o *operation) forget(gone *recordedMoment) {
	o.moments = slices.DeleteFunc(o.moments, func(m *recordedMoment) bool { return m == gone })
}

func (o *operation) setPolicy(policy string) {
	if policy == o.policy {
		return
	}
	o.anyNode().Must(o.t, "retention", "set", policy, "--yes")
	o.applyPolicy()
	o.policy = policy
}

// forkAt notes that the primary goes back to an LSN. All that it writes from there on ages the moments that it leaves.
func (o *operation) forkAt(lsn pg.LSN) {
	for _, m := range o.moments {
		m.since = min(m.since, lsn)
		m.forked = m.forked || m.lsn == lsn
	}
}

// applyPolicy forgets the moments that the cluster may have deleted by now.
func (o *operation) applyPolicy() {
	if o.policy != yearPolicyBySize {
		return
	}
	end := flushed(o.t, o.primary)
	o.moments = slices.DeleteFunc(o.moments, func(m *recordedMoment) bool { return !m.kept && m.since+yearWindow < end })
}

// expireHistory shortens the retention until only the kept points are left. Nothing that happened before may hold the
// horizon back.
func (o *operation) expireHistory() {
	n := o.anyNode()
	o.work()
	var targets [][]string
	for _, m := range slices.Clone(o.moments) {
		if m.kept {
			continue
		}
		o.forget(m)
		if !m.forked {
			targets = append(targets, o.targetOf(n, m))
		}
	}
	o.setPolicy("1s")
	for _, target := range targets {
		eventually(o.t, fmt.Sprint(target, " has expired"), func() (bool, string) {
			r := n.Run(o.t.Context(), append([]string{"lsn"}, target...)...)
			if r.Code == 3 || r.Code == 4 { // the lineage is gone, or the LSN is below its horizon
				return true, ""
			}
			o.insist("backup", "now")
			o.insist("gc")
			return false, r.Stderr + n.Must(o.t, "retention", "show")
		})
	}
	timeline := fmt.Sprintf("/%08X/", o.timeline())
	eventually(o.t, "all WAL of earlier timelines has expired", func() (bool, string) {
		o.insist("backup", "now")
		o.insist("gc")
		left := slices.DeleteFunc(o.objects("wal"), func(key string) bool {
			return strings.Contains(key, timeline) || strings.HasSuffix(key, ".history")
		})
		return len(left) == 0, fmt.Sprintln(left) + n.Must(o.t, "retention", "show")
	})
	o.setPolicy(yearPolicyBySize)
}

// targetOf returns the flags that select a moment. Lineages are found by their timeline, since a recovery may number
// them anew. No event justifies a new base backup, so there must be a single history.
func (o *operation) targetOf(n *operatedNode, m *recordedMoment) []string {
	o.t.Helper()
	if m.kept {
		return []string{"--name", m.name}
	}
	var info branches
	noError(o.t, n.JSON(o.t.Context(), &info, "info"))
	var target []string
	for i, b := range info.Branches {
		if i > 0 && b.Parent == 0 {
			o.t.Fatalf("a new history has begun: %+v", info)
		}
		if b.Timeline == m.timeline {
			target = []string{"--branch", fmt.Sprint(b.Number), "--lsn", m.lsn.String()}
		}
	}
	if target == nil {
		o.t.Fatalf("%s has no lineage for %s: %+v", n.name, m, info)
	}
	return target
}

func (o *operation) checkMoments(n *operatedNode) {
	o.t.Helper()
	o.applyPolicy()
	for _, m := range o.moments {
		o.checkClone(n, m, o.targetOf(n, m)...)
	}
}

// checkClone compares a clone at a target with a moment. It makes a single attempt.
func (o *operation) checkClone(n *operatedNode, m *recordedMoment, target ...string) {
	o.t.Helper()
	var created clone.State
	err := n.JSON(o.t.Context(), &created, append([]string{"clone", "create", m.name, "--clones", o.clones.Dir}, target...)...)
	if err != nil {
		info := n.Run(o.t.Context(), "info")
		o.t.Fatalf("%s cannot be read through %s: %v\n%s", m, n.name, err, info.Stdout)
	}
	o.checkRows(created.URI, m)
	n.Must(o.t, "clone", "rm", m.name, "--clones", o.clones.Dir)
}

func (o *operation) checkRows(uri string, m *recordedMoment) {
	o.t.Helper()
	got, err := pgtest.Query(o.t.Context(), uri, keptDigest)
	if err != nil || got != m.digest {
		o.t.Fatalf("the copy of %s differs, error %v\n got: %s\nwant: %s", m, err, got, m.digest)
	}
	o.compared++
}
