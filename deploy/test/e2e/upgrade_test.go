package e2e

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"everpage/deploy/postgres"
	"everpage/deploy/test/pgtest"
)

// TestPrimaryIsUpgraded_Slow: a primary goes on with the next minor release on its data directory, under load. From
// 17.11 and 18.6 on heap records name the page of the visibility map that they clear, so that the node finds both forms
// in one stream.
func TestPrimaryIsUpgraded_Slow(t *testing.T) {
	t.Parallel()
	for major, older := range map[int]string{17: postgres.Before17VMReferences, 18: postgres.Before18VMReferences} {
		t.Run(older, func(t *testing.T) {
			t.Parallel()
			s := pgtest.New(t, pgtest.Config{Major: major, Release: older, Settings: primarySettings()})
			pgbench(t, s, "-i", "-q", "-s", "1")
			s.MustSQL(t, "postgres", "create extension pg_walinspect", "create table seen (a int, t text) with (fillfactor = 50, autovacuum_enabled = off)",
				"insert into seen select i, 'first' from generate_series(1, 3000) i")
			n := newNode(t)
			stopLoad := startLoad(t, s)
			attach(t, n, s)
			if named := changeVisiblePages(t, s); named != "0" {
				t.Errorf("%s records of %s name the page of the visibility map that they clear: it is no release without that", named, older)
			}
			caughtUp(t, n, s)

			noError(t, s.Stop(t.Context(), pgtest.Fast))
			noError(t, s.Upgrade(t.Context(), ""))
			noError(t, s.StartAgain(t.Context()))
			if named := changeVisiblePages(t, s); named == "0" {
				t.Errorf("no record of %v names the page of the visibility map that it clears", s.MustSQL(t, "postgres", "show server_version")[0])
			}
			stopLoad()
			n.Must(t, "check", "--quiet")
			compareStopped(t, n, s)
		})
	}
}

// changeVisiblePages has every kind of record clear bits of the visibility map, and counts those that name its page.
func changeVisiblePages(t *testing.T, s *pgtest.Server) (named string) {
	t.Helper()
	from, err := s.CurrentLSN(t.Context())
	noError(t, err)
	for _, change := range []string{
		"insert into seen values (0, 'inserted')",
		"delete from seen where a % 500 = 7",
		"update seen set t = 'on the same page' where a % 500 = 9",
		"update seen set t = repeat('on another page', 300) where a % 500 = 11",
		"select count(*) from (select from seen where a % 500 = 13 for update) locked",
		"copy seen (a) from program 'seq 20000 20009'",
	} {
		s.MustSQL(t, "postgres", "vacuum (freeze) seen", change)
	}
	return s.MustSQL(t, "postgres", "select count(*) from pg_get_wal_block_info('"+from+"', pg_current_wal_flush_lsn()) where relforknumber = 2 and resource_manager like 'Heap%' and record_type <> 'VISIBLE'")[0][0]
}

// TestNewerDataIsRefused: a node that goes back to an older release does not touch what that one can't read, says why, and runs again with the newer release.
func TestNewerDataIsRefused(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	for file, format := range map[string]string{"store/FORMAT": `everpage store (\d+)`, "cluster/identity.json": `"format": (\d+)`} {
		noError(t, n.Stop())
		path := filepath.Join(n.Data(), file)
		was, err := os.ReadFile(path)
		noError(t, err)
		at := regexp.MustCompile(format).FindSubmatchIndex(was)
		if at == nil {
			t.Fatalf("%s has no format: %s", file, was)
		}
		noError(t, os.WriteFile(path, []byte(string(was[:at[2]])+"99"+string(was[at[3]:])), 0o600))
		if err := n.StartAgain(t.Context()); err == nil || !strings.Contains(err.Error(), "99, but this release supports up to") || !strings.Contains(err.Error(), "use the newer release") {
			t.Errorf("%s of a newer format: %v", file, err)
		}
		noError(t, os.WriteFile(path, was, 0o600))
		noError(t, n.StartAgain(t.Context()))
	}
}
