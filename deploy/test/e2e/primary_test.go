package e2e

import (
	"context"
	"fmt"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

func setSynchronous(t *testing.T, s *pgtest.Server, names string) {
	t.Helper()
	s.MustSQL(t, "postgres", "alter system set synchronous_standby_names = '"+names+"'", "select pg_reload_conf()")
	waitValue(t, s, "show synchronous_standby_names", names)
}

func waitValue(t *testing.T, s *pgtest.Server, query, want string) {
	t.Helper()
	eventually(t, fmt.Sprintf("%s returns %q", query, want), func() (bool, string) {
		got := s.MustSQL(t, "postgres", query)[0][0]
		return got == want, got
	})
}

func commitSynchronously(t *testing.T, s *pgtest.Server) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	if _, err := s.SQL(ctx, "postgres", "set synchronous_commit = on", "select lo_create(0)"); err != nil {
		t.Fatalf("a synchronous commit: %v", err)
	}
}

// attachUnprivileged attaches a server with a role that cannot see the details of pg_stat_replication.
func attachUnprivileged(t *testing.T, n *nodetest.Node, s *pgtest.Server) {
	t.Helper()
	s.MustSQL(t, "postgres", "create role replicator replication login")
	n.Must(t, "attach", s.ConnString("postgres")+" user=replicator", "--wait", "--quiet")
}

const (
	slotNames       = "select coalesce(string_agg(slot_name, ' ' order by slot_name), '') from pg_replication_slots"
	synchronousPIDs = "select coalesce(string_agg(pid::text, ' '), '') from pg_stat_replication where sync_state = 'sync'"
)

// Neither a node that joins nor a command ends the stream that commits wait for.
func TestSynchronousStandbyStays(t *testing.T) {
	t.Parallel()
	shortenTimers(t)
	s, n := newPrimary(t), newNode(t, "--direct", "1", "--shards", "2")
	attachUnprivileged(t, n, s)
	setSynchronous(t, s, `FIRST 1 (absent, "NODE1")`)
	waitValue(t, s, "select count(*) from pg_stat_replication where sync_state = 'sync'", "1")
	sender := s.MustSQL(t, "postgres", synchronousPIDs)[0][0]
	other := joinNode(t, "node0", n, "--direct", "1", "--shards", "2")
	n.Must(t, "node", "drain", "node1")
	settled(t, n, map[string]int{"node0": 2, "node1": 0})
	for _, args := range [][]string{{"node", "remove", "node1"}, {"detach"}, {"attach", s.URI("postgres"), "--new-history"}} {
		refused(t, other, 1, []string{"synchronous_standby_names", "--force"}, args...)
	}
	commitSynchronously(t, s)
	want(t, s.URI("postgres"), synchronousPIDs, sender)

	other.Must(t, "attach", s.URI("postgres")) // the same server under another name
	setSynchronous(t, s, "node0")
	commitSynchronously(t, s)
	other.Must(t, "node", "remove", "node1")
	n.Kill9()
	waitValue(t, s, slotNames, "everpage_main_node0")
}

// The hold slot needs no idle session, and is dropped once there is no object store.
func TestHoldSlotIsNotInTheWay_Slow(t *testing.T) {
	t.Parallel()
	s, n := newPrimary(t), newNode(t, "--shards", "2", "--store", "file://"+t.TempDir(), "--archive-every", "1s")
	attach(t, n, s)
	s.MustSQL(t, "postgres", "select pg_create_physical_replication_slot('everpage_main_foreign')")
	waitValue(t, s, fmt.Sprintf("select count(*) from pg_replication_slots where slot_name ~ 'hold' and restart_lsn >= '%s'",
		caughtUp(t, n, s)), "1")
	s.MustSQL(t, "template1", "create database copy template postgres")
	n.Kill9()
	n.SetArgs("--shards", "2")
	noError(t, n.StartAgain(t.Context()))
	waitValue(t, s, slotNames, "everpage_main_foreign "+slotName)
}

// The slots on the old primary are remembered over a restart, and dropped when that server returns as a standby.
func TestSlotsAfterSwitchover_Slow(t *testing.T) {
	t.Parallel()
	shortenTimers(t)
	p, n := newPair(t, 15, nil), newNode(t, "--slot-grace", "2s")
	n.Must(t, "attach", p.conninfo(), "--wait", "--quiet")
	old := p.primary
	noError(t, old.Stop(t.Context(), pgtest.Fast))
	p.promote()
	caughtUp(t, n, p.primary)
	refused(t, n, 3, []string{"no slots remain"}, "cluster", "forget-server", fmt.Sprint("127.0.0.1:", p.primary.Port()))
	n.Kill9()
	noError(t, n.StartAgain(t.Context()))
	wantText(t, n.Must(t, "detach"), fmt.Sprint(slotName, " on 127.0.0.1:", old.Port()))
	want(t, p.primary.URI("postgres"), slotNames, "")
	attach(t, n, p.primary)
	noError(t, old.MakeStandby())
	noError(t, old.StartAgain(t.Context()))
	waitValue(t, old, slotNames, "")
	want(t, p.primary.URI("postgres"), slotNames, slotName)
}
