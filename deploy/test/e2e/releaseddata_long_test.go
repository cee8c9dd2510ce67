//go:build long

package e2e

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/workload"
	"everpage/wal/pg"
)

// TestDataOfEarlierReleases has the binary of each released format write a data directory, an object store and, where
// it can, clones. This release must answer from each of them what the old one answered, and what the primary held.
func TestDataOfEarlierReleases(t *testing.T) {
	t.Run("0.3 masking", func(t *testing.T) {
		t.Parallel()
		testReleasedMasking(t, releaseBefore(t, "0.3"))
	})
	t.Run("0.4 refresh", func(t *testing.T) {
		t.Parallel()
		testReleasedRefresh(t, releaseBefore(t, "0.4"))
	})
	t.Run("0.5 mounted primary", func(t *testing.T) {
		t.Parallel()
		testReleasedPrimary(t, releaseBefore(t, "0.5"), 1)
	})
	t.Run("0.5 small replica", func(t *testing.T) {
		t.Parallel()
		testReleasedReplica(t, releaseBefore(t, "0.5"), 1)
	})
	for _, version := range []string{"0.6", "0.7", "0.8"} {
		t.Run(version+" mounted primary", func(t *testing.T) {
			t.Parallel()
			testReleasedPrimary(t, releaseBefore(t, version), 1)
		})
		t.Run(version+" second copy", func(t *testing.T) {
			t.Parallel()
			testReleasedCopy(t, releaseBefore(t, version), 1)
		})
	}
	t.Run("0.6 small replica", func(t *testing.T) {
		t.Parallel()
		testReleasedEviction(t, releaseBefore(t, "0.6"), 1)
	})
	for _, version := range []string{"0.7", "0.8"} {
		t.Run(version+" small replica", func(t *testing.T) {
			t.Parallel()
			testReleasedReplica(t, releaseBefore(t, version), 1)
		})
		t.Run(version+" small primary", func(t *testing.T) {
			t.Parallel()
			testReleasedSmallPrimary(t, releaseBefore(t, version), 1)
		})
		t.Run(version+" pending take-over", func(t *testing.T) {
			t.Parallel()
			testReleasedTakeOver(t, releaseBefore(t, version), 1)
		})
	}
	for _, version := range []string{"0.3", "0.4", "0.5", "0.6", "0.7", "0.8"} {
		t.Run(version+" sources", func(t *testing.T) {
			t.Parallel()
			testReleasedSources(t, releaseBefore(t, version))
		})
	}
	for _, c := range []struct {
		name, version     string
		clones, encrypted bool
	}{
		{name: "0.1", version: "0.1"},
		{name: "0.2", version: "0.2", clones: true},
		{name: "0.2 encrypted", version: "0.2", encrypted: true},
		{name: "0.3", version: "0.3", clones: true},
		{name: "0.3 encrypted", version: "0.3", encrypted: true},
		{name: "0.4", version: "0.4", clones: true},
		{name: "0.4 encrypted", version: "0.4", encrypted: true},
		{name: "0.5", version: "0.5", clones: true},
		{name: "0.5 encrypted", version: "0.5", encrypted: true},
		{name: "0.6", version: "0.6", clones: true},
		{name: "0.6 encrypted", version: "0.6", encrypted: true},
		{name: "0.7", version: "0.7", clones: true},
		{name: "0.7 encrypted", version: "0.7", encrypted: true},
		{name: "0.8", version: "0.8", clones: true},
		{name: "0.8 encrypted", version: "0.8", encrypted: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			old := releaseBefore(t, c.version)
			objects, untouched := t.TempDir(), filepath.Join(t.TempDir(), "objects")
			args := []string{"--archive-every", "300ms", "--backup-every", "1h"}
			if c.version != "0.1" { // it has another name for the flag
				args = append(args, "--memtable-size", "2000000")
			}
			if c.encrypted {
				keys := newKeyFile(t, old)
				args = append(args, "--store-key-file", keys)
			}
			s := newPrimary(t)
			n := nodetest.New(t, nodetest.Config{Binary: old, Data: filepath.Join(t.TempDir(), "node"),
				Args: append([]string{"--store", "file://" + objects, "--segment-blocks", "64"}, args...)})
			n.LacksFrames = c.version == "0.1" || c.version == "0.2"
			h := writeReleasedHistory(t, n, s)
			n.LacksFrames = false
			var clones cloneHome
			if c.clones {
				clones = writeReleasedClones(t, n)
			}
			reports := jsonReports(t, n)

			n.Kill9()
			noError(t, os.CopyFS(untouched, os.DirFS(objects)))
			n.SetBinary(everpage)
			noError(t, n.StartAgain(t.Context()))
			h.check(t, n)
			for command, now := range jsonReports(t, n) {
				for path := range reports[command] {
					if !now[path] {
						t.Errorf("everpage %s -o json lacks %s; it has %v", command, path, slices.Sorted(maps.Keys(now)))
					}
				}
			}
			if c.clones {
				h.checkClones(t, n, clones)
			}
			s.MustSQL(t, "postgres", "update ledger set amount = -amount", "vacuum ledger")
			// The comparison with the primary cannot account for the visibility bits that CREATE DATABASE does not log.
			for _, row := range s.MustSQL(t, "postgres", "select quote_ident(datname) from pg_database where oid >= 16384") {
				s.MustSQL(t, "postgres", "drop database "+row[0])
			}
			caughtUp(t, n, s)
			n.Must(t, "backup", "now")
			n.Must(t, "verify")
			compareStopped(t, n, s)
			n.Kill9()

			// The object store alone: as the old release left it, and with this release's objects on top.
			for _, dir := range []string{untouched, objects} {
				recovered := nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"),
					Args: append([]string{"--store", "file://" + dir, "--recover"}, args...)})
				h.check(t, recovered)
				recovered.Kill9()
			}
		})
	}
}

// ledgerDigest identifies the content of the table that restore points are checked by.
const ledgerDigest = "select count(*) || ' ' || md5(string_agg(ledger::text, ',' order by id)) from ledger"

// releasedHistory is what an earlier release was given and what it answered.
type releasedHistory struct {
	end     pg.LSN
	pages   map[pg.LSN]uint64 // digests of all pages, from the old node
	ledgers map[string]string // by restore point, from the primary
}

// writeReleasedHistory leaves a part of the history in layers, and the rest in archived WAL only.
func writeReleasedHistory(t *testing.T, n *nodetest.Node, s *pgtest.Server) releasedHistory {
	t.Helper()
	random := randtest.New(t)
	s.MustSQL(t, "postgres", "create table ledger (id int primary key, amount bigint, note text)",
		"insert into ledger select g, g, md5(g::text) from generate_series(1, 20000) g")
	attach(t, n, s)
	h := releasedHistory{ledgers: map[string]string{}}
	point := func(name, change string) {
		s.MustSQL(t, "postgres", change)
		h.ledgers[name] = s.MustSQL(t, "postgres", ledgerDigest)[0][0]
		s.MustSQL(t, "postgres", "select pg_create_restore_point('"+name+"')", "select pg_current_xact_id()")
		h.end = caughtUp(t, n, s)
	}
	point("first", "update ledger set amount = amount + 1 where id % 3 = 0")
	begin := h.end
	small := workload.Options{Seed: random.Int64N(1 << 31), Rows: 50, Transactions: 50, Burn: 100}
	if _, err := workload.Run(t.Context(), s, workload.Mixed, small); err != nil {
		t.Fatal(err)
	}
	caughtUp(t, n, s)
	n.Must(t, "backup", "now")
	point("last", "delete from ledger where id % 7 = 0")
	eventually(t, "the WAL is archived", func() (bool, string) {
		archive := backupList(t, n).Archive
		return archive.End >= h.end, fmt.Sprintf("%+v", archive)
	})
	h.pages = recordedDigests(t, n, random, begin, h.end, 4)
	return h
}

func (h releasedHistory) check(t *testing.T, n *nodetest.Node) {
	t.Helper()
	waitReadable(t, n, h.end)
	compareDigests(t, n, h.pages)
	for name, want := range h.ledgers {
		dir := filepath.Join(t.TempDir(), name)
		n.Must(t, "restore", dir, "--name", name)
		s := restoredServer(t, dir)
		if got := s.MustSQL(t, "postgres", ledgerDigest)[0][0]; got != want {
			t.Errorf("restore point %s: the table is %s, but was %s on the primary", name, got, want)
		}
		noError(t, s.Stop(t.Context(), pgtest.Fast))
	}
	restored(t, n)
	n.Must(t, "check")
}

// writeReleasedClones leaves three clones with a table of their own: stopped, running and killed.
func writeReleasedClones(t *testing.T, n *nodetest.Node) cloneHome {
	t.Helper()
	home := newCloneHome(t, n)
	for _, name := range releasedClones {
		c := home.create(t, name, "--name", "first")
		mustQuery(t, c.URI, "create table own as select * from ledger")
	}
	n.Must(t, "clone", "stop", "stopped", "--clones", home.Dir)
	noError(t, home.KillSupervisor())
	mount, server := home.processes(t, "killed")
	for _, pid := range []int{mount, server} {
		p, err := os.FindProcess(pid)
		if err == nil {
			err = p.Kill()
		}
		noError(t, err)
	}
	return home
}

var releasedClones = []string{"stopped", "running", "killed"}

func (h releasedHistory) checkClones(t *testing.T, n *nodetest.Node, home cloneHome) {
	t.Helper()
	noError(t, home.Supervise())
	for _, name := range releasedClones {
		if name == "running" { // its server and mount are still the old release's
			continue
		}
		noError(t, home.Restart(t.Context(), name))
	}
	list := home.list(t)
	if len(list) != len(releasedClones) {
		t.Fatalf("clones: %+v", list)
	}
	for _, c := range list {
		for _, query := range []string{ledgerDigest, strings.ReplaceAll(ledgerDigest, "ledger", "own")} {
			if got, err := pgtest.Query(t.Context(), c.URI, query); err != nil || got != h.ledgers["first"] {
				t.Errorf("clone %s: %s: %s, %v; want %s", c.Name, query, got, err, h.ledgers["first"])
			}
		}
		n.Must(t, "clone", "rm", c.Name, "--clones", home.Dir)
	}
}

// jsonReports lists, by command, the paths and types of the values that it prints with -o json.
func jsonReports(t *testing.T, n *nodetest.Node) map[string]map[string]bool {
	t.Helper()
	reports := map[string]map[string]bool{}
	for _, command := range []string{"version", "info", "lsn --name first", "node list", "shard list", "rel list", "retention show"} {
		reports[command] = map[string]bool{}
		addJSONPaths(reports[command], "", json.RawMessage(n.Must(t, append(strings.Fields(command), "-o", "json")...)))
	}
	return reports
}

func addJSONPaths(paths map[string]bool, path string, value json.RawMessage) {
	var object map[string]json.RawMessage
	var array []json.RawMessage
	switch {
	case json.Unmarshal(value, &object) == nil:
		for key, v := range object {
			addJSONPaths(paths, path+"."+key, v)
		}
	case json.Unmarshal(value, &array) == nil:
		for _, v := range array {
			addJSONPaths(paths, path+"[]", v)
		}
	case value[0] == '"':
		paths[path+" (string)"] = true
	default:
		paths[path+" (number or boolean)"] = true
	}
}
