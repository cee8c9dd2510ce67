package sim

// This file draws the events of a source whose primary "everpage primary" runs.

import "fmt"

// manage hands the default source over. Its primary then gets no command of an operator, but orders to fail over.
func (g *generator) manage() {
	g.agents = choose(g, 1, 2, 2, 2, 3)
	g.add("manage agents=%d", g.agents)
}

func (g *generator) isManaged(source string) bool { return g.agents > 0 && source == "" }

func (g *generator) someAgents() string {
	return choose(g, "holder", "holder", "holder", "holder", "spares", "agents", fmt.Sprint("agent", 1+g.IntN(g.agents)))
}

// agentFault mostly lets the failover begin, so that the next events meet it.
func (g *generator) agentFault() {
	agents := g.someAgents()
	switch g.IntN(16) {
	case 0, 1:
		g.add("crash-server holder")
	case 2:
		g.add("freeze %s", agents)
	case 3:
		g.add("drift %s by=%d", agents, choose(g, 5, 10, 50, 300))
		g.cutAgent(agents)
	case 4, 5:
		g.cutAgent(agents)
	case 6:
		g.add("try fail-over%s", choose(g, "", "", "", " force", " target", " to=spare"))
	case 7, 8, 9, 10:
		g.add("hang %s %s", agents, g.someHang())
	default:
		g.add("%s %s", choose(g, "stop-agent", "stop-agent", "kill-agent", "crash-agent", "lose-agent"), agents)
	}
	g.add("wait %s", choose(g, "15ms", "300ms", "2s", "9s", "10300ms", "12s", "25s"))
	if g.oneIn(2) {
		g.add("mend-agents")
	}
}

func (g *generator) cutAgent(agents string) {
	nodes := choose(g, "all", "all", g.node(), g.node()+","+g.node())
	switch g.IntN(4) {
	case 0:
		g.add("block %s %s", agents, nodes)
	case 1:
		g.add("block %s %s", nodes, agents)
	default:
		g.add("partition %s %s", agents, nodes)
	}
}

// minority is a round after which a primary must return, although a node stays down.
func (g *generator) minority() {
	g.add("heal")
	g.add("busy")
	if g.nodes >= 3 && !g.fewDirect {
		g.add("crash %s", g.node())
	}
	for range 1 + g.IntN(4) {
		g.agentFault()
	}
	g.add("mend-network")
	g.add("mend-agents")
	g.add("await-commit 3m")
	g.add("crash-agent holder")
	if g.agents == 1 {
		g.add("mend-agents")
	}
	g.add("await-commit 3m")
}

// damageSpool is a round in which a node loses WAL. The only other node with the last commits is often down.
func (g *generator) damageSpool() {
	nodes := g.Perm(g.nodes)
	if g.oneIn(2) {
		nodes = g.Perm(3) // the first quorum
	}
	damaged, lagging, other := nodes[0]+1, nodes[1]+1, nodes[2]+1
	g.add("heal")
	g.add("busy")
	g.add("partition node%d all,agents", lagging)
	g.add("commit %d", choose(g, 3, 30))
	g.add("wait %s", choose(g, "15ms", "300ms", "6s"))
	if !g.oneIn(3) {
		g.add("%s holder", choose(g, "crash-agent", "kill-agent", "lose-agent"))
		g.add("crash node%d", other)
	}
	g.add("damage-spool node%d how=%s", damaged, choose(g, "truncate", "truncate", "corrupt", "delete"))
	g.add("mend-network")
	g.add("start node%d", damaged)
	g.add("mend-agents")
	g.add("wait %s", choose(g, "2s", "25s", "25s"))
	g.turmoil()
}

// loseTwoMembers is a round in which the quorum replaces a dead member, and so outlasts a second one.
func (g *generator) loseTwoMembers() {
	g.add("heal")
	g.add("busy")
	g.add("crash member")
	g.add("wait 6m")
	g.add("crash member")
	g.add("await-commit 3m")
	g.agentFault()
	g.add("mend-network")
	g.add("mend-agents")
	g.add("await-commit 3m")
}

// missFailovers is a round in which the nodes are recovered from an object store that was down during some failovers.
func (g *generator) missFailovers() {
	g.add("heal")
	g.add("busy")
	g.add("try backup")
	g.add("store all hangs")
	for range 1 + g.IntN(3) {
		g.agentFault()
		g.add("mend-network")
		g.add("mend-agents")
		g.add("await-commit 3m")
	}
	if g.oneIn(2) {
		g.agentFault()
	}
	g.add("recover")
	switch g.IntN(4) {
	case 0:
		g.add("wait 30s")
		g.add("try resume")
	case 1:
		g.add("store all hangs")
		g.add("wait 30s")
		g.agentFault()
		g.add("wait 20s")
		g.add("recover")
	}
	if g.oneIn(2) {
		g.turmoil()
	}
}
