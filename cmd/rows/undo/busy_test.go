package undo_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/undo/plan"
	"everpage/deploy/test/recording"
	"everpage/wal/pg"
)

// stage is a recorded primary on which undos are prepared first, and run later.
type stage struct {
	*testing.T
	*recording.Recording
}

func (s stage) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// connect opens a session, and runs statements in it.
func (s stage) connect(sql string) *pgconn.PgConn {
	s.Helper()
	conn, err := pgconn.Connect(s.Context(), s.Primary.URI(recording.Database))
	s.must(err)
	s.Cleanup(func() { conn.Close(context.Background()) })
	s.exec(conn, "set lock_timeout = '5min';"+sql)
	return conn
}

func (s stage) exec(conn *pgconn.PgConn, sql string) {
	s.Helper()
	s.must(conn.Exec(s.Context(), sql).Close())
}

func (s stage) plan(o undoOptions, accidents ...recording.Commit) *planned {
	s.Helper()
	var xids []pg.TransactionID
	for _, accident := range accidents {
		xids = append(xids, accident.XID)
	}
	now := s.Commit("select pg_logical_emit_message(true, 'test', '')").Position
	source := &rowchange.Source{Pages: s.Pages, Clone: s.Clone}
	set, err := source.Select(s.Context(), rowchange.Selection{Branch: now.Branch, XIDs: xids})
	s.must(err)
	outline, err := plan.NewOutline(s.Context(), source, now, set)
	s.must(err)
	o.Wait = time.Minute
	o.Limit = -1
	plan, err := readPlan(s.Context(), outline, o)
	s.must(err)
	s.Cleanup(func() { plan.Close() })
	return plan
}

// apply takes conflicts that stop the undo for an error.
func (s stage) apply(plan *planned, conn *pgconn.PgConn) error {
	defer conn.Close(s.Context())
	program, err := plan.Prepare(s.Context(), conn)
	if err != nil {
		return err
	}
	report, err := program.Apply(s.Context(), conn)
	if err != nil {
		return err
	}
	defer report.Close()
	if !report.Blocked() {
		return nil
	}
	var text strings.Builder
	return errors.Join(report.Print(&text), errors.New(text.String()))
}

func (s stage) scriptText(plan *planned) string {
	s.Helper()
	program, err := plan.Prepare(s.Context(), s.connect(""))
	s.must(err)
	var script strings.Builder
	s.must(program.WriteScript(&script))
	return script.String()
}

// script returns a function that runs the plan's script.
func (s stage) script(plan *planned) func() error {
	s.Helper()
	script := s.scriptText(plan)
	return func() error {
		_, err := s.Primary.Psql(s.Context(), recording.Database, "set lock_timeout = '5min';\n"+script, nil)
		return err
	}
}

// untilWaiting starts an undo, and returns when it has been waiting for a lock for longer than an attempt does.
func (s stage) untilWaiting(run func() error) <-chan error {
	s.Helper()
	done := make(chan error, 1)
	go func() { done <- run() }()
	s.must(s.Primary.WaitTrue(s.Context(), "select exists (select from pg_locks where waitstart < clock_timestamp() - interval '100ms')"))
	return done
}

func (s stage) wantRows(from, want string) {
	s.Helper()
	if got := s.Primary.MustSQL(s, recording.Database, sortedRows(from))[0][0]; got != want {
		s.Errorf("%s has %s, want %s", from, got, want)
	}
}

func (s stage) wantError(err error, text string) {
	s.Helper()
	if !strings.Contains(fmt.Sprint(err), text) {
		s.Errorf("got the error %v, want %q", err, text)
	}
}

// The application holds one lock, and asks for another while the undo waits.
func TestUndoWaitsWithoutLocks(t *testing.T) {
	r := recording.New(t)
	for name, c := range map[string]struct {
		accident, first, second, from, want string
		script                              bool
	}{
		"transfer": {
			accident: "update t set v = 0", first: "update t set w = 1 where id = 3", second: "update t set w = 2 where id = 1; insert into log values (7)",
			from: "t", want: "(1,10,2) (2,20,) (3,,1)",
		},
		"audit in a script": {
			accident: "update t set v = 0; insert into log values (1)", first: "select from t where id = 3 for update", second: "insert into log values (7)",
			from: "log", want: "(7)", script: true,
		},
		"new children": {
			accident: "insert into t values (4), (5), (6)", first: "insert into c values (6, 6)", second: "insert into c values (4, 4)",
			from: "t where id > 3", want: "(4,,) (6,,)",
		},
		"taken key": {
			accident: "delete from c", first: "insert into c values (3, null)", second: "insert into c values (1, null)", from: "c", want: "(1,) (2,2) (3,)",
		},
		"objects": {
			accident: "alter table t drop v; alter table log drop n", first: "update t set w = 1", second: "table log", from: "t", want: "(1,1,10) (2,1,20) (3,1,)",
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := stage{t, r}
			s.Commit("drop table if exists t, c, log; create table log (n int);" + threeRows + children + "; alter table t add w int")
			plan := s.plan(undoOptions{Merge: true, SkipConflicts: true}, s.Commit(c.accident))
			conn := s.connect("")
			run := func() error { return s.apply(plan, conn) }
			if c.script {
				run = s.script(plan)
			}
			application := s.connect("begin; set deadlock_timeout = 1;" + c.first)
			done := s.untilWaiting(run)
			s.exec(application, c.second+"; commit")
			s.must(<-done)
			s.wantRows(c.from, c.want)
		})
	}
}

func TestWrittenSincePlan_Slow(t *testing.T) {
	s := stage{t, recording.New(t, threeRows+`alter table t add w int; create domain positive int check (value > 0);
		create table d (id int primary key, v positive, w int); insert into d values (1, 1), (2, 2), (3, 3); create table log as select 1 n`)}
	plan := s.plan(undoOptions{Merge: true}, s.Commit("update t set v = 0; alter table d drop v"))
	script := s.script(plan)
	application := s.connect("set synchronous_commit = off; update t set v = 1 where id = 2")
	s.exec(application, `update t set v = 0, w = 1; delete from t where id = 1; insert into t values (1, 0, 9);
		update d set w = 1 where id = 2; delete from d where id = 1; insert into d values (1, 9)`)
	s.wantError(script(), "may be another row")
	plan.SkipConflicts = true
	s.must(s.apply(plan, s.connect("")))
	s.wantRows("t", "(1,0,9) (2,0,1) (3,,1)")
	s.wantRows("d", "(1,9,) (2,1,2) (3,,3)")

	script = s.script(s.plan(undoOptions{}, s.Commit("delete from log")))
	s.must(script())
	s.wantError(script(), "wrote an equal row")

	plan = s.plan(undoOptions{}, s.Commit("delete from t where id = 1"))
	s.Commit("alter table t alter id type int using id + 10")
	s.wantError(s.apply(plan, s.connect("")), "has been altered")
}

// Two tables and a sequence are never free, and the application takes them in both orders.
func TestUndoOfTablesInConstantUse_Slow(t *testing.T) {
	s := stage{t, recording.New(t, "create table a (n serial); create table b (n int); insert into a values (1000000); insert into b values (0)")}
	plan := s.plan(undoOptions{}, s.Commit("delete from a; delete from b"))
	running, stop := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop()
	const pause = "; select pg_sleep(0.02);"
	for _, sql := range []string{
		"insert into a default values" + pause, "insert into b values (1)" + pause, "insert into b values (1)" + pause,
		"select nextval('a_n_seq')" + pause + "insert into a values (lastval())",
	} {
		conn := s.connect("")
		clients.Go(func() {
			for running.Err() == nil {
				if err := conn.Exec(t.Context(), sql).Close(); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	s.must(s.apply(plan, s.connect("")))
	s.wantRows("a, b where a.n = 1000000 and b.n = 0 and nextval('a_n_seq') > 1000000", "(1000000,0)")
}

// stallingConn stops before it sends COMMIT.
type stallingConn struct {
	net.Conn
	stalled, resume chan struct{}
}

func (c stallingConn) Write(b []byte) (int, error) {
	if strings.HasSuffix(string(b), "COMMIT\x00") {
		close(c.stalled)
		<-c.resume
	}
	return c.Conn.Write(b)
}

func TestStalledUndoLosesLocks_Slow(t *testing.T) {
	s := stage{t, recording.New(t, threeRows)}
	plan := s.plan(undoOptions{}, s.Commit("update t set v = 0"))
	config, err := pgconn.ParseConfig(s.Primary.URI(recording.Database))
	s.must(err)
	config.RuntimeParams["idle_in_transaction_session_timeout"] = "2s"
	stall := stallingConn{stalled: make(chan struct{}), resume: make(chan struct{})}
	config.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		return stallingConn{conn, stall.stalled, stall.resume}, err
	}
	conn, err := pgconn.ConnectConfig(t.Context(), config)
	s.must(err)
	done := make(chan error, 1)
	go func() { done <- s.apply(plan, conn) }()
	select {
	case <-stall.stalled:
	case err := <-done:
		t.Fatalf("the undo has ended: %v", err)
	}
	s.connect("set lock_timeout = '1min'; update t set v = 1 where id = 1")
	close(stall.resume)
	s.wantError(<-done, "COMMIT failed")
	s.wantRows("t", "(1,1) (2,0) (3,0)")

	// The node receives no more WAL.
	sender, err := strconv.Atoi(s.Primary.MustSQL(t, recording.Database, "select pid from pg_stat_replication")[0][0])
	s.must(err)
	s.must(syscall.Kill(sender, syscall.SIGSTOP))
	defer func() { s.must(syscall.Kill(sender, syscall.SIGCONT)) }()
	plan.Wait = 100 * time.Millisecond
	s.wantError(s.apply(plan, s.connect("")), "released the locks")
}

// idlingConn lets the server's idle timeout expire in place of sending the ROLLBACK that releases the locks.
type idlingConn struct {
	net.Conn
	locked bool
}

func (c *idlingConn) Write(b []byte) (int, error) {
	c.locked = c.locked || strings.Contains(string(b), "SAVEPOINT everpage_matched")
	if c.locked && strings.HasSuffix(string(b), "ROLLBACK\x00") {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func TestStalledRollback_Slow(t *testing.T) {
	s := stage{t, recording.New(t, threeRows)}
	plan := s.plan(undoOptions{}, s.Commit("update t set v = 0"))
	s.Commit("update t set v = 7")
	config, err := pgconn.ParseConfig(s.Primary.URI(recording.Database))
	s.must(err)
	config.RuntimeParams["idle_in_transaction_session_timeout"] = "2s"
	config.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		return &idlingConn{Conn: conn}, err
	}
	conn, err := pgconn.ConnectConfig(t.Context(), config)
	s.must(err)
	err = s.apply(plan, conn)
	s.wantError(err, "nothing was written: ")
	s.wantError(err, "Try again")
}
