package sim

// This file draws the rounds that check who is replaced: a holder that is sick, and never one that is healthy.

import "fmt"

// someHang draws a part or a step.
func (g *generator) someHang() string {
	return choose(g, "server", "server", "mount", "mount", "disk", "disk killable", "check", "write", "start", "deliver", "retire", "remove")
}

// hasSpareNode reports whether commits and the lock need only some of the nodes.
func (g *generator) hasSpareNode() bool { return g.nodes >= 3 && !g.fewDirect }

// cutLink cuts one link between two nodes, in one direction or in both.
func (g *generator) cutLink() {
	g.add("%s %s %s", choose(g, "partition", "partition", "block"), g.node(), fmt.Sprint("node", 1+g.IntN(g.nodes)))
}

// sickHolder is a round in which commits must return while a part still hangs.
func (g *generator) sickHolder() {
	g.add("heal")
	g.add("busy")
	for range 1 + g.IntN(3) {
		g.add("await-spares")
		slack := 0
		if g.hasSpareNode() && g.oneIn(2) {
			g.weakenNodes()
			slack = 60
		}
		g.add("await-commit %ds", g.sicken()+slack)
		g.add("heal")
	}
}

// weakenNodes leaves a majority well.
func (g *generator) weakenNodes() {
	switch g.IntN(4) {
	case 0:
		g.add("crash %s", g.node())
	case 1:
		g.add("partition %s all", g.node())
	default:
		g.cutLink()
	}
	g.add("wait %s", choose(g, "15ms", "2s", "20s"))
}

// sicken leaves one machine well, and returns the seconds within which that must serve.
func (g *generator) sicken() int {
	const (
		afterProbe = 40 // the silence of a part, and a take-over
		afterStep  = 85 // the limit of a step, the period of the lock, and a take-over
	)
	kinds := 2
	if g.agents > 1 {
		kinds = 7
	}
	switch g.IntN(kinds) {
	case 0:
		g.add("hang holder %s", choose(g, "server", "mount"))
	case 1:
		g.add("hang holder %s", choose(g, "server", "mount"))
		g.add("wait %s", choose(g, "15ms", "6s", "20s"))
		g.add("try fail-over")
	case 2, 3:
		g.add("hang holder %s", choose(g, "disk", "disk killable"))
	case 4:
		g.add("hang holder %s", choose(g, "deliver", "retire", "disk killable"))
		g.add("%s", choose(g, "crash-server holder", "stop-agent holder", "try fail-over to=spare"))
		g.add("wait 2s")
		return afterStep
	case 5:
		g.add("hang spares %s", choose(g, "write", "start"))
		g.add("try fail-over to=spare")
		g.add("wait 2s")
		return afterStep * (g.agents - 1)
	default:
		g.add("hang spares %s", choose(g, "write", "start", "disk"))
		g.add("hang holder %s", choose(g, "server", "mount"))
		return afterProbe + afterStep*(g.agents-1)
	}
	return afterProbe
}

// healthyHolder is a round in which only the nodes have faults.
func (g *generator) healthyHolder() {
	g.add("heal")
	g.add("await-spares")
	g.add("%s", choose(g, "busy", "busy", "idle"))
	g.add("protect")
	for range 2 + g.IntN(3) {
		if g.hasSpareNode() && g.oneIn(4) {
			g.add("partition holder %s", g.node()) // it still reaches a majority
			g.cutLink()
			g.add("wait 40s")
		} else {
			g.troubleNodes()
		}
		g.add("mend-network")
		g.add("free-disk all")
		g.add("start all")
		g.add("wait 30s")
	}
	g.add("busy")
	g.add("await-commit 1m")
	g.add("unprotect")
}

func (g *generator) troubleNodes() {
	for range 1 + g.IntN(4) {
		switch g.IntN(8) {
		case 0:
			g.add("%s leader", choose(g, "stop", "kill", "crash"))
		case 1:
			g.nodeFault()
		case 2:
			g.add("partition %s all", g.node())
		case 3, 4:
			g.add("fill-disk %s", g.someNodes())
		default:
			g.cutLink()
		}
		g.add("wait %s", choose(g, "300ms", "2s", "9s", "15s", "40s"))
	}
}
