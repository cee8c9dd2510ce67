//go:build long

package e2e

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// primaryFault is something that happens to a smallPrimary, together with what its operator does about it.
type primaryFault struct {
	name      string
	weight    int
	forbidden string // pattern of what the server must not log meanwhile
	inflict   func(*smallPrimary)
}

var primaryFaults = []primaryFault{
	{"killed-server", 2, logsRefusal, func(p *smallPrimary) { p.endure(p.onServers("kill the server", (*stormServer).killServer)) }},
	{"killed-mount", 2, logsRefusal, func(p *smallPrimary) { p.endure(p.onServers("kill the mount", (*stormServer).killMount)) }},
	{"killed-node", 2, logsFailure, func(p *smallPrimary) { p.endure(p.onNodes("kill", 1, (*stormNode).crash)) }},
	{"full-disk", 2, logsDamage, func(p *smallPrimary) { p.endure(p.diskFaults()...) }},
	{"overlap", 4, logsDamage, (*smallPrimary).overlapFaults},
	{"power-cut", 3, logsRefusal, (*smallPrimary).cutPower},
	{"node-outage", 2, logsFailure, (*smallPrimary).suspendNodes},
	{"store-outage", 1, logsFailure, (*smallPrimary).suspendStore},
	{"resize", 1, logsFailure, (*smallPrimary).resize},
	{"clean-move", 1, logsFailure, (*smallPrimary).moveCleanly},
	{"crash-move", 1, logsFailure, (*smallPrimary).moveAfterCrash},
	{"lost-slots", 1, logsFailure, (*smallPrimary).loseSlots},
	{"lost-nodes", 1, logsFailure, (*smallPrimary).loseNodes},
	{"lost-nodes-and-power", 1, logsRefusal, (*smallPrimary).loseNodesAndPower},
	{"lost-nodes-and-machine", 1, logsFailure, (*smallPrimary).loseNodesAndMachine},
}

// drawSchedule returns faults whose names match a pattern. Each kind occurs once before any is repeated.
func (p *smallPrimary) drawSchedule(count int, pattern string) (schedule []primaryFault) {
	names, err := regexp.Compile(pattern)
	noError(p.t, err)
	var kinds, repeats []primaryFault
	for _, fault := range primaryFaults {
		if names.MatchString(fault.name) {
			kinds = append(kinds, fault)
			repeats = append(repeats, slices.Repeat([]primaryFault{fault}, fault.weight-1)...)
		}
	}
	if len(kinds) == 0 {
		p.t.Fatalf("no fault matches %q", pattern)
	}
	for len(schedule) < count {
		schedule = slices.Concat(schedule, kinds, repeats)
	}
	p.random.Shuffle(count, func(i, j int) { schedule[i], schedule[j] = schedule[j], schedule[i] })
	return schedule[:count]
}

// endure runs a round of a storm, in which the primary is restarted whenever it ends.
func (p *smallPrimary) endure(faults ...stormFault) {
	kills := make(chan struct{})
	p.servers = []*stormServer{{auditedLoad: p.load, disk: p.machine.root, home: p.home, kill: func() { kills <- struct{}{} }}}
	var manager sync.WaitGroup
	defer manager.Wait()
	ctx, cancel := context.WithCancel(p.t.Context())
	defer cancel()
	manager.Go(func() { p.managePrimary(ctx, kills) })
	noError(p.t, p.round(faults...))
}

// overlapFaults inflicts three faults during a burst of writes.
func (p *smallPrimary) overlapFaults() {
	faults := []stormFault{
		p.onServers("fill the disk", (*stormServer).fillDisk),
		p.onServers("kill the mount", (*stormServer).killMount),
		p.onServers("kill the server", (*stormServer).killServer),
		p.onNodes("hang", 1+p.random.IntN(3), (*stormNode).hang),
		p.onNodes("kill", 1+p.random.IntN(3), (*stormNode).crash),
		{"kill the store", func(ctx context.Context) error {
			p.store.Kill()
			<-ctx.Done()
			return p.store.StartAgain(context.WithoutCancel(ctx))
		}},
	}
	p.random.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	p.endure(append(faults[:3], p.statement("select sweep() from generate_series(1, 8)"))...)
}

// provokeEviction returns at a random moment after a burst of writes, when the mount is likely to move its base or to evict.
func (p *smallPrimary) provokeEviction() {
	p.sweep(2048)
	wait(p.t, time.Duration(p.random.IntN(1000))*time.Millisecond)
}

func (p *smallPrimary) cutPower() {
	p.provokeEviction()
	p.machine.powerOff(p.mountPID(), p.primary)
	p.boot()
}

func (p *smallPrimary) boot() {
	p.machine.powerOn()
	p.restore("--remount")
	noError(p.t, p.primary.StartAgain(p.t.Context()))
}

// suspendNodes kills all nodes for a while. Local pages keep working, and a read of others waits and then goes on.
func (p *smallPrimary) suspendNodes() {
	t, ctx := p.t, withPatience(p.t)
	dropCachesBelow(p.dir)
	session, err := p.primary.Conn(ctx, "postgres")
	noError(t, err)
	defer session.Close(ctx)
	useLocalPages := func(added, total int) {
		_, err := session.Exec(ctx, fmt.Sprintf("insert into scratch select repeat('x', 800) from generate_series(1, %d)", added))
		noError(t, err)
		noError(t, requireTrue(ctx, session, fmt.Sprintf("select count(*) = %d from scratch", total)))
	}
	_, err = session.Exec(ctx, "set synchronous_commit = local; set max_parallel_workers_per_gather = 0; truncate scratch")
	noError(t, err)
	useLocalPages(2, 2) // the session now has the catalogs that it needs

	for _, n := range p.nodes {
		n.Kill9()
	}
	query, answer := sweptRowsAreRight(p.random.IntN(256), 256), make(chan string, 1)
	go func() { answer <- fmt.Sprintln(p.primary.Value(ctx, "postgres", query)) }()
	useLocalPages(3000, 3002) // more than the shared buffers
	wait(t, time.Duration(1+p.random.IntN(5))*time.Second)
	if len(answer) > 0 {
		t.Fatalf("a read of remote pages did not wait for the nodes: %s", <-answer)
	}
	var starts errgroup.Group
	for _, n := range p.nodes {
		starts.Go(func() error { return n.StartAgain(ctx) })
	}
	noError(t, starts.Wait())
	if got := <-answer; got != fmt.Sprintln("t", nil) {
		t.Fatalf("the read that waited for the nodes returned %s", got)
	}
}

// writeWithoutStore kills the object store, and changes so many pages. The base must not follow them.
func (p *smallPrimary) writeWithoutStore(pages int) {
	p.store.Kill()
	end := flushed(p.t, p.primary)
	p.sweep(pages)
	p.primary.MustSQL(p.t, "postgres", "checkpoint")
	noError(p.t, p.load.verdict(p.t))
	if base := baseOfMount(p.t, p.dir).LSN; base > end {
		p.t.Fatalf("the base has moved to %s, although the object store has nothing after %s", base, end)
	}
}

// suspendStore writes more than the limit while nothing can be evicted.
func (p *smallPrimary) suspendStore() {
	p.writeWithoutStore(sweptRows / 2)
	awaitLease(p.t, p.node, p.dir, "the primary exceeds its limit because of the store", func(l *pb.LeaseStatus) bool {
		report := l.GetMount().GetReport()
		return report.GetUsage().GetBehind() == "store" && report.UsedBytes > report.LimitBytes
	})
	noError(p.t, p.store.StartAgain(p.t.Context()))
}

// resize raises the limit, uses the room, and takes it away again.
func (p *smallPrimary) resize() {
	setLimit := func(megabytes int64) {
		p.restore("--remount", "--disk", fmt.Sprint(megabytes, "MB"))
		awaitLease(p.t, p.node, p.dir, "the mount reports its new limit", func(l *pb.LeaseStatus) bool {
			return l.GetMount().GetReport().GetLimitBytes() == megabytes<<20
		})
	}
	setLimit(192 + p.random.Int64N(64))
	p.sweep(overflowPages)
	setLimit(96)
}

// loseNodes destroys the nodes while the object store is behind them, so that only the primary has the last commits.
func (p *smallPrimary) loseNodes() {
	p.writeWithoutStore(2048)
	p.destroyNodes()
	noError(p.t, p.store.StartAgain(p.t.Context()))
	p.recoverNodes()
}

// loseNodesAndPower also makes the primary recover, from pages that only the object store has.
func (p *smallPrimary) loseNodesAndPower() {
	p.provokeEviction()
	p.destroyNodes()
	p.machine.powerOff(p.mountPID(), p.primary)
	p.recoverNodes()
	p.boot()
}

func (p *smallPrimary) destroyNodes() {
	for _, n := range p.nodes {
		n.Kill9()
	}
	for _, n := range p.nodes {
		noError(p.t, os.RemoveAll(n.Data()))
	}
}

func (p *smallPrimary) recoverNodes() {
	p.node.SetArgs(append(p.nodeArgs[0], "--recover")...)
	for _, n := range p.nodes {
		noError(p.t, n.StartAgain(p.t.Context()))
	}
	p.node.SetArgs(p.nodeArgs[0]...)
}
