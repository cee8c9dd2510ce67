package e2e

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// churned is a primary whose table is rewritten over and over, with what PostgreSQL said it contained at some moments.
type churned struct {
	*pgtest.Server
	contents map[pg.LSN]string
	rounds   int
}

const churnedContents = "select count(*) || ' ' || md5(string_agg(i || encode(v, 'hex'), '' order by i)) from churned"

func newChurned(t *testing.T) *churned {
	c := &churned{Server: newPrimary(t, map[string]string{"autovacuum": "off"}), contents: map[pg.LSN]string{}}
	c.MustSQL(t, "postgres", "create table churned as select i, sha512(i::text::bytea) v from generate_series(1, 20000) i")
	return c
}

// churn rewrites the table some times, and returns the moment after the last.
func (c *churned) churn(t *testing.T, n *nodetest.Node, times int) pg.LSN {
	t.Helper()
	for range times {
		c.rounds++
		c.MustSQL(t, "postgres", "checkpoint", "update churned set v = sha512(v)", "vacuum churned", fmt.Sprintf("delete from churned where i = %d", c.rounds))
	}
	at := caughtUp(t, n, c.Server)
	c.contents[at] = c.MustSQL(t, "postgres", churnedContents)[0][0]
	return at
}

// compare restores a moment and compares the table with what the primary had then.
func (c *churned) compare(t *testing.T, n *nodetest.Node, at pg.LSN) {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "restored")
	n.Must(t, "restore", dir, "--lsn", at.String(), "--quiet")
	s := restoredServer(t, dir)
	defer s.Close()
	if got := s.MustSQL(t, "postgres", churnedContents)[0][0]; got != c.contents[at] {
		t.Errorf("at %s the table is %s, but the primary had %s", at, got, c.contents[at])
	}
}

// nodeDisk is what status says of a node's disk.
type nodeDisk struct {
	Address      string
	StoreBytes   uint64 `json:"store_bytes"`
	LocalHistory struct {
		Start uint64 `json:"start_lsn"`
		Error string
	} `json:"local_history"`
	Budget struct{ Evictions uint64 }
}

func diskOf(t *testing.T, n *nodetest.Node) nodeDisk {
	t.Helper()
	var st struct{ Nodes []nodeDisk }
	err := n.JSON(t.Context(), &st, "status")
	i := slices.IndexFunc(st.Nodes, func(d nodeDisk) bool { return d.Address == n.Address() })
	if err != nil || i < 0 {
		t.Fatalf("status: %+v, %v", st, err)
	}
	return st.Nodes[i]
}

// Old moments are what PostgreSQL had after the node's disk has shrunk, and on a recovered node that never had them.
func TestLocalHistory_Slow(t *testing.T) {
	t.Parallel()
	c, b := newChurned(t), newBackedUp(t, "--shards", "4")
	n := b.node
	attach(t, n, c.Server)
	old := c.churn(t, n, 2)
	middle := c.churn(t, n, 8)
	end := c.churn(t, n, 1)
	n.Must(t, "backup", "now")
	whole := diskOf(t, n)
	if whole.LocalHistory.Start != 0 {
		t.Errorf("a node with all history reports %+v", whole)
	}

	n.Kill9()
	b.args = append(b.args, "--local-history", "1s")
	n.SetArgs(append([]string{"--segment-blocks", "64"}, b.args...)...)
	noError(t, n.StartAgain(t.Context()))
	shrunk := func(n *nodetest.Node) {
		t.Helper()
		eventually(t, fmt.Sprintf("less than half of %d bytes is on disk", whole.StoreBytes), func() (bool, string) {
			d := diskOf(t, n)
			return d.LocalHistory.Start > uint64(middle) && d.StoreBytes < whole.StoreBytes/2, fmt.Sprintf("%+v", d)
		})
	}
	shrunk(n)
	wantText(t, n.Must(t, "status"), "older versions are read from the object store")
	c.compare(t, n, old)
	n.Must(t, "check")
	n.Must(t, "verify")

	n.Kill9()
	n = b.recovered(t)
	waitReadable(t, n, end)
	restored(t, n)
	shrunk(n)
	c.compare(t, n, middle)
	caughtUp(t, n, c.Server)
	compareStopped(t, n, c.Server)
}
