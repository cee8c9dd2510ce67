package e2e

import (
	"fmt"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"everpage/deploy/test/pgtest"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

const noEverpageSlots = "select count(*) = 0 from pg_replication_slots where slot_name like 'everpage%'"

func awaitQuery(t *testing.T, s *pgtest.Server, query string) {
	t.Helper()
	eventually(t, query, func() (bool, string) {
		v, err := s.Value(t.Context(), "postgres", query)
		return v == "t", fmt.Sprint(v, err, s.LogTail())
	})
}

func awaitReplay(t *testing.T, standby, primary *pgtest.Server) {
	t.Helper()
	awaitQuery(t, standby, fmt.Sprintf("select pg_last_wal_replay_lsn() >= '%s'", flushed(t, primary)))
}

func reconfigure(t *testing.T, s *pgtest.Server, name, value string) {
	t.Helper()
	s.MustSQL(t, "postgres", fmt.Sprintf("alter system set %s = '%s'", name, value), "select pg_reload_conf()")
}

func streamFrom(t *testing.T, standby, primary *pgtest.Server) {
	t.Helper()
	reconfigure(t, standby, "primary_conninfo", fmt.Sprintf("host=127.0.0.1 port=%d user=postgres", primary.Port()))
}

// One history is fed by a replay, a standby, the primary, and the standby again.
func TestFromStandby_Slow(t *testing.T) {
	t.Parallel()
	p := newPair(t, 15, map[string]string{"full_page_writes": "off"}, map[string]string{"synchronous_standby_names": "*"})
	primary, standby := p.primary.URI("postgres"), p.standby.URI("postgres")
	n := newNode(t, "--slot-grace", "3s")
	refused(t, n, 1, []string{"--from-standby"}, "attach", standby)
	refused(t, n, 1, []string{"not a standby"}, "attach", primary, "--from-standby")
	refused(t, n, 2, []string{"only the standby's host"}, "attach", p.conninfo(), "--from-standby")
	refused(t, n, 1, []string{"full_page_writes on the primary"}, "attach", standby, "--from-standby", "--dry-run")
	reconfigure(t, p.primary, "full_page_writes", "on")
	eventually(t, "full_page_writes reaches the standby", func() (bool, string) {
		p.primary.MustSQL(t, "postgres", "checkpoint")
		awaitReplay(t, p.standby, p.primary)
		p.standby.MustSQL(t, "postgres", "checkpoint")
		r := n.Run(t.Context(), "attach", standby, "--from-standby", "--dry-run")
		return r.Code == 0, r.Stderr
	})
	p.primary.MustSQL(t, "postgres", "create table log (i int)")

	admin, _, err := newClient(t, n).Admin(t.Context())
	noError(t, err)
	replay := &pb.AttachRequest{Conninfo: standby, Kind: "replay"}
	for range 2 {
		_, err = admin.Attach(t.Context(), replay)
		noError(t, err)
		caughtUp(t, n, p.primary)
		detached, err := admin.Detach(t.Context(), &pb.DetachRequest{KeepData: true, OnlyReplay: true})
		if err != nil || len(detached.DroppedSlots) > 0 {
			t.Fatalf("detaching a replay: %v, %v", detached, err)
		}
	}
	n.Must(t, "attach", standby, "--from-standby", "--wait")
	if _, err := admin.Attach(t.Context(), replay); err == nil || !strings.Contains(err.Error(), "already has a history") {
		t.Errorf("a replay after a standby: %v", err)
	}
	caughtUp(t, n, p.primary)
	attach(t, n, p.primary)
	awaitQuery(t, p.standby, noEverpageSlots)

	p.cut()
	commit(t, p.primary, 1, 3)
	caughtUp(t, n, p.primary)
	n.Must(t, "attach", standby, "--from-standby")
	waitState(t, n, "waiting", "standby to catch up")
	awaitQuery(t, p.primary, noEverpageSlots)
	streamFrom(t, p.standby, p.primary)
	compareStopped(t, n, p.primary)
	onBranch(t, n, 1, 1)
	n.Must(t, "detach")
	awaitQuery(t, p.standby, noEverpageSlots)
}

func TestFromStandbyPromotedDuringBackup_Slow(t *testing.T) {
	t.Parallel()
	p, n := newPair(t, 15, nil), newNode(t)
	checkpointer, err := strconv.Atoi(p.standby.MustSQL(t, "postgres", "select pid from pg_stat_activity where backend_type = 'checkpointer'")[0][0])
	noError(t, err)
	noError(t, syscall.Kill(checkpointer, syscall.SIGSTOP))
	n.Must(t, "attach", p.standby.URI("postgres"), "--from-standby")
	awaitQuery(t, p.standby, "select phase like 'waiting for checkpoint%' from pg_stat_progress_basebackup")
	noError(t, n.Signal(syscall.SIGSTOP))
	noError(t, syscall.Kill(checkpointer, syscall.SIGCONT))
	awaitQuery(t, p.standby, "select backup_streamed > 0 from pg_stat_progress_basebackup")
	p.promote()
	noError(t, n.Signal(syscall.SIGCONT))
	compareStopped(t, n, p.primary)
	if !strings.Contains(n.Log(), "changed timelines during the base backup") {
		t.Errorf("the first base backup was not interrupted:\n%s", n.Log())
	}

	// Without the slots, it could be any primary.
	n.Kill9()
	noError(t, p.primary.StartAgain(t.Context()))
	p.primary.MustSQL(t, "postgres", "select pg_drop_replication_slot(slot_name) from pg_replication_slots")
	noError(t, n.StartAgain(t.Context()))
	waitState(t, n, "stopped", "without --from-standby")
	n.Must(t, "attach", p.primary.URI("postgres"))
	caughtUp(t, n, p.primary)
}
