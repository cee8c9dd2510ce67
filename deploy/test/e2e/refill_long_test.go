//go:build long

package e2e

import (
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"everpage/wal/pg"
)

func TestRefillInEachSituation(t *testing.T) {
	t.Run("a named source with a branch", func(t *testing.T) {
		a := newAbsence(t, "shop")
		endpoint := newEndpoint(t, a.nodes[0], "--branch-idle", "1s")
		uri := endpoint.branch(a.nodes[0], "create", "dev")
		mustQuery(t, uri, "with gone as (delete from f0 where i > 10 returning i) select count(*) from gone")
		waitBranch(t, a.nodes[0], "dev", "asleep")
		a.must(a.away.Stop())
		a.record(a.write())
		a.expireWAL()
		a.comeBack(1)
		a.nodes[1].Kill9() // the branch now needs node3
		want(t, uri, "with gone as (delete from f0 returning i) select count(*) from gone", "10")
		waitBranch(t, a.nodes[0], "dev", "asleep")
		a.checkAlone()
	})

	t.Run("streaming from peers", func(t *testing.T) {
		a := newAbsence(t, "", "--direct", "1")
		a.away.Kill9()
		a.record(a.write())
		a.expireWAL()
		a.comeBack(1)
		a.checkAlone()
	})

	t.Run("the archive has the WAL", func(t *testing.T) {
		a := newAbsence(t, "", "--direct", "1", "--store", "file://"+t.TempDir(), "--archive-every", "300ms", "--backup-every", "1s")
		a.away.Kill9()
		a.record(a.write())
		a.expireWAL()
		a.comeBack(0)
		a.checkAlone()
	})

	t.Run("retention has passed it", func(t *testing.T) {
		store := t.TempDir()
		a := newAbsence(t, "", "--store", "file://"+store, "--archive-every", "300ms", "--backup-every", "1s", "--gc-grace", "2s")
		first := a.nodes[0]
		a.failOver()
		kept := a.write()
		a.record(kept)
		first.Must(t, "keep", "add", "audit", kept.String())
		waitReadable(t, a.away, a.write())
		a.must(a.away.Stop())
		a.write()
		a.failOver()
		passed := a.write()
		first.Must(t, "retention", "set", "256kB", "--yes")
		a.expireWAL()
		eventually(t, "the horizon has passed the failover", func() (bool, string) {
			var shown struct {
				Branches []struct {
					Horizon pg.LSN `json:"horizon_lsn"`
				}
			}
			a.must(first.JSON(t.Context(), &shown, "retention", "show"))
			return shown.Branches[len(shown.Branches)-1].Horizon > passed, fmt.Sprint(shown)
		})
		eventually(t, "the archive has deleted the WAL that node3 needs", func() (bool, string) {
			first.Run(t.Context(), "gc") // it reports that node3 is down
			var left []string
			err := filepath.WalkDir(store, func(path string, entry fs.DirEntry, err error) error {
				if err == nil && strings.Contains(entry.Name(), slices.Max(a.segments(a.away))) {
					left = append(left, path)
				}
				return err
			})
			return err == nil && len(left) == 0, fmt.Sprint(left, err)
		})
		a.comeBack(1)
		a.checkAlone()
	})

	t.Run("the only replica is kept", func(t *testing.T) {
		a := newAbsence(t, "", "--dead-after", "1h")
		a.record(a.write())
		caughtUp(t, a.away, a.primary)
		a.away.Must(t, "cluster", "set", "replicas", "1")
		settled(t, a.away, map[string]int{"node1": 1, "node2": 1, "node3": 1})
		a.must(a.away.Stop())
		a.write()
		a.expireWAL()
		a.must(a.away.StartAgain(t.Context()))
		eventually(t, "doctor names the obstacle", func() (bool, string) {
			report := a.nodes[0].Run(t.Context(), "doctor").Stdout
			return strings.Contains(report, "only full replica"), report
		})
		a.checkDigests()
	})
}
