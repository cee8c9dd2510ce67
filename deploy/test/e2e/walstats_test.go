package e2e

import (
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"
)

// amount is what WAL of a kind there is: records, bytes, and bytes of full-page images.
type amount [3]uint64

type walStats struct {
	Unknown   []uint32 `json:"unknown_minutes"`
	Kinds     []countedWAL
	Relations []countedWAL
}

type countedWAL struct {
	Name, Relation string
	Records, Bytes []uint64
	Images         []uint64 `json:"image_bytes"`
}

func (c countedWAL) sum() (a amount) {
	for i, list := range [][]uint64{c.Records, c.Bytes, c.Images} {
		for _, n := range list {
			a[i] += n
		}
	}
	return a
}

// statistics is a line of pg_waldump --stats: type, records, and bytes without images, of images, and of both, each with its share.
var statistics = regexp.MustCompile(`(?m)^(\w+) +(\d+) \([^)]*\) +(\d+) \([^)]*\) +(\d+) \([^)]*\) +(\d+) \(`)

// A node that was killed on the way has counted the same WAL as pg_waldump does.
func TestWALStats(t *testing.T) {
	t.Parallel()
	s := newPrimary(t, map[string]string{"autovacuum": "off", "wal_keep_size": "1GB"})
	bin := binOf(t, s.Major())
	n := newNode(t, "--memtable-size", "1MB")
	attach(t, n, s)
	from := regexp.MustCompile(`msg="starting base backup" start=(\S+)`).FindStringSubmatch(n.Log())
	if from == nil {
		t.Fatal("the log does not tell where the base backup begins")
	}
	same := func(what string) (v walStats) {
		t.Helper()
		eventually(t, what, func() (bool, string) {
			caughtUp(t, n, s)
			// At the end of WAL pg_waldump fails: what it printed before is what counts.
			out, _ := exec.CommandContext(t.Context(), filepath.Join(bin, "pg_waldump"), "--stats", "-p", s.WALDir(), "-s", from[1]).CombinedOutput()
			want, got := map[string]amount{}, map[string]amount{}
			for _, m := range statistics.FindAllStringSubmatch(string(out), -1) {
				var a amount
				for i, column := range []int{2, 5, 4} {
					a[i], _ = strconv.ParseUint(m[column], 10, 64) // the pattern has digits only
				}
				if m[1] != "Total" && a[0] > 0 {
					want[m[1]] = a
				}
			}
			if err := n.JSON(t.Context(), &v, "wal", "stats", "--from", "1 day ago", "--top", "5"); err != nil {
				return false, err.Error()
			}
			for _, k := range v.Kinds {
				got[k.Name] = k.sum()
			}
			return len(want) > 3 && maps.Equal(got, want), fmt.Sprintf("the node counted\n%v\npg_waldump\n%v\n%s", got, want, out)
		})
		return v
	}
	s.MustSQL(t, "postgres", "create table orders as select g i, repeat('x', 100) what from generate_series(1, 50000) g", "checkpoint", "update orders set i = i + 1 where i % 50 = 0")
	same("the node counts what pg_waldump does")
	n.Kill9()
	s.MustSQL(t, "postgres", "update orders set i = i + 1 where i % 51 = 0")
	noError(t, n.StartAgain(t.Context()))
	v := same("so it does after it was killed")
	if len(v.Relations) == 0 || v.Relations[0].Relation != "postgres.public.orders" || v.Relations[0].sum()[2] == 0 {
		t.Errorf("the busiest relation is not orders, with full-page images: %+v", v.Relations)
	}
	wantText(t, n.Must(t, "wal", "stats"), "Heap", "postgres.public.orders")
}
