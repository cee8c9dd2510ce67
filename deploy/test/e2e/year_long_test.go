//go:build long

package e2e

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/s3test"
	"everpage/wal"
)

var (
	yearSteps  = flag.Int("year-steps", 0, "events in TestYearOfOperation; 0: each kind once")
	yearEvents = flag.String("year-events", "", "kinds of events in TestYearOfOperation, separated by commas; empty: all")
)

// yearEvent is something that an operator does or suffers. It includes the steps that the manual prescribes, and ends
// with a running primary and the original number of nodes.
type yearEvent struct {
	name     string
	minNodes int
	happen   func(*operation)
}

var allYearEvents = []yearEvent{
	{"switchover", 1, (*operation).switchOver},
	{"failover", 1, (*operation).failOver},
	{"in-place", 1, (*operation).setPrimaryBack},
	{"primary-clock", 1, (*operation).jumpPrimaryClock},
	{"expiry", 1, (*operation).expireHistory},
	{"voter-back", 3, (*operation).setVoterBack},
	{"disks-back", 1, (*operation).setDisksBack},
	{"node-away", 3, (*operation).keepNodeAway},
	{"node-lost", 3, (*operation).loseNode},
	{"node-retired", 1, (*operation).retireNode},
	{"addresses", 1, (*operation).changeAddresses},
	{"bucket-back-running", 1, (*operation).setBucketBack},
	{"bucket-back-stopped", 1, (*operation).stopAndSetBucketBack},
	{"damage", 1, (*operation).damageObjects},
	{"store-clock", 1, (*operation).jumpStoreClock},
	{"drill", 1, (*operation).drill},
	{"nodes-lost", 1, (*operation).loseAllNodes},
	{"nodes-lost-after-forks", 1, (*operation).loseNodesAfterForks},
	{"disaster", 1, (*operation).loseNodesAndPrimary},
	{"disaster-bad-wal", 1, (*operation).loseNodesPrimaryAndSegment},
}

// TestYearOfOperation mixes load and garbage collection with an operator's events. After each event, every moment that
// the model retains must have the rows that the primary had, and doctor must find no fault.
//
// During an event, doctor must report a dead node, a wrong clock and lost WAL. After each collection, verify must pass.
// The run ends with a recovery from the bucket. It has one source, no branches, and no jump of a node's own clock.
func TestYearOfOperation(t *testing.T) {
	for name, size := range map[string]int{"one": 1, "three": 3} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			seed := randtest.Seed(t)
			events := drawYearEvents(t, seed, size)
			o := newOperation(t, size)
			for i, event := range events {
				// A generator for each step keeps the timing of one step from changing the choices of the next.
				o.rng = rand.New(rand.NewPCG(seed, uint64(i+1)))
				o.logf("step %d of %d: %s", i+1, len(events), event.name)
				o.step(event)
			}
			o.logf("finally, the bucket alone must have all moments")
			o.collect()
			o.loseAllNodes()
			o.check()
			o.logf("%d copies had the primary's rows", o.compared)
		})
	}
}

// drawYearEvents deals from shuffled decks, so that each kind occurs before any is repeated.
func drawYearEvents(t *testing.T, seed uint64, size int) []yearEvent {
	deck := slices.Clone(allYearEvents)
	if *yearEvents != "" {
		deck = nil
		for name := range strings.SplitSeq(*yearEvents, ",") {
			i := slices.IndexFunc(allYearEvents, func(e yearEvent) bool { return e.name == name })
			if i < 0 {
				t.Fatalf("-year-events: %q is not in allYearEvents", name)
			}
			deck = append(deck, allYearEvents[i])
		}
	}
	deck = slices.DeleteFunc(deck, func(e yearEvent) bool { return e.minNodes > size })
	if len(deck) == 0 {
		t.Fatal("-year-events: these events need three nodes; use -run TestYearOfOperation/three")
	}
	steps := *yearSteps
	if steps <= 0 {
		steps = len(deck)
	}
	rng := rand.New(rand.NewPCG(seed, 0))
	var events []yearEvent
	for len(events) < steps {
		for _, i := range rng.Perm(len(deck)) {
			events = append(events, deck[i])
		}
	}
	return events[:steps]
}

// operation is a primary, a cluster and a bucket, with a model of the history that they must hold.
type operation struct {
	t     *testing.T
	rng   *rand.Rand
	dir   string
	names int // how many were handed out

	primary *pgtest.Server
	load    *steadyLoad
	size    int
	nodes   []*operatedNode
	clones  *nodetest.Clones

	bucket       *s3test.Fake
	snapshots    []s3test.Snapshot // of the bucket, before each of the last steps
	lostSegments []wal.Segment     // of which no copy survived
	mayHaveGap   bool              // the bucket was set back, and its expired WAL has not been collected again

	policy   string
	moments  []*recordedMoment // those that must be readable, oldest first
	compared int
}

func newOperation(t *testing.T, size int) *operation {
	o := &operation{t: t, dir: t.TempDir(), size: size, bucket: s3test.NewFake(t, nil)}
	o.startPrimary()
	t.Cleanup(func() {
		for _, n := range o.nodes {
			if t.Failed() {
				t.Logf("log of %s:\n%s", n.name, n.Log())
			}
		}
	})
	first := o.addNode()
	o.clones = newCloneHome(t, first.Node).Clones
	attach(t, first.Node, o.primary)
	o.fillCluster()
	o.insist("backup", "now")
	return o
}

func (o *operation) step(event yearEvent) {
	const keptSnapshots = 4
	o.snapshots = append(o.snapshots, o.bucket.Snapshot())
	o.snapshots = o.snapshots[max(0, len(o.snapshots)-keptSnapshots):]

	o.setPolicy(yearPolicyBySize)
	m := o.work()
	if o.rng.IntN(2) == 0 {
		o.keep(m)
	}
	event.happen(o)
	o.settle()
	o.work()
	if o.rng.IntN(2) == 0 { // otherwise the next event meets what this one has left unfinished
		o.collect()
	}
	o.check()
}

func (o *operation) check() {
	o.checkMoments(o.anyNode())
	n := o.anyNode()
	eventually(o.t, "doctor finds no fault", func() (bool, string) {
		faults := examined(o.t, n.Node)
		if len(faults) == 1 && faults[0].Fault == "the backup was never verified" { // by the present nodes
			n.Must(o.t, "verify")
		}
		if o.mayHaveGap && slices.ContainsFunc(faults, func(f fault) bool { return strings.HasPrefix(f.Fault, "WAL is missing") }) {
			o.insist("backup", "now") // doctor's remedy
			n.Must(o.t, "verify")
		}
		return len(faults) == 0, fmt.Sprintf("%+v", faults)
	})
	if o.t.Failed() {
		o.t.FailNow()
	}
}

// insist repeats a command until it succeeds. It is for commands that fail during an election or a repair, or when an
// upload outlasts the short --gc-grace.
func (o *operation) insist(args ...string) {
	o.t.Helper()
	n := o.runningNodes()[0]
	var last string
	eventually(o.t, fmt.Sprint(args, " succeeds"), func() (bool, string) {
		ctx, cancel := context.WithTimeout(o.t.Context(), patience)
		defer cancel()
		r := n.Run(ctx, args...)
		if r.Code != 0 && last == "" {
			o.logf("repeating %v after: %s", args, strings.TrimSpace(r.Stderr))
		}
		last = r.Stdout + r.Stderr
		return r.Code == 0, last
	})
}

func (o *operation) newName(prefix string) string {
	o.names++
	return fmt.Sprint(prefix, o.names)
}

func (o *operation) newPath(prefix string) string { return filepath.Join(o.dir, o.newName(prefix)) }

func (o *operation) logf(format string, args ...any) {
	o.t.Helper()
	o.t.Logf("%s %s", time.Now().Format(time.TimeOnly), fmt.Sprintf(format, args...))
}
