//go:build long

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"everpage/deploy/test/pgtest"
	"everpage/pageapi/overlay"
	"everpage/wal/pg"
)

const (
	tinyLimit = 96 << 20
	// beyondTinyLimit is a number of pages.
	beyondTinyLimit = 3 * tinyLimit / 2 / pg.BlockSize
	wideDigest      = "select count(*) || ' ' || sum(version) from wide"
)

// tinyReplica is a standby with the smallest limit, on a file system of its own.
type tinyReplica struct {
	mountSite
	primary, replica *pgtest.Server
	disk             string
	peak             func() int64
}

func newTinyPrimary(t *testing.T, initdb ...string) *pgtest.Server {
	settings := primarySettings(map[string]string{"max_wal_size": "8MB", "min_wal_size": "2MB", "wal_keep_size": "0", "autovacuum": "off"})
	return pgtest.New(t, pgtest.Config{Settings: settings, InitdbArgs: append(initdb, "--wal-segsize=1")})
}

// newTinyReplica follows the first of some servers, and whichever of them is the primary later.
func newTinyReplica(t *testing.T, servers ...*pgtest.Server) *tinyReplica {
	r := &tinyReplica{mountSite: mountSite{t: t, node: newNode(t)}, primary: servers[0]}
	var ports []int
	for _, s := range servers {
		ports = append(ports, s.Port())
		s.MustSQL(t, "postgres", "select pg_create_physical_replication_slot('small', true)")
	}
	r.node.Must(t, "attach", anyOfPorts(ports...), "--wait", "--quiet")
	r.primary.MustSQL(t, "postgres", "checkpoint")
	caughtUp(t, r.node, r.primary)
	_, r.disk = newExt4(t, 4*tinyLimit)
	r.peak = highWater(t, r.disk)
	r.home = newCloneHome(t, r.node)
	r.dir = filepath.Join(dirOfServer(t, r.primary, r.disk), "data")
	r.mount("--standby", "--disk", fmt.Sprint(tinyLimit>>20, "MB"), "--primary", anyOfPorts(ports...))
	appendTo(t, filepath.Join(r.dir, "postgresql.auto.conf"), "primary_slot_name = 'small'\nupdate_process_title = off\n")
	r.replica = r.startServer(freePort(t))
	awaitQuery(t, r.primary, "select active from pg_replication_slots where slot_name = 'small'")
	return r
}

// wantRowsWithinLimit ends the measurement of the disk.
func (r *tinyReplica) wantRowsWithinLimit(database string) {
	r.t.Helper()
	awaitReplay(r.t, r.replica, r.primary)
	want(r.t, r.replica.URI(database), wideDigest, mustQuery(r.t, r.primary.URI(database), wideDigest))
	if peak := r.peak(); peak > tinyLimit {
		r.t.Errorf("the replica took %s", pg.PrettySize(peak))
	}
}

func TestPausedReplicaReceivesWhileItHasRoom(t *testing.T) {
	r := newTinyReplica(t, newTinyPrimary(t))
	r.replica.MustSQL(t, "postgres", "select pg_wal_replay_pause()")
	r.primary.MustSQL(t, "postgres", wideTable("wide", 4000, 100))
	awaitQuery(t, r.replica, fmt.Sprintf("select pg_last_wal_receive_lsn() >= '%s'", flushed(t, r.primary)))
	r.primary.MustSQL(t, "postgres", "update wide set version = 1", "update wide set version = 2")
	r.replica.MustSQL(t, "postgres", "select pg_wal_replay_resume()")
	r.wantRowsWithinLimit("postgres")
}

// The nodes know of the source's drop before the replica has begun the copy.
func TestDatabaseIsCopiedUnderASmallReplica(t *testing.T) {
	primary := newTinyPrimary(t)
	primary.MustSQL(t, "postgres", "create database shop")
	primary.MustSQL(t, "shop", wideTable("wide", beyondTinyLimit, 10))
	r := newTinyReplica(t, primary)
	r.replica.MustSQL(t, "postgres", "select pg_wal_replay_pause()")
	primary.MustSQL(t, "postgres", "create database staging template shop strategy file_copy", "drop database shop")
	caughtUp(t, r.node, primary)
	r.replica.MustSQL(t, "postgres", "select pg_wal_replay_resume()")
	r.wantRowsWithinLimit("staging")
}

// Both servers are on one machine, so the primary's tablespace moves away before the replica creates its own.
func TestLaterTablespaceIsWithinTheLimit(t *testing.T) {
	r := newTinyReplica(t, newTinyPrimary(t))
	location := filepath.Join(dirOfServer(t, r.primary, r.disk), "space")
	noError(t, r.primary.MakeDir(location))
	r.replica.MustSQL(t, "postgres", "select pg_wal_replay_pause()")
	awaitQuery(t, r.replica, "select pg_get_wal_replay_pause_state() = 'paused'")
	r.primary.MustSQL(t, "postgres", fmt.Sprintf("create tablespace space location '%s'", location))
	links, _ := filepath.Glob(r.primary.DataDir() + "/pg_tblspc/*")
	elsewhere := dirOfServer(t, r.primary, sharedDirectory(t))
	runAs(t, nil, "sh", "-c", `chmod 755 "$2/.." && mv "$1"/* "$2"`, "sh", location, elsewhere)
	noError(t, os.Remove(links[0]))
	noError(t, os.Symlink(elsewhere, links[0]))
	r.replica.MustSQL(t, "postgres", "select pg_wal_replay_resume()")

	r.primary.MustSQL(t, "postgres", "set default_tablespace = space", wideTable("wide", beyondTinyLimit, 10))
	awaitReplay(t, r.replica, r.primary)
	r.crashMount(r.replica)
	r.primary.MustSQL(t, "postgres", "update wide set version = 1")
	r.wantRowsWithinLimit("postgres")
	r.primary.MustSQL(t, "postgres", "drop table wide", "drop tablespace space")
	awaitReplay(t, r.replica, r.primary)
}

// The replica's base is on the part of the old timeline that pg_rewind discards, so it can never move again.
func TestRewoundReplicaStopsWhenFull(t *testing.T) {
	primary := newTinyPrimary(t, "--data-checksums")
	primary.MustSQL(t, "postgres", wideTable("wide", beyondTinyLimit, 10), "vacuum freeze", "checkpoint")
	reconfigure(t, primary, "wal_keep_size", "8MB")
	stock := newStandby(t, primary, "stock", pgtest.Config{})
	r := newTinyReplica(t, primary, stock)
	awaitReplay(t, stock, primary)
	noError(t, stock.Stop(t.Context(), pgtest.Fast))
	primary.MustSQL(t, "postgres", "update wide set version = -1 where id < 50")
	lost := flushed(t, primary)
	primary.MustSQL(t, "postgres", "checkpoint")
	awaitReplay(t, r.replica, primary)
	r.replica.MustSQL(t, "postgres", "checkpoint")
	eventually(t, "the base is beyond the fork", func() (bool, string) {
		base, err := overlay.ReadBase(r.overlay())
		return base.LSN >= lost, fmt.Sprint(base.LSN, err)
	})
	noError(t, primary.Kill9(t.Context()))
	noError(t, stock.StartAgain(t.Context()))
	stock.MustSQL(t, "postgres", "select pg_promote()", "checkpoint")
	onBranch(t, r.node, 2, 2)

	noError(t, r.replica.Stop(t.Context(), pgtest.Fast))
	runAs(t, accountOfServer(t, stock), stockProgram(t, "pg_rewind"), "-D", r.dir, "--source-server", stock.ConnString("postgres"), "-R")
	appendTo(t, filepath.Join(r.dir, "postgresql.auto.conf"), "primary_slot_name = 'small'\n")
	r.replica = r.startServer(freePort(t))
	stock.MustSQL(t, "postgres", "update wide set version = 1")
	eventually(t, "the replica stops", func() (bool, string) { return !r.replica.Running(), r.replica.LogTail() })
	eventually(t, "doctor says why", func() (bool, string) {
		faults := fmt.Sprintf("%+v", examined(t, r.node))
		return strings.Contains(faults, "create it again"), faults
	})
	r.peak()
}

// Without checksums, a scan dirties each page by setting hint bits.
func TestSmallReplicaKeepsNoHints(t *testing.T) {
	primary := newTinyPrimary(t)
	primary.MustSQL(t, "postgres", "create table wide as select 0 version, repeat('x', i % 300) from generate_series(1, 700000) i")
	r := newTinyReplica(t, primary)
	primary.MustSQL(t, "postgres", "checkpoint")
	awaitReplay(t, r.replica, primary)
	r.replica.MustSQL(t, "postgres", "checkpoint") // a standby sets hints only for commits that it has flushed
	r.wantRowsWithinLimit("postgres")
	file := mustQuery(t, primary.URI("postgres"), "select pg_relation_filenode('wide')")
	files, err := overlay.ReadEvictions(r.overlay())
	noError(t, err)
	var wide overlay.Evictions
	for fork, counts := range files {
		if fmt.Sprint(fork.Rel) == file && fork.Fork == pg.MainFork {
			wide = counts
		}
	}
	if wide.Pages == 0 || wide.Differing > 0 {
		t.Errorf("%d pages are evicted, and %d have a difference", wide.Pages, wide.Differing)
	}
}

// The backup has hint bits that the nodes lack, and a pg_control that says "in production".
func TestBaseBackupIntoASmallReplica(t *testing.T) {
	primary := newTinyPrimary(t)
	r := newTinyReplica(t, primary)
	primary.MustSQL(t, "postgres", wideTable("wide", beyondTinyLimit, 10), "checkpoint")
	awaitReplay(t, r.replica, primary)
	noError(t, r.replica.Stop(t.Context(), pgtest.Fast))
	account := accountOfServer(t, primary)
	runAs(t, account, "sh", "-c", `rm -r "$1"/*`, "sh", r.dir)
	runAs(t, account, stockProgram(t, "pg_basebackup"), "-D", r.dir, "-d", primary.ConnString("postgres"), "-R", "-S", "small", "-c", "fast")
	runAs(t, account, stockProgram(t, "pg_verifybackup"), r.dir)
	r.replica = r.startServer(freePort(t))
	primary.MustSQL(t, "postgres", "update wide set version = 1")
	r.wantRowsWithinLimit("postgres")
}
