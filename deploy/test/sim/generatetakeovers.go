package sim

// This file draws take-overs. Their steps are spread among the other events of a round.

import (
	"fmt"
	"strings"
)

// synchronous lets commits wait for one or two nodes. The founders of the cluster suffice for that.
func (g *generator) synchronous(source string) {
	var names []string
	for i := range g.nodes {
		names = append(names, fmt.Sprint("node", i+1))
	}
	quorum := min(g.founders, choose(g, 1, 2, 2))
	if source != "" { // a named source may have a single host
		quorum = 1
	}
	list := strings.Join(names, ",")
	g.add("synchronous %d %s%s", quorum, choose(g, list, list, "*"), source)
}

// beginTakeOver starts one take-over or two, and plans what the operator does next.
func (g *generator) beginTakeOver() {
	source := g.source()
	if g.isManaged(source) {
		g.agentFault()
		return
	}
	if g.oneIn(2) {
		g.synchronous(source)
		g.pause()
	}
	switch g.IntN(6) {
	case 0:
		g.add("stop-primary%s", source)
	case 1:
		g.add("partition %s,primary all,client", g.node())
		g.pause()
	}
	for range choose(g, 1, 1, 2) {
		g.takeOvers++
		name := fmt.Sprint("t", g.takeOvers, source)
		via := choose(g, "", "", " via="+g.node())
		flags := choose(g, "", " background") + choose(g, "", "", "", "", "", " target") + choose(g, "", "", " advertise")
		g.add("try take-over %s%s%s", name, via, flags)
		if g.oneIn(6) {
			g.planned = append(g.planned, "try give-back "+name+" background")
		}
		g.planned = append(g.planned, fmt.Sprintf("try start-successor %s address=%s", name, choose(g, newAddress, sameAddress, bothAddresses)))
	}
	if g.oneIn(2) {
		g.planned = append(g.planned, "return-old-primary"+source)
	}
}

// continueTakeOvers may add some of the planned events.
func (g *generator) continueTakeOvers() {
	for len(g.planned) > 0 && g.oneIn(2) {
		g.add("%s", g.planned[0])
		g.planned = g.planned[1:]
	}
}
