package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// The node has given up the history that a lost layer had, so nothing can replace it.
func TestEvictingLeaseAfterALossOfOldHistory_Slow(t *testing.T) {
	t.Parallel()
	e := newEvictingLease(t)
	lost := largestLayer(t, e.store)
	e.move()
	old := e.mount.Pos.LSN
	e.move()
	e.node.Must(t, "backup", "now")
	e.args = append(e.args, "--local-history", "1s")
	e.restartNode(e.args...)
	eventually(t, "the node gives up old history", func() (bool, string) {
		e.primary.MustSQL(t, "postgres", "update t set i = -i")
		e.node.Must(t, "backup", "now")
		d := diskOf(t, e.node)
		return d.LocalHistory.Start > uint64(old), fmt.Sprintf("%+v", d)
	})
	noError(t, os.Remove(lost))
	refused(t, e.node, 1, []string{"the backup is damaged", filepath.Base(lost)}, "backup", "now")

	e.move()
	digest := e.samePages(0)
	e.loseNode()
	e.samePages(digest)
}

// A node that was recovered from a corrupt layer has no pages that could take its place.
func TestEvictingLeaseIsToldOfDamage_Slow(t *testing.T) {
	t.Parallel()
	e := newEvictingLease(t)
	e.node.Kill9()
	corruptFiles(t, largestLayer(t, e.store))
	e.node = newNode(t, append(e.args, "--recover")...)
	diagnosed(t, e.node, "archive", "the backup is damaged")
	e.announce()
	client := newClient(t, e.node)
	eventually(t, "the refusal names the damage", func() (bool, string) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		refusal := fmt.Sprint(client.AwaitMountStored(ctx, e.mount))
		return strings.Contains(refusal, "missing or corrupt object"), refusal
	})
}

// An outage of the object store fills a disk that also has the supervisor's files, and then the machine boots.
func TestSmallPrimaryStartsOnAFullDisk_Slow(t *testing.T) {
	t.Parallel()
	storeless := []string{"--shards", "2"}
	args := append([]string{"--store", "file://" + t.TempDir()}, storeless...)
	n := nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"), Args: args})
	restartNode := func(args []string) {
		n.Kill9()
		n.SetArgs(args...)
		noError(t, n.StartAgain(t.Context()))
	}
	config := smallPrimaryConfig(t, map[string]string{"autovacuum": "off", "synchronous_standby_names": "node1"})
	s := smallSuccession{newSuccessionOf(t, config, n)}
	n.Must(t, "backup", "now")
	machine := dirOfServer(t, s.primary, os.TempDir())
	smallDisk(t, machine, 200<<20)
	s.parent = dirOfServer(t, s.primary, machine)
	home, err := nodetest.StartClonesIn(dirOfServer(t, s.primary, machine), n)
	noError(t, err)
	t.Cleanup(func() { noError(t, home.Close()) })
	s.home = cloneHome{home}
	s.move("first")
	t.Cleanup(func() {
		noError(t, s.primary.Close())
		s.unmount("first")
	})

	restartNode(storeless)
	s.primary.MustSQL(t, "postgres", wideTable("wide", overflowPages, 10))
	digest := s.digest()
	entries, err := filepath.Glob(filepath.Join(home.Dir, "restore-*"))
	noError(t, err)
	mount, _ := s.home.processes(t, filepath.Base(entries[0]))
	noError(t, s.primary.Stop(withPatience(t), pgtest.Immediate))
	noError(t, home.KillSupervisor())
	noError(t, syscall.Kill(mount, syscall.SIGKILL))
	eventually(t, "the mount has ended", func() (bool, string) { return syscall.Kill(mount, 0) != nil, "" })
	fill(t, machine, 0)

	noError(t, home.Supervise())
	output(t, n, s.restore("first", "--remount")...)
	restartNode(args)
	reserve := filepath.Join(clone.OverlayOf(s.dir("first")), ".everpage", "reserve")
	eventually(t, "the mount evicts, and has its reserve again", func() (bool, string) {
		evicted := countEvicted(t, s.dir("first"))
		info, err := os.Stat(reserve)
		return evicted >= 4*leastEvicted && err == nil && info.Size() >= 96<<20/100*5, fmt.Sprintf("%d pages are evicted: %v", evicted, err)
	})
	s.primary = s.start("first", s.primary.Port())
	if got := s.digest(); got != digest {
		t.Errorf("the table is %s, but was %s", got, digest)
	}
	commitSynchronously(t, s.primary)
}

// Its commit waits for a standby that is away, so the server keeps the files.
func TestWaitingDropFetchesNoPages_Slow(t *testing.T) {
	t.Parallel()
	s := newSmallSuccession(t, everpage)
	s.overflow(wideTable("wide", overflowPages, 10))
	s.move("second")
	dir := s.primary.DataDir()
	file := filepath.Join(clone.OverlayOf(dir), mustQuery(t, s.primary.URI("postgres"), "select pg_relation_filepath('wide')"))
	s.primary.MustSQL(t, "postgres", "alter system set synchronous_standby_names = 'away'", "select pg_reload_conf()")
	waitValue(t, s.primary, "select count(*) from pg_stat_replication where sync_state = 'sync'", "0")
	before := flushed(t, s.primary)
	s.primary.MustSQL(t, "postgres", "checkpoint")
	eventually(t, "the base follows", func() (bool, string) { return baseOfMount(t, dir).LSN >= before, "" })
	dropped := make(chan error, 1)
	go func() {
		_, err := s.primary.SQL(t.Context(), "postgres", "drop table wide")
		dropped <- err
	}()
	waitValue(t, s.primary, "select count(*) from pg_stat_activity where wait_event = 'SyncRep'", "1")
	s.primary.MustSQL(t, "postgres", "select pg_switch_wal()", "checkpoint") // so that even a shortened move passes the drop
	eventually(t, "the mount reports the file", func() (bool, string) {
		if info, err := os.Stat(file); err == nil && info.Sys().(*syscall.Stat_t).Blocks*512 > info.Size()/2 {
			t.Fatal("the table was fetched")
		}
		status := s.node.Must(t, "status")
		return strings.Contains(status, "has not removed their pages"), status
	})

	waited := baseOfMount(t, dir).LSN
	s.primary.MustSQL(t, "postgres", "alter system set synchronous_standby_names = 'node1'", "select pg_reload_conf()")
	noError(t, <-dropped)
	eventually(t, "the base moves on", func() (bool, string) { return baseOfMount(t, dir).LSN > waited, "" })
	s.wantHealthyMount(s.primary)
}
