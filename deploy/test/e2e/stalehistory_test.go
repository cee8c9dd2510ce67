package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"everpage/deploy/test/pgtest"
)

func TestStandbyLag_Slow(t *testing.T) {
	t.Parallel()
	shortenTimers(t)
	n, a, config := newNode(t), ancestryScene{T: t}, pgtest.Config{Settings: primarySettings()}
	s := undoScene{T: t, node: n, primary: pgtest.New(t, config), database: "postgres"}
	s.commit(`create table t (id int primary key, v int, w int); insert into t values (1, 10, 0);
		create role plain login replication; grant all on t to plain; grant set on parameter session_replication_role to plain`)
	standby := a.server(s.primary.Standby(t.Context(), "standby", config))
	set := func(setting string) {
		standby.MustSQL(t, "postgres", "alter system set "+setting, "select pg_reload_conf()")
	}
	n.Must(t, "attach", standby.URI("postgres"), "--from-standby", "--wait", "--quiet")
	set("recovery_min_apply_delay = '1h'")
	home := newCloneHome(t, n).Dir
	undo := func(xid, into, flag string) []string {
		return []string{"undo", xid, "--clones", home, "--into", into, "--apply", flag}
	}
	xid := s.commit("update t set v = 0")
	s.commit("update t set v = v + 1")
	caughtUp(t, n, s.primary)
	healthy(t, n, "with an apply delay")
	refused(t, n, 1, []string{"names a standby"}, undo(xid, standby.URI("postgres"), "--merge")...)
	if out := n.Must(t, undo(xid, conninfoAs(s.primary.Port(), "plain", "postgres"), "--add-back=t.v")...); strings.Contains(out, "may lack") {
		t.Error(out)
	}
	s.wantRows("t", "(1,11,0)")
	wantText(t, n.Must(t, "status"), "stream; received up to", "last commit")
	dir := filepath.Join(t.TempDir(), "copy")
	wantText(t, n.Must(t, "restore", dir), "recovery_min_apply_delay is commented out")
	if _, err := os.Stat(filepath.Join(dir, "standby.signal")); err == nil {
		t.Error("the restore has the standby's signal file")
	}

	// A stopped WAL sender looks like a silent network. The undo notices it before the standby does.
	xid = s.commit("update t set v = 0")
	caughtUp(t, n, s.primary)
	sender, err := strconv.Atoi(mustQuery(t, s.primary.URI("postgres"), "select pid from pg_stat_replication"))
	noError(t, err)
	noError(t, syscall.Kill(sender, syscall.SIGSTOP))
	defer func() { noError(t, syscall.Kill(sender, syscall.SIGCONT)) }()
	s.commit("delete from t; insert into t values (1, 0, 99)")
	refused(t, n, 7, nil, undo(xid, s.primary.URI("postgres"), "--merge")...)
	set("wal_receiver_timeout = '1s'") // the apply delay then keeps it from reconnecting
	diagnosed(t, n, "primary", "standby is not receiving WAL")
	refused(t, n, 0, []string{"standby is not receiving WAL", "may lack commits after"}, "changes")

	n.Must(t, "attach", conninfoAs(standby.Port(), "plain", "postgres"), "--from-standby", "--wait", "--quiet")
	refused(t, n, 0, []string{"standby is not receiving WAL"}, "changes")
	set("wal_receiver_timeout = '1min'")
	set("recovery_min_apply_delay = 0")
	healthy(t, n, "after the standby has reconnected")
	wantText(t, n.Run(t.Context(), "doctor").Stdout, "GRANT pg_read_all_stats")
	standby.MustSQL(t, "postgres", "select pg_promote()")
	xid = mustQuery(t, standby.URI("postgres"), "select pg_current_xact_id()::xid")
	n.Must(t, "lsn", "--xid", xid)
	healthy(t, n, "after its promotion")
}

// A detached history is what an import leaves: production has later work, and has recycled the accident's WAL.
func TestUndoFromDetachedHistory_Slow(t *testing.T) {
	t.Parallel()
	n, a, config := newNode(t), ancestryScene{T: t}, pgtest.Config{Settings: primarySettings()}
	s := undoScene{T: t, node: n, primary: pgtest.New(t, config), database: "postgres"}
	s.commit(`create table t (id int primary key, v int, w int); insert into t values (1, 10, 0), (2, 20, 0);
		create table d (like t including all); insert into d table t; create table log as table t; create table cold (v int);
		create domain positive int check (value > 0); alter table d alter v type positive; -- adding it rewrites the table
		create table c (id int primary key references t); insert into c values (1), (2);
		create table p (like d including all); insert into p values (1, null), (2, 5);
		create table k (id int primary key references p); insert into k values (1);
		create table f (id int references d); insert into f values (1)`)
	home, production := newCloneHome(t, n).Dir, s.primary.URI("postgres")
	noError(t, s.primary.Basebackup(t.Context(), filepath.Join(home, ".copy")))
	copied := a.server(pgtest.Open(t.Context(), filepath.Join(home, ".copy"), config))
	attach(t, n, s.primary)
	keyless, children := s.commit("delete from log"), s.commit("delete from c")
	updated, dropped := s.commit("update t set v = 0"), s.commit("alter table d drop v")
	unchained := s.commit("alter table f drop constraint f_id_fkey")
	rewriting := s.commit("delete from k; alter table p drop v")
	s.commit("insert into cold values (1)")
	caughtUp(t, n, s.primary)
	n.Must(t, "detach")
	s.commit("update t set w = 1 where id = 1; delete from d where id = 1; insert into d values (1, 99)")
	s.commit("delete from p where id = 1; insert into p values (1, 99)")
	a.overtake(copied.URI("postgres"), deletion{xid: dropped, lsn: mustQuery(t, production, "select pg_current_wal_lsn()")})
	for _, server := range []*pgtest.Server{s.primary, copied} {
		server.MustSQL(t, "postgres", "alter system set wal_keep_size = 0", "select pg_reload_conf(), pg_switch_wal()",
			"checkpoint", "select pg_switch_wal()", "checkpoint")
	}
	undo := func(xid string, code int, text string, more ...string) {
		t.Helper()
		r := n.Run(t.Context(), slices.Concat([]string{"undo", xid, "--clones", home}, s.into(more...))...)
		wantText(t, fmt.Sprintf("%s%sexit code %d", r.Stdout, r.Stderr, r.Code), text, fmt.Sprint("exit code ", code))
	}
	refused(t, n, 1, []string{"nor its pages"}, "undo", keyless, "--clones", home, "--into", copied.URI("postgres"), "--apply", "--timeout", "5s")
	undo(keyless, 0, "note: no primary is attached, so the result may lack commits after")
	undo(keyless, 7, "wrote an equal row", "--trust-keys")
	s.wantRows("log", "(1,10,0) (2,20,0)")
	s.commit("update log set w = 1")
	undo(keyless, 1, "If it has not run, add --trust-keys")
	undo(keyless, 1, "has already inserted rows", "--trust-keys")
	s.primary.MustSQL(t, "postgres", "select pg_replication_origin_drop(roname) from pg_replication_origin")
	undo(keyless, 0, "2 rows written", "--trust-keys")
	undo(unchained, 1, "may be another row")
	undo(unchained, 0, "f_id_fkey", "--trust-keys")
	undo(rewriting, 1, "may be another row")
	undo(children, 1, "--trust-keys")
	undo(children, 0, "2 rows written", "--trust-keys")
	s.commit("delete from c where id = 2")
	undo(children, 1, "may have run already", "--trust-keys")
	undo(updated, 7, "--merge --trust-keys")
	undo(updated, 0, "2 rows written", "--merge", "--trust-keys")
	s.wantRows("t", "(1,10,1) (2,20,0)")
	refused(t, n, 1, []string{"--trust-keys"}, "rescue", "d", "--column", "v", "--xid", dropped, "--before", "--clones", home, "--into", production)
	undo(dropped, 0, "after the history's end", "--skip-conflicts")
	s.wantRows("d", "(1,99,) (2,0,20)")
}
