//go:build long

package e2e

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// movingSources is a cluster whose sources move between its nodes.
type movingSources struct {
	t         *testing.T
	nodes     map[string]*nodetest.Node // those that run
	primaries map[string]*pgtest.Server
	detached  map[string]bool
	digests   []movingDigest
}

type movingDigest struct {
	source string
	at     pg.LSN
	sum    uint64
}

// hosts lists the running nodes that have a directory of a source.
func (m *movingSources) hosts(source string) (names []string) {
	for _, name := range slices.Sorted(maps.Keys(m.nodes)) {
		if dirs, _ := filepath.Glob(filepath.Join(m.nodes[name].Data(), "sources", source+".*")); len(dirs) > 0 {
			names = append(names, name)
		}
	}
	return names
}

func (m *movingSources) host(source string) *nodetest.Node {
	return m.nodes[m.hosts(source)[0]].Source(source)
}

// settle waits until each source has two running hosts with all its shards and a lead, the nodes host so many sources, and
// no other running node has a directory, a slot or a stream of it.
func (m *movingSources) settle(what string, loads ...int) {
	m.t.Helper()
	eventually(m.t, what, func() (bool, string) {
		count := map[string]int{}
		for source := range m.primaries {
			for _, name := range m.hosts(source) {
				count[name]++
			}
		}
		return slices.Equal(slices.Sorted(maps.Values(count)), loads), fmt.Sprintf("the nodes host %v sources", count)
	})
	for source, primary := range m.primaries {
		eventually(m.t, what, func() (bool, string) {
			hosts := m.hosts(source)
			if len(hosts) != 2 {
				return false, fmt.Sprintf("%s has directories on %v", source, hosts)
			}
			members, err := m.nodes[hosts[0]].Source(source).Members(m.t.Context())
			full, led := 0, false
			for _, x := range members {
				if slices.Contains(hosts, x.Name) && x.State == "active" {
					full, led = full+x.Full, led || x.Leader
				}
			}
			if full != 8 || !led {
				return false, fmt.Sprintf("%s: %+v, error %v", source, members, err)
			}
			if m.detached[source] {
				return true, ""
			}
			users := primary.MustSQL(m.t, "postgres", `select substring(slot_name from 'node\d$') from pg_replication_slots
				union select application_name from pg_stat_replication`)
			var using []string
			for _, row := range users {
				if m.nodes[row[0]] != nil {
					using = append(using, row[0])
				}
			}
			slices.Sort(using)
			return slices.Equal(using, hosts), fmt.Sprintf("%s is on %v, and its primary serves %v", source, hosts, using)
		})
	}
}

// verify checks that all earlier LSNs read as before, then changes each source and remembers one more.
func (m *movingSources) verify() {
	m.t.Helper()
	for _, d := range m.digests {
		if sum, _, err := m.host(d.source).Digest(m.t.Context(), d.at); err != nil || sum != d.sum {
			m.t.Fatalf("%s at %s: digest %x, was %x, error %v", d.source, d.at, sum, d.sum, err)
		}
	}
	for source, primary := range m.primaries {
		if m.detached[source] {
			continue
		}
		primary.MustSQL(m.t, "postgres", "update f0 set v = md5(v) where i % 3 = 0")
		at := caughtUp(m.t, m.host(source), primary)
		sum, _, err := m.host(source).Digest(m.t.Context(), at)
		noError(m.t, err)
		m.digests = append(m.digests, movingDigest{source, at, sum})
	}
}

// TestSourcesMoveBetweenNodes: nodes join, are named as synchronous standbys, are drained, die and return. Each source ends
// up on two nodes, the others keep nothing of it, and it reads as before.
func TestSourcesMoveBetweenNodes(t *testing.T) {
	args := []string{"--shards", "4", "--dead-after", "15s", "--store", "file://" + t.TempDir()}
	first := newNode(t, args...)
	m := &movingSources{t: t, nodes: map[string]*nodetest.Node{"node1": first}, primaries: map[string]*pgtest.Server{}, detached: map[string]bool{}}
	join := func(name string) {
		m.nodes[name] = newNode(t, append([]string{"--node", name, "--join", first.Address()}, args...)...)
	}
	for _, source := range []string{"shop", "old"} {
		m.primaries[source] = newPrimary(t)
		fillTables(t, m.primaries[source], 500)
		attach(t, first.Source(source), m.primaries[source])
	}
	shop := m.primaries["shop"]
	// A source with two histories and no primary moves too.
	first.Source("old").Must(t, "attach", m.primaries["old"].URI("postgres"), "--new-history", "--wait", "--quiet")
	m.verify()
	first.Source("old").Must(t, "detach")
	m.detached["old"] = true

	join("node2")
	first.Must(t, "cluster", "set", "replicas", "2")
	m.settle("the sources get a second host", 2, 2)
	join("node3")
	join("node4")
	m.settle("the sources spread over four nodes", 1, 1, 1, 1)
	m.verify()

	// A node that commits wait for becomes a host, and stays one while it is drained.
	named := m.hosts("old")[0]
	waitFor := func(names string) {
		shop.MustSQL(t, "postgres", fmt.Sprintf("alter system set synchronous_standby_names = '%s'", names), "select pg_reload_conf()")
	}
	commit := func() {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		if _, err := shop.SQL(ctx, "postgres", "insert into f1 values (0, 'synchronous')"); err != nil {
			t.Fatalf("a synchronous commit: %v", err)
		}
	}
	waitFor(named)
	eventually(t, "the named node is the synchronous standby", func() (bool, string) {
		rows := shop.MustSQL(t, "postgres", "select application_name from pg_stat_replication where sync_state = 'sync'")
		return len(rows) == 1, fmt.Sprint(rows)
	})
	commit()
	first.Must(t, "node", "drain", named)
	eventually(t, "the drained node keeps only the stream", func() (bool, string) {
		st, err := m.nodes[named].Source("shop").Status(t.Context())
		members, _ := m.nodes[named].Source("shop").Members(t.Context())
		empty := slices.ContainsFunc(members, func(x nodetest.Member) bool { return x.Name == named && x.Full == 0 })
		return empty && !slices.Contains(m.hosts("old"), named) && strings.Contains(strings.Join(st.Warnings, ""), "keeps receiving WAL"),
			fmt.Sprintf("%+v, %+v, error %v", st, members, err)
	})
	commit()
	refused(t, first, 1, []string{"synchronous_standby_names"}, "node", "remove", named)
	waitFor("*")
	m.settle("the drained node is empty", 1, 1, 2)
	commit()
	first.Must(t, "node", "drain", named, "--undo")
	m.settle("the node hosts a source again", 1, 1, 1, 1)
	m.verify()

	// The lead dies. It leaves only when it is back.
	var lead string
	eventually(t, "the lead is known", func() (bool, string) {
		members := nodeList(t, m.host("shop"))
		for _, x := range members {
			if x.Leader {
				lead = x.Name
			}
		}
		return lead != "", fmt.Sprint(members)
	})
	dead := m.nodes[lead]
	dead.Kill9()
	delete(m.nodes, lead)
	m.settle("the dead host is replaced", 1, 1, 2)
	commit()
	noError(t, dead.StartAgain(t.Context()))
	m.nodes[lead] = dead
	m.settle("the node is back", 1, 1, 1, 1)
	m.verify()

	// One host alone has the last WAL of a primary that is gone. It is given up while it is down, and hands the WAL over before it leaves.
	hosts := m.hosts("shop")
	staying, leaving := m.nodes[hosts[0]].Source("shop"), m.nodes[hosts[1]].Source("shop")
	waitState(t, leaving, "streaming", "")
	staying.Kill9()
	commit()
	noError(t, shop.Stop(t.Context(), pgtest.Fast))
	leaving.Kill9()
	noError(t, staying.StartAgain(t.Context()))
	eventually(t, "one replica is enough", func() (bool, string) { // there may be no leader yet
		r := m.nodes[hosts[0]].Run(t.Context(), "cluster", "set", "replicas", "1")
		return r.Code == 0, r.Stderr
	})
	settled(t, staying, map[string]int{hosts[0]: 4, hosts[1]: 0})
	noError(t, leaving.StartAgain(t.Context()))
	eventually(t, "the other host leaves", func() (bool, string) { return slices.Equal(m.hosts("shop"), hosts[:1]), fmt.Sprint(m.hosts("shop")) })

	// The remaining host goes on alone, but only after the source that it lacks is given up by name.
	for _, n := range m.nodes {
		n.Kill9()
	}
	alone := []string{"node", "force-new-cluster", "--data", staying.Data(), "--node", hosts[0]}
	refused(t, m.nodes[hosts[0]], 1, []string{"--abandon-source old"}, alone...)
	m.nodes[hosts[0]].Must(t, append(alone, "--abandon-source", "old")...)
	noError(t, staying.StartAgain(t.Context()))
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	if r, err := staying.CompareStopped(ctx, shop.DataDir()); err != nil || !r.OK() || r.Final.Pages == 0 {
		t.Errorf("the stopped primary differs: %+v, error %v", r, err)
	}
}
