//go:build long

package e2e

// This file has the load of a failoverSite, and checks that each successor has all that a client has learned.

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/primarytest"
)

const (
	loadPause      = 20 * time.Millisecond
	sentToConsumer = "sent to the logical consumer"
)

// failoverLoad is the clients of a failoverSite, and the stock servers beside it.
type failoverLoad struct {
	*failoverSite
	clients   *ledger.Clients
	publisher *pgtest.Server
	files     *filesLoad
	standby   *pgtest.Server // nil without page images, which a standby needs

	prepared sightings             // whose PREPARE TRANSACTION was confirmed
	learned  map[string]*sightings // by the way in which a client has learned of them
	counts   map[string]int        // of learned, at the last check
}

func (s *failoverSite) startFullLoad() *failoverLoad {
	l := &failoverLoad{failoverSite: s, clients: ledger.NewClients(s.t.Context()), learned: map[string]*sightings{}, counts: map[string]int{}}
	s.t.Cleanup(l.clients.Stop)
	l.files = s.startFilesLoad(l.clients)
	s.must("select pg_create_logical_replication_slot('" + consumerSlot + "', 'test_decoding')")
	if mustQuery(s.t, s.url(), showImages) == "on" {
		l.standby = s.startStandby(s.major, s.restoreCommand())
		l.clients.Go(ledger.Dial(l.standby.URI("postgres")), loadPause, l.watch("read on the standby").readNewest)
	}
	l.subscribe()
	l.write("confirmed", s.url(), count)
	l.write("confirmed with synchronous_commit = local", s.url()+commitLocally, count)
	l.write("confirmed to a client that cancels", s.url(), canceled(count))
	l.write("confirmed by COMMIT PREPARED", s.url(), l.commitInTwoPhases)
	read := l.watch("read on a primary")
	for _, c := range s.agents { // each keeps its connection for as long as it can
		l.clients.Go(ledger.Dial(primarytest.URL(c)), loadPause, s.readLast)
		l.clients.Go(ledger.Dial(primarytest.URL(c)), loadPause, read.readNewest)
	}
	l.learned[sentToConsumer] = s.startConsumer(l.clients)
	return l
}

func (l *failoverLoad) watch(way string) *sightings {
	l.learned[way] = &sightings{}
	return l.learned[way]
}

func (l *failoverLoad) write(way, url string, tx ledger.Transaction) {
	confirmed := l.watch(way)
	l.clients.Go(ledger.Dial(url), loadPause, l.ledger.Record(func(ctx context.Context, conn *pgx.Conn, c *ledger.Commit) error {
		if err := tx(ctx, conn, c); err != nil {
			return err
		}
		confirmed.add(*c)
		return nil
	}))
}

// count is a ledger.Transaction that also increments a counter, so that the counters add up to the rows of the ledger.
func count(ctx context.Context, conn *pgx.Conn, c *ledger.Commit) error {
	const sql = `with counted as (update counters set n = n + 1 where id = $2)
		insert into acks values ($1) returning xmin::text`
	ctx, cancel := context.WithTimeout(ctx, clientTimeout)
	defer cancel()
	return conn.QueryRow(ctx, sql, c.ID, 1+rand.IntN(siteCounters)).Scan(&c.Receipt)
}

// commitInTwoPhases is count as a prepared transaction. As a transaction manager would, it first commits those that a fault has
// left behind.
func (l *failoverLoad) commitInTwoPhases(ctx context.Context, conn *pgx.Conn, c *ledger.Commit) error {
	ctx, cancel := context.WithTimeout(ctx, clientTimeout)
	defer cancel()
	if err := commitAllPrepared(ctx, conn); err != nil {
		return err
	}
	if _, err := conn.Exec(ctx, "begin"); err != nil {
		return err
	}
	if err := count(ctx, conn, c); err != nil {
		return err
	}
	if _, err := conn.Exec(ctx, fmt.Sprintf("prepare transaction '%d'", c.ID)); err != nil {
		return err
	}
	l.prepared.add(*c)
	_, err := conn.Exec(ctx, fmt.Sprintf("commit prepared '%d'", c.ID))
	return err
}

func commitAllPrepared(ctx context.Context, conn *pgx.Conn) error {
	var names []string
	if err := conn.QueryRow(ctx, "select array(select gid from pg_prepared_xacts)").Scan(&names); err != nil {
		return err
	}
	for _, name := range names {
		if _, err := conn.Exec(ctx, "commit prepared '"+name+"'"); err != nil {
			return err
		}
	}
	return nil
}

// subscribe has the database subscribe to a stock server that gets rows all the time.
func (l *failoverLoad) subscribe() {
	const table = "create table published (id serial primary key)"
	l.publisher = pgtest.New(l.t, pgtest.Config{
		Major:    l.major,
		Settings: map[string]string{"wal_level": "logical", "wal_sender_timeout": "5s", "shared_buffers": "16MB"},
		HBA:      []string{"host all all " + l.network.Subnet() + " trust"},
		Args:     []string{"-c", "listen_addresses=127.0.0.1," + l.network.Host()},
	})
	l.publisher.MustSQL(l.t, "postgres", table, "create publication everything for table published")
	conninfo := fmt.Sprintf("host=%s port=%d user=postgres dbname=postgres", l.network.Host(), l.publisher.Port())
	l.must(table, "create subscription everything connection '"+conninfo+"' publication everything")
	l.clients.Go(ledger.Dial(l.publisher.URI("postgres")), loadPause, func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, "insert into published default values")
		return err
	})
}

// restoreCommand returns the documented one. A successor has only the last segment of its predecessor's WAL.
func (s *failoverSite) restoreCommand() string {
	return fmt.Sprintf(`%s wal fetch %%f "%%p" --server %s --tls-cert %s`, everpage, s.servers(), s.standbyCert)
}

// shareCertificate gives the standby's account a copy of the test's certificate.
func (s *failoverSite) shareCertificate() {
	next := s.standbyCert + ".next"
	noError(s.t, os.WriteFile(next, []byte(textOfFile(s.t, s.adminCert)), 0o644))
	noError(s.t, os.Rename(next, s.standbyCert))
}

// check waits until every client has made progress, and requires all that they have learned.
func (l *failoverLoad) check() {
	l.t.Helper()
	if l.standby != nil {
		l.awaitStandby(l.standby)
	}
	for way, seen := range l.learned {
		before := len(seen.list())
		eventually(l.t, "more commits are "+way, func() (bool, string) { return len(seen.list()) > before, "" })
	}
	l.wantLearned()
	l.wantPublished()
	l.wantConsumed()
	l.files.check()
}

// wantConsumed waits until the logical consumer was sent every commit that is confirmed now.
func (l *failoverLoad) wantConsumed() {
	l.t.Helper()
	missing := map[int64]bool{}
	for _, c := range l.learned["confirmed"].list() {
		missing[int64(c.ID)] = true
	}
	eventually(l.t, "the logical consumer has all commits", func() (bool, string) {
		for _, c := range l.learned[sentToConsumer].list() {
			delete(missing, int64(c.ID))
		}
		return len(missing) == 0, fmt.Sprint(len(missing), " are missing")
	})
}

func (l *failoverLoad) wantLearned() {
	l.t.Helper()
	learned := map[string][]ledger.Commit{}
	for way, seen := range l.learned {
		learned[way] = seen.list()
		l.counts[way] = len(learned[way])
	}
	prepared := l.prepared.list()
	// A transaction that is no longer prepared is visible afterwards.
	pending := strings.Fields(l.awaitAnswer("select string_agg(gid, ' ') from pg_prepared_xacts"))
	learned["prepared"] = slices.DeleteFunc(prepared, func(c ledger.Commit) bool { return slices.Contains(pending, fmt.Sprint(c.ID)) })

	rows := l.readLedger()
	for way, commits := range learned {
		if missing := rows.Missing(commits); len(missing) > 0 {
			l.t.Errorf("the primary lacks %d of %d transactions that were %s, such as %+v", len(missing), len(commits), way, missing[0])
		}
	}
}

// wantPublished waits until the subscriber has all rows that the publisher has now.
func (l *failoverLoad) wantPublished() {
	l.t.Helper()
	published := l.publisher.MustSQL(l.t, "postgres", "select max(id), count(*) from published")[0]
	l.awaitValue("select count(*) from published where id <= "+published[0], published[1])
}

// stop ends the clients, and compares the servers.
func (l *failoverLoad) stop() {
	l.clients.Stop()
	noError(l.t, commitAllPrepared(withPatience(l.t), openSession(l.t, l.url())))
	l.wantLedger()
	l.wantLearned()
	l.wantPublished()
	l.files.compare()
	l.must("select pg_drop_replication_slot(slot_name) from pg_replication_slots where not active")
	if l.standby != nil {
		const digest = "select count(*) || ' ' || sum(id) || ' ' || (select sum(n::bigint * id) from counters) from acks"
		l.awaitStandby(l.standby)
		want(l.t, l.standby.URI("postgres"), digest, l.awaitAnswer(digest))
	}
	l.t.Logf("the commits that were checked: %v; and %d reads of the last one", l.counts, l.reads.Load())
}
