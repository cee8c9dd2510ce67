package e2e

// This file tests the settings that "everpage primary" chooses.

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

func TestMemorySettingsAreComputed(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	c := m.newAgent()
	c.Options = nil
	m.createOn(c)
	const source = "select setting || ' ' || source from pg_settings where name = "
	want(t, m.url(), "show shared_buffers", smallestDisk)
	want(t, m.url(), source+"'effective_io_concurrency'", "32 command line")
	want(t, m.url(), "select count(*) from pg_file_settings where name = 'shared_buffers' or error is not null", "0")

	m.restartWith(c, "shared_buffers = '128MB'", "effective_io_concurrency = 3")
	want(t, m.url(), source+"'shared_buffers'", "16384 configuration file")
	want(t, m.url(), source+"'effective_io_concurrency'", "3 configuration file")

	outside := filepath.Join(c.Sockets, "outside.conf")
	m.asServer(c, fmt.Sprintf(`echo 'maintenance_io_concurrency = 4' >%s; echo "include '%[1]s'" >>postgresql.conf`, outside))
	m.restartWith(c)
	want(t, m.url(), "show maintenance_io_concurrency", "4")
}

func TestArchiveModeTurnsImagesOn_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	c := m.create()
	m.restartWith(c)
	want(t, m.url(), showImages, "off")
	m.restartWith(c, "archive_mode = on")
	want(t, m.url(), showImages, "on")
	m.restartWith(c, "archive_mode = off")
	want(t, m.url(), showImages, "on")
}

// The standby's base backup follows the reload at once, and its rule is removed before the primary moves.
func TestRuleForAStandbyTurnsImagesOn_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	first := m.create()
	second := m.addSpare()
	m.must("create table accounts with (fillfactor = 50) as select i as id, 1 as balance from generate_series(1, 20000) i", "vacuum", "checkpoint")
	want(t, m.url(), showImages, "off")

	m.asServer(first, "sed -i '$a "+standbyRule+"' pg_hba.conf")
	m.must("select pg_reload_conf()")
	dir := filepath.Join(sharedDirectory(t), "standby")
	url := strings.ReplaceAll(m.url(), "+", "%20")
	eventually(t, "the base backup is admitted", func() (bool, string) {
		out, err := exec.CommandContext(withPatience(t), filepath.Join(m.bin, "pg_basebackup"), "-R", "-c", "fast", "-D", dir, "-d", url).CombinedOutput()
		return err == nil, string(out)
	})
	trustLoopback(t, dir)
	standby := openServer(t, dir, pgtest.Config{Major: pgtest.DefaultMajor, Dir: dir + ".server"})
	noError(t, standby.WaitTrue(withPatience(t), "select exists (select from pg_stat_wal_receiver where status = 'streaming')"))
	m.asServer(first, "sed -i '$d' pg_hba.conf")
	m.must("select pg_reload_conf()", "update accounts set balance = 2")
	noError(t, standby.WaitReplayed(withPatience(t), mustQuery(t, m.url(), "select pg_current_wal_flush_lsn()")))

	table := filepath.Join(dir, mustQuery(t, m.url(), "select pg_relation_filepath('accounts')"))
	noError(t, standby.Kill9(t.Context()))
	tearFile(t, table)
	noError(t, standby.StartAgain(t.Context()))
	noError(t, standby.WaitTrue(withPatience(t), "select sum(balance) = 40000 from accounts"))

	noError(t, first.KillMachine())
	m.awaitHolder(second)
	want(t, m.url(), showImages, "on")
}

func TestFailedReloadAllowsNoBaseBackup_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	c := m.create()
	url := strings.ReplaceAll(m.url(), "+", "%20")
	backUp := func() (bool, string) {
		out, err := exec.CommandContext(withPatience(t), filepath.Join(m.bin, "pg_basebackup"), "-c", "fast", "-D", t.TempDir(), "-d", url).CombinedOutput()
		return err == nil, string(out)
	}
	m.asServer(c, "echo 'no_such_setting = 1' >>postgresql.conf; echo '"+standbyRule+"' >>pg_hba.conf")
	m.must("select pg_reload_conf()")
	want(t, m.url(), showImages, "off") // the postmaster accepts this login after its reload
	if isTaken, out := backUp(); isTaken || !strings.Contains(out, "not permitted") {
		t.Fatalf("the rules must apply, but allow no base backup while page images are off: %s", out)
	}

	m.asServer(c, "sed -i '$d' postgresql.conf")
	m.must("select pg_reload_conf()")
	eventually(t, "the base backup succeeds", backUp)
	want(t, m.url(), showImages, "on")
}

// tearFile zeroes the second half of each page.
func tearFile(t *testing.T, path string) {
	content, err := os.ReadFile(path)
	noError(t, err)
	for page := range slices.Chunk(content, pg.BlockSize) {
		clear(page[len(page)/2:])
	}
	noError(t, os.WriteFile(path, content, 0o600))
}

func TestCreationIsNoAccident_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	m.create()
	var found struct{ Incidents []struct{ Summary string } }
	noError(t, m.nodes[0].JSON(t.Context(), &found, "changes"))
	if len(found.Incidents) > 0 {
		t.Errorf("a new database has the candidates %+v", found.Incidents)
	}
}
