package sim

// This file draws scripts. A script has rounds: faults and commands that overlap, then heal.
//
// The only restraint is that a copy must survive, as the manual requires: a round destroys at most one node's disk or
// else all of them, and sets a disk back only while the other nodes run.

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

type generator struct {
	*rand.Rand
	script Script

	nodes      int
	founders   int // the nodes at the start
	mostNodes  int
	hasStore   bool
	trims      bool     // the nodes drop history that the object store has
	sources    []string // the option that selects each
	retentions []string // to choose from
	bursts     []int    // numbers of commits to choose from
	rushes     int      // that may still be drawn; each uses up much of the primary's recording
	points     int
	takeOvers  int
	agents     int      // of "everpage primary"
	fewDirect  bool     // fewer than three nodes stream from a primary
	planned    []string // the next steps of take-overs
}

// Generate draws a script of a few rounds.
// With managed, "everpage primary" runs the default source.
func Generate(seed uint64, managed bool) Script {
	g := newGenerator(seed)
	g.hasStore = managed
	g.cluster()
	g.founders = g.nodes
	if !g.oneIn(3) {
		g.synchronous("")
	}
	if managed {
		g.manage()
	}
	if g.oneIn(4) {
		g.add("attach second")
		g.sources = append(g.sources, " source=second")
	}
	if g.oneIn(2) {
		g.add("retention %s", choose(g, g.retentions...))
	}
	for range 3 {
		g.round()
	}
	if g.oneIn(2 * g.nodes * g.nodes) { // it takes hours, which only small clusters simulate quickly
		g.add("check-expiry")
		g.add("heal")
	}
	g.finish()
	return g.script
}

// GenerateDays draws a script with a retention of one day, and a round every six hours. Even seeds have one node, and
// odd ones three.
func GenerateDays(seed uint64, days int) Script {
	const pause = 6 * time.Hour
	g := newGenerator(seed)
	g.nodes = 1 + 2*int(seed%2)
	g.founders, g.mostNodes, g.hasStore = g.nodes, g.nodes, true
	g.retentions, g.bursts = []string{"24h"}, []int{3, 30}
	g.add("cluster nodes=%d wal-keep-size=2 commit-every=%ds", g.nodes, 10*days)
	g.add("retention 24h")
	for range time.Duration(days) * 24 * time.Hour / pause {
		g.round()
		g.add("wait %s", pause)
		g.add("heal")
		g.add("check-horizon 28h")
	}
	g.finish()
	return g.script
}

func newGenerator(seed uint64) *generator {
	return &generator{
		Rand:       rand.New(rand.NewPCG(seed, 0)),
		mostNodes:  maxNodes,
		sources:    []string{""},
		retentions: []string{"20s", "2m", "10m"},
		bursts:     []int{3, 30, 200},
		rushes:     3,
	}
}

func choose[T any](g *generator, choices ...T) T { return choices[g.IntN(len(choices))] }

func (g *generator) oneIn(n int) bool { return g.IntN(n) == 0 }

func (g *generator) add(format string, args ...any) {
	g.script = append(g.script, fmt.Sprintf(format, args...))
}

func (g *generator) source() string { return choose(g, g.sources...) }

func (g *generator) node() string {
	if g.oneIn(4) {
		return "leader"
	}
	return fmt.Sprint("node", 1+g.IntN(g.nodes))
}

func (g *generator) someNodes() string {
	return choose(g, g.node(), g.node(), g.node(), g.node()+","+g.node(), "all")
}

// replicas never leaves a shard with one copy if a disk can be lost.
func (g *generator) replicas() int {
	if g.hasStore {
		return 1 + g.IntN(3)
	}
	return 2 + g.IntN(2)
}

func (g *generator) cluster() {
	g.nodes = choose(g, 1, 1, 2, 3, 3, 3, 3, 3, 4, 4, 5, choose(g, 6, 7))
	g.hasStore = !g.oneIn(6) || g.hasStore
	options := []string{fmt.Sprint("nodes=", g.nodes)}
	if !g.hasStore {
		options = append(options, "no-store")
	}
	if g.oneIn(2) {
		options = append(options, fmt.Sprint("replicas=", g.replicas()))
	}
	if g.oneIn(3) {
		options = append(options, fmt.Sprint("direct=", 1+g.IntN(2)))
		g.fewDirect = true
	}
	if g.oneIn(2) {
		options = append(options, "wal-keep-size=1")
	}
	if g.hasStore && g.oneIn(6) {
		options = append(options, "local-history=2m")
		g.trims = true
	}
	if g.oneIn(8) {
		options = append(options, "tls")
	}
	g.add("cluster %s", strings.Join(options, " "))
}

func (g *generator) finish() {
	g.add("check-reads")
	g.add("check-data")
	if g.hasStore {
		g.add("drill")
		g.add("check-copy")
		g.mislead()
	}
}

// round draws one of the kinds of rounds that the cluster can survive.
func (g *generator) round() {
	kinds := []func(){g.turmoil, g.turmoil, g.changeMembers}
	if g.nodes >= 3 {
		kinds = append(kinds, g.loseDisk, g.setDiskBack, g.startEmpty)
	}
	if g.nodes == 1 && g.hasStore {
		kinds = append(kinds, g.secondInstance)
	}
	if g.hasStore {
		kinds = append(kinds, g.rsync, g.loseAllDisks)
	}
	if g.hasStore && g.agents == 0 { // nodes that have all forgotten commits cannot judge an unattended take-over
		kinds = append(kinds, g.setAllDisksBack)
	}
	if g.agents > 0 {
		kinds = append(kinds, g.minority, g.minority, g.loseAllDisks, g.missFailovers, g.missFailovers)
		kinds = append(kinds, g.sickHolder, g.sickHolder, g.sickHolder, g.healthyHolder, g.healthyHolder, g.healthyHolder)
	}
	if g.agents > 0 && g.nodes >= 3 && !g.fewDirect {
		kinds = append(kinds, g.damageSpool, g.damageSpool, g.damageSpool)
	}
	if g.agents > 0 && g.nodes >= 5 && !g.fewDirect {
		kinds = append(kinds, g.loseTwoMembers, g.loseTwoMembers, g.loseTwoMembers)
	}
	if g.hasStore && !g.trims {
		kinds = append(kinds, g.setStoreBack)
	}
	if g.hasStore {
		kinds = append(kinds, g.misconfigureStore)
	}
	choose(g, kinds...)()
	g.planned = nil
	g.add("heal")
	if g.oneIn(2) { // amid faults, a collection seldom gets far
		g.collect()
	}
}

func (g *generator) changeMembers() {
	if g.nodes < g.mostNodes && (g.nodes == 1 || g.oneIn(2)) {
		g.nodes++
		g.add("join node%d", g.nodes)
		g.turmoil()
		return
	}
	node := g.node()
	g.add("try drain %s", node)
	g.turmoil()
	g.add("try remove %s", node)
	g.turmoil()
}

func (g *generator) loseDisk() {
	g.turmoil()
	g.add("lose-disk %s", g.node())
	g.turmoil()
}

func (g *generator) startEmpty() {
	g.add("heal")
	g.add("start-empty %s", g.node())
	g.turmoil()
}

func (g *generator) secondInstance() {
	g.add("heal")
	g.add("second-instance")
	g.turmoil()
}

func (g *generator) loseAllDisks() {
	g.turmoil()
	g.add("recover")
	g.turmoil()
}

func (g *generator) setDiskBack() {
	node := 1 + g.IntN(g.nodes)
	g.add("snapshot node%d", node)
	g.turmoil()
	g.add("heal")
	g.add("set-back node%d", node)
}

func (g *generator) setAllDisksBack() {
	g.add("snapshot all")
	g.turmoil()
	g.add("set-back all")
	g.add("wait 20s")
	g.add("try gc")
}

func (g *generator) setStoreBack() {
	g.add("snapshot-store")
	g.turmoil()
	g.add("heal")
	g.add("set-store-back")
	g.add("wait 30s")
}

func (g *generator) misconfigureStore() {
	if g.nodes == 1 || g.oneIn(4) {
		g.add("move-store %s", g.node())
	} else {
		g.add("wrong-store %s %s", g.node(), choose(g, "copy", "copy", "empty", "none"))
	}
	g.turmoil()
}

// turmoil draws overlapping faults, repairs and commands, none of which destroys a copy.
func (g *generator) turmoil() {
	kinds := []func(){g.nodeFault, g.nodeFault, g.networkFault, g.networkFault, g.primaryFault, g.primaryFault,
		g.workload, g.repair, g.repair, g.command, g.command, g.command}
	if g.hasStore {
		kinds = append(kinds, g.storeFault, g.storeStep, g.copyStore)
	}
	if g.agents > 0 {
		kinds = append(kinds, g.agentFault, g.agentFault)
	}
	takeOverAt := choose(g, 0, g.IntN(4), g.IntN(8), g.IntN(20)) // mostly early, since a broken cluster only refuses
	for step := range 5 + g.IntN(8) {
		if step == takeOverAt {
			g.beginTakeOver()
		}
		g.continueTakeOvers()
		if g.rushes > 0 && g.oneIn(12) {
			g.rushes--
			g.add("rush%s", g.source())
		}
		choose(g, kinds...)()
		g.pause()
	}
}

// pause is mostly short, so that events meet the cluster's reactions to earlier ones. The long ones exceed
// --takeover-after, --dead-after and --slot-grace.
func (g *generator) pause() {
	switch {
	case g.oneIn(150 * g.nodes):
		g.add("wait 65m")
	case g.oneIn(30):
		g.add("wait 6m")
	case g.oneIn(10):
		g.add("wait 70s")
	case !g.oneIn(3):
		g.add("wait %s", choose(g, "15ms", "300ms", "2s", "6s", "20s"))
	}
}

func (g *generator) nodeFault() {
	g.add("%s %s", choose(g, "stop", "kill", "crash"), g.someNodes())
	if g.oneIn(2) {
		g.pause()
		g.add("start all")
	}
}

func (g *generator) networkFault() {
	one, other := g.node(), choose(g, "all", "all", "all,primary,client", "primary", g.node())
	switch g.IntN(5) {
	case 0:
		one += "," + g.node()
	case 1:
		one, other = "all", "primary"
	}
	if g.oneIn(2) {
		one, other = other, one
	}
	switch g.IntN(6) {
	case 0:
		g.add("reset %s", one)
	case 1:
		g.add("delay %s %s by=%s", one, other, choose(g, "20ms", "400ms", "3s"))
	case 2, 3:
		g.add("block %s %s", one, other)
	default:
		g.add("partition %s %s", one, other)
	}
}

func (g *generator) primaryFault() {
	source := g.source()
	switch kind := g.IntN(8); {
	case g.isManaged(source):
		g.agentFault()
	case kind == 0:
		g.add("drop-slots%s%s", choose(g, "", " invalidate"), source)
	case kind == 1:
		g.add("stop-primary%s", source)
	default:
		g.add("failover lost=%d%s", choose(g, 0, 1, 5, 40), source)
	}
}

func (g *generator) workload() {
	source := g.source()
	switch kind := g.IntN(6); {
	case kind == 0:
		g.add("idle%s", source)
	case kind == 1 && !g.isManaged(source):
		g.add("synchronous %d %s%s", g.IntN(2), choose(g, "*", fmt.Sprint("node", 1+g.IntN(g.nodes))), source)
	default:
		g.add("busy%s", source)
		g.add("commit %d%s", choose(g, g.bursts...), source)
		for range g.IntN(3) {
			g.add("switch-wal%s", source)
			g.add("commit 1%s", source)
		}
		g.pause()
		g.add("checkpoint%s", source)
	}
}

func (g *generator) storeFault() {
	if g.oneIn(len(storeModes)) {
		g.add("fill-store")
		return
	}
	g.add("store %s %s", g.someNodes(), choose(g, slices.Sorted(maps.Keys(storeModes))...))
}

func (g *generator) storeStep() {
	switch g.IntN(4) {
	case 0:
		g.add("drill")
	case 1:
		g.add("await-store %s", choose(g, "put wal/", "put layers/", "put manifests/", "put root/", "delete probe/"))
		g.nodeFault()
	default:
		g.add("try backup%s", g.source())
	}
}

// copyStore starts an update of the second copy. A slow one lasts for minutes, and so meets the events that follow.
func (g *generator) copyStore() {
	kill := choose(g, "", "", "", " kill-at=root/", fmt.Sprint(" kill-after=", g.IntN(20)))
	mode := choose(g, "", " store=slow", " store=slow", " store=flaky")
	g.add("copy commands=%d%s%s%s", choose(g, 1, 1, 2), choose(g, "", " prune"), mode, kill)
	if g.oneIn(3) {
		g.pause()
		g.collect()
	}
}

func (g *generator) repair() {
	g.add("%s", choose(g, "start all", "start all", "mend-network", "mend-network", "mend-store", "start-primary"+g.source()))
}

func (g *generator) command() {
	switch g.IntN(9) {
	case 0:
		g.add("try replicas %d", g.replicas())
	case 1:
		g.add("try move-shard %d %s%s", g.IntN(4), g.node(), g.source())
	case 2:
		g.add("try retention %s%s", choose(g, g.retentions...), g.source())
	case 3, 4:
		g.points++
		g.add("try keep point%d%s", g.points, g.source())
	case 5:
		g.add("try unkeep point%d%s", 1+g.IntN(g.points+1), g.source())
	case 6:
		g.add("try lease %s%s%s", choose(g, "2m", "30m"), choose(g, "", " moment"), g.source())
	default:
		g.collect()
	}
}

func (g *generator) collect() {
	source := g.source()
	if g.hasStore {
		g.add("try backup%s", source)
	}
	g.add("try gc%s", source)
}
