package e2e

// This file has the ways in which a client of "everpage primary" can learn of a commit.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/pgtest"
	"everpage/wal/retry"
)

// forAllClients are the options of a primary that has prepared transactions and logical consumers.
var forAllClients = []string{"-c", "wal_level=logical", "-c", "max_prepared_transactions=10"}

const (
	commitLocally = "&synchronous_commit=local" // for a URL
	// clientTimeout ends the wait for a server that may have fallen silent.
	clientTimeout = 5 * time.Second
)

// sightings is a set of the ledger's rows that clients have read, or were sent. The zero value is empty.
type sightings struct {
	mu      sync.Mutex
	commits map[ledger.Commit]bool
}

func (s *sightings) add(c ledger.Commit) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.commits == nil {
		s.commits = map[ledger.Commit]bool{}
	}
	s.commits[c] = true
}

func (s *sightings) list() []ledger.Commit {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.commits))
}

// readNewest is a ledger.Step.
func (s *sightings) readNewest(ctx context.Context, conn *pgx.Conn) error {
	rows, err := conn.Query(ctx, "select id, xmin::text from acks order by id desc limit 30")
	if err != nil {
		return err
	}
	var c ledger.Commit
	_, err = pgx.ForEachRow(rows, []any{&c.ID, &c.Receipt}, func() error {
		s.add(c)
		return nil
	})
	return err
}

// canceled returns a transaction that is canceled again and again while it runs. As with JDBC, it counts if it succeeds anyway.
func canceled(tx ledger.Transaction) ledger.Transaction {
	return func(ctx context.Context, conn *pgx.Conn, c *ledger.Commit) error {
		running, finish := context.WithCancel(ctx)
		var canceling sync.WaitGroup
		defer canceling.Wait()
		defer finish()
		canceling.Go(func() {
			for pause := rand.N(20 * time.Millisecond); retry.Sleep(running, pause) == nil; pause = 200 * time.Millisecond {
				requesting, cancel := context.WithTimeout(ctx, time.Second)
				_ = conn.PgConn().CancelRequest(requesting) // the server may be gone
				cancel()
			}
		})
		return tx(ctx, conn, c)
	}
}

const consumerSlot = "consumer"

// consume is a ledger.Step for a logical replication connection. It records each row as soon as it is sent, and ends only with
// an error.
func (s *sightings) consume(ctx context.Context, client *pgx.Conn) error {
	conn := client.PgConn()
	if err := startDecoding(ctx, conn); err != nil {
		return err
	}
	var xid string
	for {
		data, err := receiveDecoded(ctx, conn)
		if err != nil {
			return err
		}
		if begun, isBegin := strings.CutPrefix(data, "BEGIN "); isBegin {
			xid = begun
		}
		c := ledger.Commit{Receipt: xid}
		if _, err := fmt.Sscanf(data, "table public.acks: INSERT: id[integer]:%d", &c.ID); err == nil {
			s.add(c)
		}
	}
}

// startDecoding creates the slot unless it exists.
func startDecoding(ctx context.Context, conn *pgconn.PgConn) error {
	const duplicateObject = "42710"
	ctx, cancel := context.WithTimeout(ctx, clientTimeout)
	defer cancel()
	options := pglogrepl.CreateReplicationSlotOptions{Mode: pglogrepl.LogicalReplication, SnapshotAction: "NOEXPORT_SNAPSHOT"}
	_, err := pglogrepl.CreateReplicationSlot(ctx, conn, consumerSlot, "test_decoding", options)
	if refusal, isRefusal := errors.AsType[*pgconn.PgError](err); err != nil && (!isRefusal || refusal.Code != duplicateObject) {
		return err
	}
	return pglogrepl.StartReplication(ctx, conn, consumerSlot, 0, pglogrepl.StartReplicationOptions{Mode: pglogrepl.LogicalReplication})
}

// receiveDecoded returns the next line of test_decoding, or "" after it has confirmed a keepalive.
func receiveDecoded(ctx context.Context, conn *pgconn.PgConn) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, clientTimeout)
	defer cancel()
	message, err := conn.ReceiveMessage(ctx)
	if err != nil {
		return "", err
	}
	copied, isData := message.(*pgproto3.CopyData)
	if !isData {
		return "", fmt.Errorf("the stream has ended with %+v", message)
	}
	if copied.Data[0] == pglogrepl.XLogDataByteID {
		data, err := pglogrepl.ParseXLogData(copied.Data[1:])
		return string(data.WALData), err
	}
	keepalive, err := pglogrepl.ParsePrimaryKeepaliveMessage(copied.Data[1:])
	if err != nil {
		return "", err
	}
	return "", pglogrepl.SendStandbyStatusUpdate(ctx, conn, pglogrepl.StandbyStatusUpdate{WALWritePosition: keepalive.ServerWALEnd})
}

// startConsumer returns the rows that a logical consumer is sent.
func (m *managed) startConsumer(clients *ledger.Clients) *sightings {
	sent := &sightings{}
	clients.Go(ledger.Dial(m.url()+"&replication=database"), 0, sent.consume)
	return sent
}

// startStandby runs a stock server on a plain directory, which streams from whichever copy is the holder.
func (m *managed) startStandby(major int, restoreCommand string) *pgtest.Server {
	t := m.t
	m.admitStandbys()
	m.must("checkpoint")
	m.awaitReadable()
	dir := filepath.Join(sharedDirectory(t), "standby")
	m.node().Must(t, "restore", dir, "--standby", "--quiet")
	trustLoopback(t, dir)
	return openServer(t, dir, pgtest.Config{Major: major, Dir: dir + ".server", Settings: map[string]string{
		"primary_conninfo": strings.ReplaceAll(m.url(), "+", "%20"), "restore_command": restoreCommand,
		"wal_receiver_timeout": "5s", "wal_retrieve_retry_interval": "500ms", "max_prepared_transactions": "10", "shared_buffers": "16MB",
	}})
}

// awaitStandby waits until a standby streams the primary's timeline, and has replayed all that is flushed now.
func (m *managed) awaitStandby(standby *pgtest.Server) {
	m.t.Helper()
	const askPrimary = `select format('select received_tli = %s and pg_last_wal_replay_lsn() >= %L from pg_stat_wal_receiver',
		('x' || left(pg_walfile_name(lsn), 8))::bit(32)::int, lsn) from pg_current_wal_flush_lsn() lsn`
	askStandby := m.awaitAnswer(askPrimary)
	eventually(m.t, "the standby follows the primary", func() (bool, string) {
		if !standby.Running() {
			m.t.Fatalf("the standby has exited:\n%s", standby.LogTail())
		}
		got, err := standby.Value(withPatience(m.t), "postgres", askStandby)
		return got == "t", fmt.Sprint(askStandby, ": ", got, err, "\n", standby.LogTail())
	})
}

// awaitAnswer repeats a query until the primary answers.
func (m *managed) awaitAnswer(sql string) (answer string) {
	m.t.Helper()
	eventually(m.t, "the primary answers "+sql, func() (bool, string) {
		ctx, cancel := context.WithTimeout(m.t.Context(), clientTimeout)
		defer cancel()
		var err error
		answer, err = pgtest.Query(ctx, m.url(), sql)
		return err == nil, fmt.Sprint(err)
	})
	return answer
}

// openSession returns a session that lasts as long as the test.
func openSession(t *testing.T, url string) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(withPatience(t), url)
	noError(t, err)
	t.Cleanup(func() { _ = conn.PgConn().Conn().Close() }) // a goroutine may still be using it
	return conn
}
