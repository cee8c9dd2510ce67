package e2e

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

type nodeShare struct {
	Name, Feeder string
	Writes       float64 `json:"write_share"`
	Spool        int64   `json:"spool_bytes"`
}

// Of four nodes, two have slots. Each of the others has its own feeder and keeps no archived WAL. They share the archiving.
func TestNodesShareTheWAL_Slow(t *testing.T) {
	t.Parallel()
	s := newSmallSegmentPrimary(t)
	args := []string{"--store", "file://" + t.TempDir(), "--direct", "2", "--wal-keep-size", "1MB", "--backup-every", "1h"}
	nodes := newCluster(t, 4, args...)
	nodes[0].Must(t, "cluster", "set", "replicas", "1")
	attach(t, nodes[0], s)
	eventually(t, "the first backup is complete", succeeds(t, nodes[0], "backup", "now"))
	awaitSharedArchiving(t, nodes, s)

	list := func() []nodeShare {
		var list struct{ Nodes []nodeShare }
		noError(t, nodes[0].JSON(t.Context(), &list, "node", "list"))
		return list.Nodes
	}
	s.MustSQL(t, "postgres", randomTable("t", 1000))
	eventually(t, "each node has its own feeder", func() (bool, string) {
		l := list()
		return l[2].Feeder == l[0].Name && l[3].Feeder == l[1].Name, fmt.Sprintf("%+v", l)
	})
	eventually(t, "a fed node claims neither a slot nor to know the primary's position", func() (bool, string) {
		status := nodes[3].Must(t, "status")
		return !strings.Contains(status, "\nslot ") && !strings.Contains(status, "\nprimary at "), status
	})
	eventually(t, "the spools are small, and the shares add up", func() (bool, string) {
		l := list()
		writes := l[0].Writes + l[1].Writes + l[2].Writes + l[3].Writes
		return max(l[2].Spool, l[3].Spool) <= 4<<20 && math.Abs(writes-1) < 1e-6, fmt.Sprintf("%+v", l)
	})
	nodes[0].Must(t, "verify")

	// A recovery replays the segments that they have archived, and its nodes share the work again.
	for _, n := range nodes {
		n.Kill9()
	}
	nodes[0] = newNode(t, append([]string{"--recover"}, args...)...)
	caughtUp(t, nodes[0], s)
	for i := 1; i < len(nodes); i++ {
		nodes[i] = joinNode(t, fmt.Sprint("node", i+1), nodes[0], args...)
	}
	awaitSharedArchiving(t, nodes, s)
	nodes[0].Must(t, "verify")
}

// awaitSharedArchiving writes WAL until two nodes have archived some. Which ones do depends on their pages.
func awaitSharedArchiving(t *testing.T, nodes []*nodetest.Node, s *pgtest.Server) {
	t.Helper()
	uploaded := func() (bytes []uint64) {
		for _, n := range nodes {
			b, err := n.Backups(t.Context())
			noError(t, err)
			bytes = append(bytes, b.Uploaded)
		}
		return bytes
	}
	before := uploaded()
	eventually(t, "several nodes upload WAL", func() (bool, string) {
		// These records change no page, so only the archive grows.
		s.MustSQL(t, "postgres", `select pg_logical_emit_message(true, 'filler', string_agg(sha512(random()::text::bytea), ''))
			from generate_series(1, 65536) i group by i / 1024`)
		caughtUp(t, nodes[3], s)
		now := uploaded()
		archiving := 0
		for i := range now {
			if now[i] >= before[i]+3<<20 {
				archiving++
			}
		}
		return archiving >= 2, fmt.Sprint(before, now)
	})
}
