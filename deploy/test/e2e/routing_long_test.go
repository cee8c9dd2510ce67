//go:build long

package e2e

import (
	"bytes"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// hostOf returns the only host of a source, and the other nodes.
func hostOf(t *testing.T, nodes []*nodetest.Node, c *pageapi.Client) (host *nodetest.Node, name string, others []*nodetest.Node) {
	t.Helper()
	m, err := c.Map(t.Context())
	if err != nil || len(m.Nodes) != 1 {
		t.Fatalf("shard map %+v, %v", m, err)
	}
	i := slices.IndexFunc(nodes, func(n *nodetest.Node) bool { return n.Address() == m.Nodes[0].Address })
	return nodes[i], m.Nodes[0].Name, slices.Delete(slices.Clone(nodes), i, i+1)
}

func (p planted) read(t *testing.T, c *pageapi.Client) error {
	page := make([]byte, pg.BlockSize)
	if _, err := c.Pages(t.Context(), pageapi.Position{LSN: p.at.LSN}, p.rel, []pg.BlockNumber{0}, page); err != nil {
		return err
	}
	if !bytes.Contains(page, []byte(p.word+" row")) {
		t.Fatalf("the page is not of the source with %s", p.word)
	}
	_, _, err := c.RelSize(t.Context(), pageapi.Position{}, p.rel)
	return err
}

// Clients that know only the host of a source keep reading while it moves to another node, and after the host is gone.
func TestSourcesAreFollowedToOtherNodes(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3, "--replicas", "1")
	billing := plant(t, nodes[0].Source("billing"), "invoices")
	host, name, others := hostOf(t, nodes, newClient(t, nodes[0]))
	busy, idle := newClient(t, host), newClient(t, host) // they name no source
	for _, c := range []*pageapi.Client{busy, idle} {
		noError(t, billing.read(t, c))
	}
	plant(t, nodes[0].Source("default"), "atlantis") // from now on, naming no source means this one

	host.Must(t, "node", "drain", name)
	eventually(t, "the source has left its host", func() (bool, string) {
		if err := billing.read(t, busy); err != nil {
			t.Fatalf("during the move: %v", err)
		}
		m, err := busy.Map(t.Context())
		return err == nil && slices.Contains(m.Others, host.Address()), fmt.Sprintf("%+v, %v", m, err)
	})
	if err := billing.read(t, newClient(t, host.Source("billing"))); err != nil {
		t.Errorf("through the former host: %v", err)
	}
	host.Kill9()
	for _, c := range []*pageapi.Client{busy, idle} {
		if err := billing.read(t, c); err != nil {
			t.Errorf("without the former host: %v", err)
		}
	}

	host, _, others = hostOf(t, others, newClient(t, others[0].Source("billing")))
	host.Kill9()
	refused(t, others[0].Source("billing"), 5, []string{"no other host is available"}, "info")
}

func TestSourcesAreForwardedWithoutCertificates(t *testing.T) {
	t.Setenv("EVERPAGE_INSECURE", "true")
	nodes := newCluster(t, 2, "--replicas", "1")
	s := newPrimary(t)
	nodes[0].Source("billing").Must(t, "attach", s.URI("postgres"), "--wait", "--quiet")
	for _, n := range nodes {
		if out := n.Must(t, "retention", "set", "36h", "--yes") + n.Must(t, "info") + n.Must(t, "check"); !strings.Contains(out, "36h") && !strings.Contains(out, "1d12h") {
			t.Errorf("through %s: %s", n.Address(), out)
		}
	}
}

// Clones, the SQL endpoint and the console work with a limited certificate, and through a node that is not a host.
func TestSourcesWithALimitedCertificate(t *testing.T) {
	nodes := newCluster(t, 2, "--replicas", "1")
	home, billing := plant(t, nodes[0], "atlantis"), plant(t, nodes[0].Source("billing"), "invoices")
	plant(t, nodes[0].Source("zanzibar"), "zanzibar")
	_, _, others := hostOf(t, nodes, newClient(t, nodes[0].Source("billing")))
	n := others[0]
	_, file := limitedCertificate(t, n, "team", "billing")
	_, both := limitedCertificate(t, n, "both", "billing", "zanzibar")
	for _, args := range [][]string{{"status"}, {"source", "list"}, {"node", "list"}} {
		if out := n.Must(t, append(args, "--tls-cert", both, "-o", "json")...); strings.Contains(out, home.word) || strings.Contains(out, home.system) {
			t.Errorf("%s: %s", args, out)
		}
	}
	t.Setenv("EVERPAGE_TLS_CERT", file)

	clones := newCloneHome(t, n)
	want(t, clones.create(t, "c").URI, "select min(v) from t", "invoices row")

	port := clones.serveSQL(t, n)
	uri := func(role, database string) string {
		return fmt.Sprintf("host=127.0.0.1 port=%d user=%s password=secret dbname=%s@%s", port, role, database, billing.word)
	}
	want(t, uri("invoices", "postgres"), "select min(v) from t", "invoices row")
	want(t, uri("invoices", "billing/postgres"), "select min(v) from t", "invoices row")
	_, hidden := pgtest.Query(t.Context(), uri("zanzibar", "zanzibar/postgres"), "select 1")
	_, unknown := pgtest.Query(t.Context(), uri("nonesuch", "nonesuch/postgres"), "select 1")
	if hidden == nil || unknown == nil || strings.ReplaceAll(hidden.Error(), "zanzibar", "nonesuch") != unknown.Error() {
		t.Errorf("a hidden source: %v\nan unknown one: %v", hidden, unknown)
	}

	stubs := t.TempDir()
	if _, stderr, err := runPageClient(t, "../../..", "pageapi/python/setup.sh", stubs); err != nil {
		t.Fatalf("%v: %s", err, stderr)
	}
	for source, found := range map[string]bool{"": true, "billing": true, "zanzibar": false} {
		page, stderr, err := runPageClient(t, "../../..", "env", "PYTHONPATH="+stubs, "pageapi/python/getpage.py", "--server", n.Address(), "--tls-cert", file,
			"--source", source, "--lsn", billing.at.LSN.String(), billing.rel.RelFileLocator.String(), "0")
		if bytes.Contains(page, []byte("invoices row")) != found || strings.Contains(stderr, "CODE_NOT_FOUND") == found {
			t.Errorf("getpage.py --source %q: %v, %s", source, err, stderr)
		}
	}

	view := consoleViews(t, n)
	for _, name := range []string{"sources", "status", "info", "nodes", "relations", "usage"} {
		if code, body := view(name); code != http.StatusOK || strings.Contains(body, "zanzibar") || strings.Contains(body, home.word) {
			t.Errorf("the console's view %s: %d, %s", name, code, body)
		}
	}
	if code, body := view("info?source=zanzibar"); code == http.StatusOK {
		t.Errorf("the console shows a hidden source: %s", body)
	}
}
