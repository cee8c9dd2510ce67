//go:build long

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/restoretest"
)

// Three nodes follow a standby through kills, two failovers upstream, the loss of all nodes and its promotion.
func TestFromStandbyOnThreeNodes(t *testing.T) {
	for major := 14; major <= 19; major++ {
		t.Run(strconv.Itoa(major), func(t *testing.T) { followStandby(t, major) })
	}
}

func followStandby(t *testing.T, major int) {
	ctx := t.Context()
	p := newPair(t, major, map[string]string{"log_connections": "on"})
	followed := p.addStandby(p.primary, map[string]string{"shared_buffers": "1MB"}) // its files change during the backup
	_, err := p.primary.Pgbench(ctx, "-i", "-q")
	noError(t, err)
	p.primary.MustSQL(t, "postgres", "create table log (i int)", "checkpoint",
		"create unlogged table scratch (i int primary key)", "insert into scratch values (1)")
	awaitReplay(t, followed, p.primary)
	args := []string{"--store", "file://" + filepath.Join(t.TempDir(), "store"), "--archive-every", "300ms"}
	nodes := newCluster(t, 3, args...)
	underLoad := func(step func()) {
		var load errgroup.Group
		load.Go(func() error {
			_, err := p.primary.Pgbench(ctx, "-n", "-c", "2", "-t", "300", "-R", "200")
			return err
		})
		load.Go(func() error { // sets hint bits; a conflict or a kill may end it
			_, _ = followed.Pgbench(ctx, "-n", "-S", "-t", "1500", "-R", "500")
			return nil
		})
		step()
		noError(t, load.Wait())
		for _, n := range nodes {
			caughtUp(t, n, p.primary)
			waitState(t, n, "streaming", "")
		}
	}
	retire := func(lineage uint32) {
		awaitQuery(t, p.primary, noEverpageSlots)
		noError(t, p.primary.Stop(ctx, pgtest.Fast))
		compareBranch(t, nodes[0], lineage, p.primary)
		if log, err := os.ReadFile(p.primary.LogFile()); err != nil || strings.Contains(string(log), "application_name=everpage") ||
			strings.Contains(string(log), "application_name=node") {
			t.Errorf("a node connected to the primary of lineage %d (%v)", lineage, err)
		}
	}

	underLoad(func() { nodes[0].Must(t, "attach", followed.URI("postgres"), "--from-standby", "--wait") })
	settled(t, nodes[0], map[string]int{"node1": 8, "node2": 8, "node3": 8})
	dir := filepath.Join(t.TempDir(), "consistent")
	nodes[0].Must(t, "restore", dir, "--lsn", waitState(t, nodes[0], "streaming", "").Consistent)
	first := restoredServerOf(t, major, dir)
	_, err = restoretest.Balanced(ctx, first)
	noError(t, err)
	_, err = first.Amcheck(ctx)
	noError(t, err)
	first.MustSQL(t, "postgres", "insert into scratch values (1)")
	underLoad(func() {
		nodes[0].Kill9()
		noError(t, followed.Kill9(ctx))
		noError(t, nodes[0].StartAgain(ctx))
		noError(t, followed.StartAgain(ctx))
	})

	// The timeline ends within the nodes' connections.
	retire(1)
	p.promote()
	underLoad(func() { streamFrom(t, followed, p.primary) })
	p.primary.MustSQL(t, "postgres", "checkpoint")

	// The standby is delayed, and has sent WAL beyond the next fork. It gets the new timeline as from an archive.
	p.standby = p.addStandby(p.primary)
	streamFrom(t, p.standby, p.primary)
	reconfigure(t, followed, "recovery_min_apply_delay", "1h")
	noError(t, followed.Restart(ctx))
	awaitQuery(t, followed, "select status = 'streaming' from pg_stat_wal_receiver")
	p.cut()
	lost := commit(t, p.primary, 1, 5)
	retire(2)
	p.promote()
	deliverTimeline(t, p.primary, followed)
	streamFrom(t, followed, p.primary)
	noError(t, followed.Restart(ctx))
	waitState(t, nodes[1], "waiting", "standby to catch up")
	nodes[2].Kill9()
	underLoad(func() {
		reconfigure(t, followed, "recovery_min_apply_delay", "0")
		onBranch(t, nodes[0], 3, 3)
		noError(t, nodes[2].StartAgain(ctx))
	})
	lostAre(t, nodes[2], 2, lost)

	nodes[0].Must(t, "backup", "now")
	for _, n := range nodes {
		n.Must(t, "check", "--quiet")
	}
	for _, n := range nodes {
		if n.Kill9(); strings.Contains(n.Log(), "could not stream") {
			t.Errorf("streaming has failed:\n%s", n.Log())
		}
	}
	underLoad(func() {
		nodes[0] = newNode(t, append(args, "--recover")...)
		nodes[1], nodes[2] = joinNode(t, "node2", nodes[0], args...), joinNode(t, "node3", nodes[0], args...)
	})
	retire(3)
	p.standby = followed
	p.promote()
	underLoad(func() { onBranch(t, nodes[1], 4, 4) })
	compareStopped(t, nodes[2], followed)
}

// An idle standby without a WAL receiver is attached, and is then delayed within the segment of a timeline switch.
func TestFromStandbyOfAnArchive(t *testing.T) {
	p, n := newPair(t, 15, nil), newNode(t).Source("archived")
	p.primary.MustSQL(t, "postgres", "create table log (i int)")
	followed := p.addStandby(p.primary, map[string]string{"primary_conninfo": ""})
	n.Must(t, "attach", followed.URI("postgres"), "--from-standby", "--wait")
	reconfigure(t, followed, "recovery_min_apply_delay", "1h")
	p.cut()
	p.promote()
	deliverTimeline(t, p.primary, followed)
	waitState(t, n, "waiting", "cannot send the WAL")
	reconfigure(t, followed, "recovery_min_apply_delay", "0")
	onBranch(t, n, 2, 2)
	lostAre(t, n, 1, nil)
}

// deliverTimeline gives a standby the history file and the finished first segment of a new primary's timeline.
func deliverTimeline(t *testing.T, primary, standby *pgtest.Server) {
	segment := primary.MustSQL(t, "postgres", "select pg_walfile_name(pg_switch_wal())")[0][0]
	for _, name := range []string{segment[:8] + ".history", segment} {
		command := fmt.Sprintf("cp %s/%s delivered && mv delivered pg_wal/%[2]s", primary.WALDir(), name)
		standby.MustSQL(t, "postgres", "copy (select where false) to program '"+command+"'")
	}
}
