//go:build long

package e2e

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"everpage/cmd/compute/clone"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// laterSource is the second source of a cluster that an earlier release made, and all that must survive its arrival.
type laterSource struct {
	t             *testing.T
	cluster       *nodetest.Cluster
	first, second *pgtest.Server
	release       string // the earlier one's binary
	clones        cloneHome
	clone         clone.State // made and served by the earlier release
}

const (
	laterSourceName = "billing"
	// laterSourceStreams lists the slots of a primary, and who streams from each.
	laterSourceStreams = `select coalesce(string_agg(slot_name || '=' || coalesce(application_name, ''), ' ' order by slot_name), '')
		from pg_replication_slots left join pg_stat_replication on pid = active_pid`
)

// newLaterSource is called while all nodes run the earlier release and follow first.
func newLaterSource(t *testing.T, c *nodetest.Cluster, first *pgtest.Server, release string) *laterSource {
	l := &laterSource{t: t, cluster: c, first: first, release: release}
	l.second = pgtest.New(t, pgtest.Config{Major: 17, Settings: primarySettings(map[string]string{
		"synchronous_commit": "local", "synchronous_standby_names": "ANY 1 (node1, node2, node3)",
	})})
	l.second.MustSQL(t, "postgres", "create table invoices as select generate_series(1, 1000) as id")
	// The clone reads each of these for the first time after the second source has arrived.
	first.MustSQL(t, "postgres", "create table cold1 as select generate_series(1, 50000) as id", "create table cold2 as table cold1")
	old := c.Nodes[0].WithBinary(release)
	l.clones = newCloneHome(t, old)
	l.clone = l.clones.create(t, "old", "--lsn", caughtUp(t, old, first).String())
	l.waitStreams(first, "everpage_main")
	return l
}

// waitStreams waits until a primary has one slot for each node and no other, each in use under the node's name.
func (l *laterSource) waitStreams(s *pgtest.Server, prefix string) {
	l.t.Helper()
	want := fmt.Sprintf("%[1]s_node1=node1 %[1]s_node2=node2 %[1]s_node3=node3", prefix)
	eventually(l.t, "the slots and application names are "+want, func() (bool, string) {
		got := s.MustSQL(l.t, "postgres", laterSourceStreams)[0][0]
		return got == want, got
	})
}

// checkRefused is called while a node runs the earlier release. No node may accept the source, or change anything.
func (l *laterSource) checkRefused() {
	t := l.t
	t.Helper()
	uri := l.second.URI("postgres")
	for _, n := range l.cluster.Nodes {
		n = n.WithBinary(everpage).Source(laterSourceName)
		// A node that went back to the earlier release tells the cluster so only after its start.
		eventually(t, "a dry run is refused", func() (bool, string) {
			r := n.Run(t.Context(), "attach", uri, "--dry-run")
			return r.Code != 0, r.Stdout
		})
		refused(t, n, 1, []string{"all nodes", "multiple sources"}, "attach", uri, "--wait")
		refused(t, n, 3, []string{"does not exist"}, "info")
	}
	if slots := l.second.MustSQL(t, "postgres", laterSourceStreams)[0][0]; slots != "" {
		t.Errorf("the primary that was refused has slots: %s", slots)
	}
	l.waitStreams(l.first, "everpage_main")
}

// add is called once all nodes run this release.
func (l *laterSource) add() {
	t, named := l.t, l.cluster.Source(laterSourceName)
	uri := l.second.URI("postgres")
	eventually(t, "a dry run succeeds", func() (bool, string) {
		r := named.Nodes[1].Run(t.Context(), "attach", uri, "--dry-run")
		return r.Code == 0, r.Stderr
	})
	attach(t, named.Nodes[1], l.second)
	if err := named.Settled(withPatience(t), 3*8); err != nil {
		t.Fatal(err)
	}
	l.second.MustSQL(t, "postgres", "set synchronous_commit = on", "delete from invoices where id > 700")
	l.checkNoWayBack(l.cluster.Nodes[2])
	l.waitStreams(l.first, "everpage_main")
	l.waitStreams(l.second, "everpage_main_"+laterSourceName)

	dir := filepath.Join(t.TempDir(), "second")
	named.Nodes[2].Must(t, "restore", dir, "--quiet", "--lsn", caughtUp(t, named.Nodes[2], l.second).String())
	want(t, restoredServerOf(t, 17, dir).URI("postgres"), "select count(*) from invoices", "700")
	l.checkOldClients()
	compareStopped(t, named.Nodes[0], l.second)
}

// checkNoWayBack starts the earlier release on a node, which must say that it needs this one and harm nothing.
func (l *laterSource) checkNoWayBack(n *nodetest.Node) {
	t := l.t
	if err := n.Stop(); err != nil {
		t.Fatal(err)
	}
	n.SetBinary(l.release)
	err := n.StartAgain(t.Context())
	eventually(t, "the earlier release asks for this one", func() (bool, string) {
		return strings.Contains(n.Log(), "newer release"), fmt.Sprintf("%v\n%s", err, n.Log())
	})
	n.Kill9()
	n.SetBinary(everpage)
	if err := n.StartAgain(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// checkOldClients uses the earlier release's command line and clone, which must still mean the first primary.
func (l *laterSource) checkOldClients() {
	t := l.t
	want(t, l.clone.URI, "select count(*) from cold1", "50000")
	if err := l.clones.Restart(t.Context(), l.clone.Name); err != nil {
		t.Fatal(err)
	}
	want(t, l.clone.URI, "select count(*) from cold2", "50000")

	l.first.MustSQL(t, "postgres", "delete from cold1 where id > 123")
	for _, n := range l.cluster.Nodes {
		old := n.WithBinary(l.release)
		caughtUp(t, n, l.first)
		if status := old.Must(t, "status"); !strings.Contains(status, fmt.Sprint("port ", l.first.Port())) {
			t.Errorf("the earlier release's status does not show the first primary:\n%s", status)
		}
		for _, command := range []string{"info", "lsn", "node list", "shard list", "rel list", "retention show"} {
			old.Must(t, strings.Fields(command)...)
		}
	}
	dir := filepath.Join(t.TempDir(), "first")
	l.cluster.Nodes[1].WithBinary(l.release).Must(t, "restore", dir, "--quiet")
	want(t, restoredServer(t, dir).URI("postgres"), "select count(*) from cold1", "123")
	want(t, l.clones.create(t, "new").URI, "select count(*) from cold1", "123")
}
