package e2e

// This file tests that the nodes are the disk of the WAL of "everpage primary", however its server is configured.

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/primarytest"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

func TestNothingPassesWithoutAMajority_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 3)
	c := m.newAgent()
	c.Options = append(c.Options, forAllClients...)
	c.Args[slices.Index(c.Args, "--failover-after")+1] = "5m" // so that the server is not paused
	m.createOn(c)
	standby := m.startStandby(15, "")
	clients := ledger.NewClients(t.Context())
	defer clients.Stop()
	sent := m.startConsumer(clients)

	// The sessions read their catalogs now, which might need a flush later.
	observer := openSession(t, m.url())
	ask := func(sql string) (answer string) {
		noError(t, observer.QueryRow(withPatience(t), sql).Scan(&answer))
		return answer
	}
	const (
		flushing = "select count(*)::text from pg_stat_activity where wait_event ilike 'wal%' and query ~ '^(begin; )?insert'"
		progress = `select concat_ws(' ', (select count(*) from acks), (select count(*) from pg_prepared_xacts), pg_current_wal_flush_lsn(),
			(select count(*) from pg_stat_replication where sent_lsn > pg_current_wal_flush_lsn()))`
	)
	statements := []string{
		"insert into acks values (-1)",
		"insert into acks select -2 from set_config('synchronous_commit', 'local', true)",
		"begin; insert into acks values (-3); prepare transaction 'waiting'",
	}
	var writers []*pgx.Conn
	for range statements {
		conn := openSession(t, m.url())
		noError(t, m.ledger.Record(ledger.Insert)(withPatience(t), conn))
		writers = append(writers, conn)
	}
	eventually(t, "the consumer streams", func() (bool, string) {
		noError(t, m.ledger.Record(ledger.Insert)(withPatience(t), writers[0]))
		return len(sent.list()) > 0, ""
	})
	m.must("checkpoint")
	m.awaitStandby(standby)
	ask(flushing)
	ask(progress)

	m.nodes[1].Kill9()
	m.nodes[2].Kill9()
	before := ask(progress)
	confirmed := parseLSN(t, ask("select pg_current_wal_flush_lsn()::text"))
	outcomes := make(chan error, len(writers))
	for i, conn := range writers {
		go func() {
			_, err := conn.Exec(t.Context(), statements[i])
			outcomes <- err
		}()
	}
	awaitFlushes := func() {
		eventually(t, "all writers wait for a flush", func() (bool, string) {
			count := ask(flushing)
			return count == strconv.Itoa(len(writers)), count
		})
	}
	awaitFlushes()
	for _, conn := range writers[:2] {
		noError(t, conn.PgConn().CancelRequest(withPatience(t)))
	}
	waitReadable(t, m.nodes[0], confirmed+1) // the writers may be queued behind another flush
	awaitFlushes()

	isWaiting := func(c ledger.Commit) bool { return c.ID < 0 }
	if len(outcomes) > 0 {
		t.Fatalf("a writer has an answer: %v", <-outcomes)
	}
	if after := ask(progress); after != before {
		t.Errorf("rows, prepared transactions, flush position and senders beyond it: %s, but before the outage %s", after, before)
	}
	if slices.ContainsFunc(sent.list(), isWaiting) {
		t.Error("the consumer was sent a commit")
	}
	want(t, standby.URI("postgres"), fmt.Sprintf("select pg_last_wal_receive_lsn() <= '%s'", confirmed), "t")

	noError(t, m.nodes[1].StartAgain(t.Context()))
	for range writers {
		noError(t, <-outcomes)
	}
	m.must("commit prepared 'waiting'")
	m.awaitStandby(standby)
	want(t, standby.URI("postgres"), "select count(*) from acks where id < 0", "3")
	eventually(t, "the consumer is sent the commits", func() (bool, string) { return slices.ContainsFunc(sent.list(), isWaiting), "" })
}

// One node alone has a commit that was never confirmed. The standby must not get it through its restore_command.
func TestStandbyFetchesOnlyConfirmedWAL_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 3)
	holder := m.newAgent()
	holder.Args[slices.Index(holder.Args, "--failover-after")+1] = "10s" // so that the server is not paused
	m.createOn(holder)
	spare := m.addSpare()
	certificate := filepath.Join(sharedDirectory(t), "standby.pem")
	m.node().Must(t, "cert", "issue", "standby", "--role", "admin", "--out", certificate)
	noError(t, os.Chmod(certificate, 0o644))
	standby := m.startStandby(15, fmt.Sprintf(`%s wal fetch %%f "%%p" --server %s --tls-cert %s`, everpage, m.servers(), certificate))
	conn := openSession(t, m.url())
	_, err := conn.Exec(t.Context(), "insert into acks values (1)")
	noError(t, err)
	m.awaitStandby(standby)
	inserted := parseLSN(t, mustQuery(t, m.url(), "select pg_current_wal_insert_lsn()"))

	m.nodes[1].Kill9()
	m.nodes[2].Kill9()
	go func() { _, _ = conn.Exec(t.Context(), "insert into acks values (-1)") }() // it is never confirmed
	waitReadable(t, m.nodes[0], inserted+1)
	logged := len(textOfFile(t, standby.LogFile()))
	noError(t, holder.KillMachine())
	eventually(t, "the standby has tried its restore_command", func() (bool, string) {
		log := textOfFile(t, standby.LogFile())[logged:]
		return strings.Count(log, "could not connect to the primary") >= 2, log
	})
	if mustQuery(t, standby.URI("postgres"), "select count(*) from acks where id < 0") != "0" {
		t.Fatal("the standby has replayed the commit")
	}
	if end := m.followWAL(inserted - 8); end > inserted+1 { // as the SQL endpoint does for a standby
		t.Errorf("the WAL is streamed up to %s, but is confirmed only up to %s", end, inserted)
	}

	m.nodes[0].Kill9()
	noError(t, m.nodes[1].StartAgain(t.Context()))
	noError(t, m.nodes[2].StartAgain(t.Context()))
	m.awaitHolder(spare)
	want(t, m.url(), "select count(*) from acks where id < 0", "0")
	m.awaitStandby(standby)
}

// restartWith changes settings by ALTER SYSTEM, and has the holder start its server again.
func (m *managed) restartWith(c *primarytest.Agent, settings ...string) {
	for _, setting := range settings {
		m.must("alter system set " + setting)
	}
	m.must("select pg_reload_conf()")
	m.commitOn(m.url())
	noError(m.t, c.Stop())
	noError(m.t, c.Start())
	m.awaitHolder(c)
}

// writeHBA replaces the pg_hba.conf of an agent's server, and has it reloaded.
func (m *managed) writeHBA(c *primarytest.Agent, content string) {
	noError(m.t, os.WriteFile(filepath.Join(c.Home(), "data", "pg_hba.conf"), []byte(content), 0o600))
	noError(m.t, syscall.Kill(m.postmasterOf(c), syscall.SIGHUP))
}

// heldLoad commits in sessions that were opened before the server stopped admitting any.
type heldLoad struct {
	*managed
	ended atomic.Int32 // sessions
}

func (m *managed) startHeldLoad() *heldLoad {
	l := &heldLoad{managed: m}
	ctx, cancel := context.WithCancel(m.t.Context())
	var running sync.WaitGroup
	m.t.Cleanup(running.Wait)
	m.t.Cleanup(cancel)
	for _, url := range []string{m.url(), m.url() + commitLocally} {
		conn := openSession(m.t, url)
		running.Go(func() {
			defer l.ended.Add(1)
			held := func(context.Context) (*pgx.Conn, error) { return conn, nil }
			_ = ledger.Session(ctx, held, 5*time.Millisecond, m.ledger.Record(ledger.Insert)) // it ends with its server
		})
	}
	return l
}

func (l *heldLoad) awaitCommits() {
	l.t.Helper()
	awaitCommits(l.t, &l.ledger, 20)
	if l.ended.Load() > 0 {
		l.t.Fatal("a session has ended")
	}
}

// failOverInOutage restarts all nodes, which must get the WAL again. It then kills them, lets the clients try for as long as the
// server runs, and kills the holder's machine. It returns once the nodes follow a spare.
func (l *heldLoad) failOverInOutage(holder *primarytest.Agent) (successor *primarytest.Agent) {
	startNodes := func() {
		for _, n := range l.nodes {
			noError(l.t, n.StartAgain(l.t.Context()))
		}
	}
	l.awaitCommits()
	l.killNodes()
	startNodes()
	l.awaitCommits()

	successor = l.addSpare()
	l.awaitCommits()
	const paused, continued = "the server is paused", "the server continues"
	l.killNodes()
	eventually(l.t, paused, func() (bool, string) {
		log := holder.Log()
		return strings.LastIndex(log, paused) > strings.LastIndex(log, continued), ""
	})
	noError(l.t, holder.KillMachine())
	startNodes()
	l.awaitView("the spare has taken over", func(v *pb.PrimaryView) bool { return v.Holder.GetAddress() == successor.Address && v.Followed != "" })
	return successor
}

func TestPromiseWithAllConnectionsInUse_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 3)
	holder := m.create()
	m.restartWith(holder, "max_connections = 10")
	load := m.startHeldLoad()
	var idle []*pgx.Conn
	eventually(t, "all connections are in use", func() (bool, string) {
		conn, err := pgx.Connect(withPatience(t), m.url())
		if err == nil {
			t.Cleanup(func() { _ = conn.Close(context.Background()) }) // its server is gone
			idle = append(idle, conn)
		}
		return len(idle) == 8, fmt.Sprint(len(idle), " are idle; ", err)
	})
	_, err := pgx.Connect(withPatience(t), m.url())
	wantText(t, fmt.Sprint(err), "too many clients")
	load.failOverInOutage(holder)
	m.wantLedger()
}

func TestPromiseWithNobodyAdmitted_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 3)
	holder := m.create()
	admitting := textOfFile(t, filepath.Join(holder.Home(), "data", "pg_hba.conf"))
	load := m.startHeldLoad()
	m.writeHBA(holder, "local all all reject\nhost all,replication all all reject\n")
	eventually(t, "nobody is admitted", func() (bool, string) {
		conn, err := pgx.Connect(withPatience(t), m.url())
		if err == nil {
			noError(t, conn.Close(t.Context()))
		}
		return strings.Contains(fmt.Sprint(err), "rejects connection"), fmt.Sprint(err)
	})
	successor := load.failOverInOutage(holder)
	m.awaitLog(successor, "ready to accept connections")
	m.writeHBA(successor, admitting)
	m.wantLedger()
}

// PostgreSQL keeps its previous rules if the file is empty, but does not start with it.
func TestPromiseWithEmptyHBA_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	holder := m.create()
	admitting := textOfFile(t, filepath.Join(holder.Home(), "data", "pg_hba.conf"))
	load := m.startHeldLoad()
	m.writeHBA(holder, "")
	m.awaitLog(holder, "contains no entries")
	successor := load.failOverInOutage(holder)
	m.awaitLog(successor, "ready to accept connections")
	m.writeHBA(successor, admitting)
	m.wantLedger()
}

func TestPromiseWithoutWALSenders_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 3)
	holder := m.create()
	m.restartWith(holder, "max_wal_senders = 0", "max_replication_slots = 0")
	want(t, m.url(), "show max_wal_senders", "0")
	m.startHeldLoad().failOverInOutage(holder)
	m.wantLedger()
	m.commitOn(m.url())
}

func TestPromiseWithWeakSettings_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	holder := m.create()
	const settings = `select string_agg(setting, ',' order by name) from pg_settings
		where name in ('fsync', 'synchronous_standby_names', 'wal_level', 'wal_sync_method')`
	const forced = "on,,replica,fdatasync"
	m.restartWith(holder, "fsync = off", "wal_sync_method = open_datasync", "synchronous_standby_names = 'absent'", "wal_level = minimal", "max_wal_senders = 0")
	want(t, m.url(), settings, forced)
	shows(t, m.node(), 1, "doctor", "^WARNING failover: .*its configuration says minimal")

	// With minimal, this table would be synced instead of logged.
	m.must("create table log as select generate_series(1, 100000) i")
	m.startHeldLoad().failOverInOutage(holder)
	m.wantLedger()
	want(t, m.url(), countLog, "100000")
	want(t, m.url(), settings, forced)
}

// followWAL returns how far the WAL of the first directory is streamed within a second.
func (m *managed) followWAL(from pg.LSN) pg.LSN {
	client, err := m.node().Client()
	noError(m.t, err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(m.t.Context(), time.Second)
	defer cancel()
	_, _, err = client.FollowWAL(ctx, 2, from, func(at pg.LSN, piece []byte) error {
		from = at + pg.LSN(len(piece))
		return nil
	})
	if ctx.Err() == nil {
		m.t.Fatal(err)
	}
	return from
}

// A worker that restarts would confirm the asynchronous commits of its predecessor, and a successor would never get those rows.
func TestSubscriptionConfirmsOnlyWhatTheNodesHave_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	c := m.newAgent()
	c.Options = append(c.Options, "-c", "wal_retrieve_retry_interval=100ms")
	c.Args[slices.Index(c.Args, "--failover-after")+1] = "5m" // so that the server is not paused
	m.createOn(c)
	const table = "create table published (id serial primary key)"
	publisher := pgtest.New(t, pgtest.Config{Settings: map[string]string{"wal_level": "logical", "wal_sender_timeout": "2s"}})
	publisher.MustSQL(t, "postgres", table, "create publication everything for table published")
	m.must(table, "create subscription everything connection '"+publisher.URI("postgres")+"' publication everything")
	observer := openSession(t, m.url())
	// publish returns a condition for the publisher's slot.
	publish := func(rows int) (isConfirmed string) {
		publisher.MustSQL(t, "postgres", "insert into published default values")
		lsn, err := publisher.CurrentLSN(t.Context())
		noError(t, err)
		eventually(t, "the row is applied", func() (bool, string) {
			var count int
			noError(t, observer.QueryRow(withPatience(t), "select count(*) from published").Scan(&count))
			return count == rows, ""
		})
		publisher.MustSQL(t, "postgres", "select pg_terminate_backend(active_pid) from pg_replication_slots")
		return "select confirmed_flush_lsn >= '" + lsn + "' from pg_replication_slots where slot_name = 'everything'"
	}
	for rows := 1; rows <= 3; rows++ { // which also caches all pages that a worker needs
		noError(t, publisher.WaitTrue(withPatience(t), publish(rows)))
	}

	m.killNodes()
	isConfirmed := publish(4)
	noError(t, retry.Sleep(t.Context(), 4*time.Second))
	want(t, publisher.URI("postgres"), isConfirmed, "f")
	noError(t, m.nodes[0].StartAgain(t.Context()))
	noError(t, publisher.WaitTrue(withPatience(t), isConfirmed))
}
