package killtest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
	"everpage/wal/retry"
)

// prepare makes the tables of the load.
func prepare(ctx context.Context, s *pgtest.Server) error {
	if _, err := s.Pgbench(ctx, "-i", "-q", "-s", "1"); err != nil {
		return err
	}
	_, err := s.SQL(ctx, "postgres",
		ledger.CreateTable,
		"create table big (id serial primary key, v text)",
		"alter table big alter v set storage external",
		"create table rows (id int primary key, v text, n int) with (fillfactor = 70)",
		"insert into rows select i, repeat('x', 20), 0 from generate_series(1, 2000) i",
		"create index on rows (n)",
		"create sequence seq",
		"create unlogged table fleeting (i int)")
	return err
}

// statements are what the sessions of the load draw from, beside pgbench. $n is a number that no other statement has, from 1 on.
var statements = []string{
	"update rows set n = n + 1, v = md5('$n') where id % 50 = $n % 50",
	"delete from rows where id % 40 = $n % 40; insert into rows select i, 'again', $n from generate_series(1, 2000) i on conflict (id) do nothing",
	// Records that cross pages: a killed primary leaves some of them unfinished.
	"insert into big (v) select string_agg(md5(($n * i)::text), '') from generate_series(1, 1500) i",
	"delete from big where id < (select max(id) - 10 from big)",
	"create table t$n as select i, md5(i::text) v from generate_series(1, 300) i; create index on t$n (v); drop table t$n",
	"create table cut$n as select i from generate_series(1, 3000) i; delete from cut$n where i > 100; vacuum cut$n; drop table cut$n",
	"begin; insert into rows values (10000 + $n, 'never', 0); savepoint a; update rows set v = 'sub' where id = 10000 + $n; rollback to a; update rows set n = 7 where id = 5; rollback",
	"begin; update rows set v = 'two' where id = $n % 2000; prepare transaction 'p$n'; commit prepared 'p$n'",
	"begin; select * from rows where id = $n % 2000 for share; savepoint s; update rows set n = n where id = $n % 2000; commit",
	"select nextval('seq') from generate_series(1, 40)",
	"truncate fleeting; insert into fleeting select generate_series(1, 1000)",
	"vacuum rows",
	"select pg_logical_emit_message(false, 'killtest', repeat('m', 30000))",
}

// costly are drawn seldom: each makes a lot of WAL, of pages for the first time after a checkpoint and of the rest of a segment.
var costly = []string{"reindex table rows", "checkpoint", "select pg_switch_wal()"}

const costlyOnce = 40 // in so many draws

// load is the work that goes on while servers are killed.
type load struct {
	*ledger.Clients
	ledger ledger.Ledger // of the one client whose commits wait for the node
	pause  sync.RWMutex  // held for writing to suspend the clients that run statements
}

func startLoad(ctx context.Context, s *pgtest.Server, seed uint64) *load {
	const pause = 50 * time.Millisecond
	l, conninfo := &load{Clients: ledger.NewClients(ctx)}, s.ConnString("postgres")
	l.Pgbench(s, "-R", "60")
	l.Go(ledger.Dial(conninfo+" synchronous_commit=on"), pause, l.ledger.Record(ledger.Insert))
	var number atomic.Int64
	for i := range uint64(2) {
		random := rand.New(rand.NewPCG(seed, i))
		// A kill may leave a transaction prepared, whose locks would keep this client from ever pausing.
		l.Go(ledger.Dial(conninfo+" lock_timeout=1s"), pause, func(ctx context.Context, conn *pgx.Conn) error {
			list := statements
			if random.IntN(costlyOnce) == 0 {
				list = costly
			}
			script := strings.ReplaceAll(list[random.IntN(len(list))], "$n", fmt.Sprint(number.Add(1)))
			l.pause.RLock()
			defer l.pause.RUnlock()
			for statement := range strings.SplitSeq(script, "; ") {
				if _, err := conn.Exec(ctx, statement); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return l
}

// acknowledged looks for every commit that returned, in the pages that the node serves and in its commit log. It waits until they are there: the WAL that the
// node has on disk is ingested in its own time.
func (r *run) acknowledged(ctx context.Context) error {
	want := r.load.ledger.Commits()
	c, err := pageapi.NewClient([]string{r.node.Address()})
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for {
		rows, err := ledger.ReadPages(ctx, c, r.acks, 0)
		missing := len(rows.Missing(want))
		if err == nil && missing == 0 {
			r.report.Commits = len(want)
			r.o.Logf("%d acknowledged commits are there", len(want))
			return nil
		}
		if retry.Sleep(ctx, 100*time.Millisecond) != nil {
			return fmt.Errorf("%d of %d acknowledged commits are missing, error %v; log:\n%s", missing, len(want), err, r.node.Log())
		}
	}
}
