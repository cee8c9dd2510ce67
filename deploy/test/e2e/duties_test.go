package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

var smallBudget = []string{"--disk-budget", "20MB", "--shards", "4"}

// newSmallSegmentPrimary starts a primary whose WAL segments fit into smallBudget.
func newSmallSegmentPrimary(t *testing.T) *pgtest.Server {
	return pgtest.New(t, pgtest.Config{Settings: primarySettings(map[string]string{"autovacuum": "off"}), InitdbArgs: []string{"--wal-segsize=1"}})
}

// randomTable returns the SQL for a table with 64 incompressible bytes in each row.
func randomTable(name string, rows int) string {
	return fmt.Sprintf("create table %s as select i, sha512(random()::text::bytea) v from generate_series(1, %d) i", name, rows)
}

// A node whose disk budget is smaller than the database joins, and replaces the first node.
func TestJoinUnderDiskBudget_Slow(t *testing.T) {
	t.Parallel()
	s := newSmallSegmentPrimary(t)
	s.MustSQL(t, "postgres", randomTable("t", 350000))
	start := func(store string, args ...string) *nodetest.Node {
		return nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"),
			Args: slices.Concat(smallBudget, []string{"--store", store, "--archive-every", "300ms", "--backup-every", "1h"}, args)})
	}
	store := "file://" + t.TempDir()
	first := start(store)
	attach(t, first, s)
	eventually(t, "the table is evicted", func() (bool, string) { return diskOf(t, first).Budget.Evictions > 0, "" })
	s.MustSQL(t, "postgres", "insert into t values (0)") // the join must not wait for the next regular upload
	caughtUp(t, first, s)

	second := start(store, "--node", "node2", "--join", first.Address())
	settled(t, first, map[string]int{"node1": 4, "node2": 4})
	first.Must(t, "node", "drain", "node1")
	eventually(t, "node1 is removed", succeeds(t, second, "node", "remove", "node1"))
	eventually(t, "node2 leads", func() (bool, string) {
		list := nodeList(t, second)
		return len(list) == 1 && list[0].Leader, fmt.Sprintf("%+v", list)
	})
	first.Kill9()
	compareStopped(t, second, s)
}

// A failed verify is a fault, also after a restart, until a later one passes.
func TestDoctorAfterFailedVerify(t *testing.T) {
	t.Parallel()
	store := t.TempDir()
	s, n := newPrimary(t), newNode(t, "--store", "file://"+store, "--shards", "2", "--backup-every", "1h")
	attach(t, n, s)
	n.Must(t, "backup", "now")
	n.Must(t, "verify")
	layers, _ := filepath.Glob(filepath.Join(store, "layers", "*", "*"))
	flip := func() {
		for _, path := range layers {
			b, err := os.ReadFile(path)
			if err == nil && len(b) > 128<<10 { // the base layer of a shard
				b[len(b)/2] ^= 1
				err = os.WriteFile(path, b, 0o600)
			}
			noError(t, err)
		}
	}
	n.Kill9()
	flip()
	n = newNode(t, "--store", "file://"+store, "--recover") // it has no copy from which to repair them
	refused(t, n, 6, nil, "verify")
	noError(t, errors.Join(n.Stop(), n.StartAgain(t.Context())))
	f := diagnosed(t, n, "proof", "everpage verify found a problem")
	statusWarns(t, n, "everpage verify found a problem: corrupt", true)
	flip()
	_, command, _ := strings.Cut(f.Cure, "run: everpage ")
	n.Must(t, strings.Fields(command)...)
	healthy(t, n, "after verify has passed")
}
