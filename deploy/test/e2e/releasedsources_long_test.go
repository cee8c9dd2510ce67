//go:build long

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/wal/pg"
)

// releasedSource is a source that an earlier release has left with a kept point below the horizon, trimmed shards, and
// a named branch with a child.
type releasedSource struct {
	*churned
	name          string
	kept, trimmed pg.LSN            // only the object store has these moments
	branches      map[string]string // churnedContents by name
}

type releasedSources []*releasedSource

func releasedConfig(t *testing.T, binary, objects string, args ...string) nodetest.Config {
	return nodetest.Config{Binary: binary, Data: filepath.Join(t.TempDir(), "node"), Args: append(args, "--store", "file://"+objects,
		"--archive-every", "300ms", "--gc-grace", "1s", "--local-history", "1s", "--shards", "4", "--segment-blocks", "16", "--dead-after", "5m")}
}

// writeReleasedSources returns the sources, and an SQL endpoint of the earlier release at which their branches are awake.
func writeReleasedSources(t *testing.T, release string, c *nodetest.Cluster) (all releasedSources, d *sqlEndpoint) {
	d = newEndpoint(t, c.Nodes[0].WithBinary(release), "--server", c.Addresses())
	d.stop(syscall.SIGTERM)
	if release == releaseBefore(t, "0.3") {
		d.flag = "--door"
	}
	d.wrapper = []string{"sh", "-c", `shift; exec "$0" "$@"`, release}
	d.start()
	for _, name := range []string{"default", "billing"} {
		s := &releasedSource{churned: newChurned(t), name: name, branches: map[string]string{}}
		n := c.Nodes[0].Source(name)
		attach(t, n, s.Server)
		noError(t, c.Source(name).Settled(withPatience(t), 4*len(c.Nodes)))
		s.kept = s.churn(t, n, 1)
		n.Must(t, "keep", "add", "audit", "--lsn", s.kept.String())
		parent, child := name+"-dev", name+"-child"
		s.change(t, parent, d.branch(n, "create", parent))
		s.change(t, child, d.branch(n, "create", child, "--from", parent))
		expired := s.churn(t, n, 1)
		n.Must(t, "retention", "set", "1kB", "--yes")
		eventually(t, "the horizon has passed the kept point", func() (bool, string) {
			s.MustSQL(t, "postgres", "update churned set v = v where i <= 500")
			caughtUp(t, n, s.Server)
			n.Must(t, "backup", "now")
			n.Must(t, "gc")
			w := windowOf(t, n)
			return w.Oldest > expired, fmt.Sprintf("%+v", w)
		})
		n.Must(t, "retention", "set", "30d")
		s.trimmed = s.churn(t, n, 1)
		s.churn(t, n, 2)
		for _, n := range c.Source(name).Nodes {
			trimmedBeyond(t, n, s.trimmed)
		}
		all = append(all, s)
	}
	return all, d
}

// releasedURL returns a branch's connection string in the form of release 0.3, which all endpoints accept.
func (d *sqlEndpoint) releasedURL(n *nodetest.Node, branch string) string {
	return withLogin(d.branch(n, "url", branch), "branch_"+branch, branch+"/postgres")
}

// change commits on a branch, and records its contents.
func (s *releasedSource) change(t *testing.T, branch, uri string) {
	t.Helper()
	mustQuery(t, uri, "update churned set v = sha512(v || '"+branch+"') where i % 100 = 0")
	s.branches[branch] = mustQuery(t, uri, churnedContents)
}

// write commits on all primaries and branches.
func (all releasedSources) write(t *testing.T, n *nodetest.Node, d *sqlEndpoint) {
	t.Helper()
	for _, s := range all {
		s.churn(t, n.Source(s.name), 1)
		for branch := range s.branches {
			s.change(t, branch, d.releasedURL(n, branch))
		}
	}
}

// check compares the kept points, the trimmed history and the branches with what PostgreSQL had.
func (all releasedSources) check(t *testing.T, n *nodetest.Node, d *sqlEndpoint) {
	t.Helper()
	for _, s := range all {
		source := n.Source(s.name)
		waitReadable(t, source, s.trimmed)
		if out := source.Must(t, "lsn", "--name", "audit"); !strings.Contains(out, s.kept.String()) {
			t.Errorf("source %s: the kept point is not at %s: %s", s.name, s.kept, out)
		}
		s.compare(t, source, s.kept)
		s.compare(t, source, s.trimmed)
		for branch, contents := range s.branches {
			want(t, d.releasedURL(n, branch), churnedContents, contents)
		}
	}
}

// checkRecovered checks a node that has only the object store.
func (all releasedSources) checkRecovered(t *testing.T, objects string) {
	t.Helper()
	n := nodetest.New(t, releasedConfig(t, everpage, objects, "--recover"))
	d := newEndpoint(t, n)
	all.check(t, n, d)
	n.Must(t, "verify")
	d.stop(syscall.SIGTERM)
	n.Kill9()
}

// testReleasedSources opens the data directory and the object store of a node that was killed with its branches awake.
func testReleasedSources(t *testing.T, release string) {
	objects, untouched := t.TempDir(), filepath.Join(t.TempDir(), "objects")
	n := nodetest.New(t, releasedConfig(t, release, objects))
	all, d := writeReleasedSources(t, release, &nodetest.Cluster{Nodes: []*nodetest.Node{n}})
	n.Kill9()
	d.stop(syscall.SIGKILL)
	noError(t, os.CopyFS(untouched, os.DirFS(objects)))
	all.checkRecovered(t, untouched)

	n.SetBinary(everpage)
	noError(t, n.StartAgain(t.Context()))
	d.wrapper = nil
	d.flag = ""
	d.start()
	all.check(t, n, d)
	all.write(t, n, d)
	n.Must(t, "backup", "now")
	n.Kill9()
	d.stop(syscall.SIGKILL)
	all.checkRecovered(t, objects)
}

// testRollingSources upgrades three nodes, with commits on sources and branches in each mixture of releases. The SQL
// endpoint is upgraded after the second node.
func testRollingSources(t *testing.T, release string) {
	objects := t.TempDir()
	c, err := nodetest.StartCluster(t.Context(), 3, releasedConfig(t, release, objects), nil)
	noError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	all, d := writeReleasedSources(t, release, c)
	for i, n := range c.Nodes {
		upgradeNode(t, n)
		for _, s := range all {
			noError(t, c.Source(s.name).Settled(withPatience(t), 3*4))
		}
		if i == 1 {
			d.stop(syscall.SIGTERM)
			d.wrapper = nil
			d.start()
		}
		all.check(t, n, d)
		all.write(t, c.Nodes[(i+1)%3], d)
		n.Must(t, "backup", "now")
		n.Must(t, "verify")
	}
	for _, n := range c.Nodes {
		n.Kill9()
	}
	d.stop(syscall.SIGKILL)
	all.checkRecovered(t, objects)
}
