//go:build long

package e2e

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/randtest"
)

var undoRounds = flag.Int("undo-rounds", 100, "number of accidents in TestUndoUnderLoad")

// The keys of the bank's accounts. The application reuses those above stableAccounts, and accidents import those above
// allAccounts.
const (
	stableAccounts   = 150
	allAccounts      = 200
	importedAccounts = 260
)

// In the bank, person identifies an account whatever its key is. Before each accident, tier and secret are set to it.
const bankTables = `
create table accounts (id int primary key, person bigserial, balance bigint default 0, tier bigint default 0, secret bigint);
create function day_of(timestamptz) returns date immutable return $1::date;
create table orders (id bigserial primary key, account int references accounts on delete cascade, person bigint,
	at timestamptz default '2025-03-01 22:00', day date generated always as (day_of(at)) stored);
create index on orders (account);
create table audit (person bigint, author text, at timestamptz default clock_timestamp()); alter table audit replica identity full`

const bankLogic = `
create function audit() returns trigger language plpgsql as $$ begin
	insert into audit values (new.person, current_setting('application_name')); return null; end $$;
create trigger audit after update on accounts for each row when (current_setting('application_name') in ('bank', 'accident')) execute function audit();
create publication everything for all tables`

// bankBook is what the application has committed, by person.
type bankBook struct {
	sync.Mutex
	balances, orders      map[int64]int64
	updates, transactions int
	longest               time.Duration
}

// transact runs a random transaction. It locks accounts in order, so the application cannot deadlock by itself.
func (l *bankBook) transact(ctx context.Context, conn *pgx.Conn, random *rand.Rand) error {
	balances := map[int64]int64{}
	orders := map[int64]int64{}
	began := time.Now()
	err := pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		record := func(in map[int64]int64, amount int64, sql string, args ...any) error {
			rows, _ := tx.Query(ctx, sql, args...) // ForEachRow returns the error
			var person int64
			_, err := pgx.ForEachRow(rows, []any{&person}, func() error {
				in[person] += amount
				return nil
			})
			return err
		}
		switch choice := random.IntN(20); {
		case choice == 0:
			id := stableAccounts + 1 + random.IntN(allAccounts-stableAccounts)
			_, err := tx.Exec(ctx, "with d as (delete from accounts where id = $1 returning id) insert into accounts table d", id)
			return err
		case choice < 4:
			const order = "insert into orders (account, person) select id, person from accounts where id = $1 for key share returning person"
			return record(orders, 1, order, 1+random.IntN(importedAccounts))
		}
		const book = "update accounts set balance = balance + $2 where id = $1 returning person"
		from := 1 + random.IntN(allAccounts-1)
		if err := record(balances, -1, book, from, -1); err != nil {
			return err
		}
		// A slow statement, so that some rows are locked nearly all the time.
		if _, err := tx.Exec(ctx, "select pg_sleep($1)", random.Float64()*0.04); err != nil {
			return err
		}
		return record(balances, 1, book, from+1+random.IntN(allAccounts-from), 1)
	})
	if err != nil {
		return err
	}
	l.Lock()
	defer l.Unlock()
	for person, amount := range balances {
		l.balances[person] += amount
	}
	for person := range orders {
		l.orders[person]++
	}
	l.updates += len(balances)
	l.transactions++
	l.longest = max(l.longest, time.Since(began))
	return nil
}

// startBank starts four clients, none of whose transactions may fail.
func (s undoScene) startBank(l *bankBook) (stop func()) {
	seed := randtest.Seed(s.T)
	running, cancel := context.WithCancel(s.Context())
	var clients sync.WaitGroup
	for client := range uint64(4) {
		clients.Go(func() {
			conn, err := pgx.Connect(s.Context(), s.primary.ConnString(s.database)+" application_name=bank")
			if err != nil {
				s.Error(err)
				return
			}
			defer conn.Close(s.Context())
			random := rand.New(rand.NewPCG(seed, client))
			for running.Err() == nil {
				if err := l.transact(s.Context(), conn, random); err != nil {
					s.Errorf("a transaction of the application has failed: %v", err)
					return
				}
			}
		})
	}
	return func() {
		cancel()
		clients.Wait()
	}
}

// bankAccident is contested if the application may delete or refer to its rows, which is a conflict.
type bankAccident struct {
	sql, flag string
	contested bool
}

var bankAccidents = []bankAccident{
	{fmt.Sprint("update accounts set tier = 0 where id <= ", stableAccounts), "--merge", false},
	{"update accounts set tier = 0", "--merge", true},
	{fmt.Sprint("update accounts set balance = balance - 1000 where id <= ", stableAccounts), "--add-back=accounts.balance", false},
	{"update accounts set balance = balance - 1000", "--add-back=accounts.balance", true},
	{fmt.Sprint("delete from orders where account <= ", stableAccounts), "--merge=false", false},
	{"delete from orders", "--merge=false", true},
	{"alter table accounts drop secret", "--merge=false", false},
	{fmt.Sprintf("insert into accounts select generate_series(%d, %d)", allAccounts+1, importedAccounts), "--merge=false", true},
	{fmt.Sprintf("delete from orders where account <= %d; update accounts set tier = 0 where id <= %[1]d", stableAccounts), "--merge", false},
}

// undoInBank commits an accident, undoes it, and checks the rows.
func (s undoScene) undoInBank(a bankAccident) {
	const lock = "lock table accounts;"
	newest := s.primary.MustSQL(s, s.database, "begin", lock, fmt.Sprint("delete from accounts where id > ", allAccounts),
		"update accounts set tier = person, secret = person where secret is null", "select max(person) from accounts", "commit")[0][0]
	xid := s.commit(lock + "set local application_name = accident;" + a.sql)
	began := time.Now()
	report := s.undo(0, xid, s.into(a.flag, fmt.Sprint("--skip-conflicts=", a.contested), "--timeout=1m")...)
	s.Logf("%s: %d merged and %d skipped in %s", a.sql, len(report.Merged), report.Skipped, time.Since(began).Round(time.Millisecond))

	s.wantRows("(select * from accounts where person <= "+newest+" and (tier, secret) is distinct from (person, person))", "")
	s.wantRows("(select * from accounts where person > "+newest+" and (tier <> 0 or secret is not null))", "")
	s.wantRows("(select o.* from orders o left join accounts a on a.id = account where a.person is distinct from o.person or day <> '2025-03-01')", "")
	s.wantRows(fmt.Sprintf("(select * from accounts where id > %d and id not in (select account from orders))", allAccounts), "")
	s.want("select count(*) from audit where author = 'accident'", "0")
}

func TestUndoUnderLoad(t *testing.T) {
	config := pgtest.Config{Settings: pgtest.Merge(primarySettings(), map[string]string{"wal_level": "logical", "timezone": "America/New_York"})}
	s := undoScene{T: t, node: newNode(t), primary: pgtest.New(t, config), database: "postgres"}
	s.common = []string{"--clones", newCloneHome(t, s.node).Dir}
	s.commit(fmt.Sprintf("%s; %s; insert into accounts select generate_series(1, %d); insert into orders (account, person) select id, person from accounts",
		bankTables, bankLogic, allAccounts))
	subscriber := undoScene{T: t, primary: pgtest.New(t, config), database: s.database}
	subscriber.primary.MustSQL(t, s.database, bankTables, "create subscription copy connection $$"+s.primary.URI(s.database)+"$$ publication everything")
	attach(t, s.node, s.primary)

	l := &bankBook{balances: map[int64]int64{}, orders: map[int64]int64{}}
	for person := range int64(allAccounts) {
		l.orders[person+1] = 1
	}
	stop := s.startBank(l)
	defer stop()
	for round := 0; round < *undoRounds && !t.Failed(); round++ {
		s.undoInBank(bankAccidents[round%len(bankAccidents)])
	}
	stop()
	t.Logf("the application has committed %d transactions, of which the longest took %s", l.transactions, l.longest)

	for _, row := range s.primary.MustSQL(t, s.database, "select person, balance, (select count(*) from orders where account = a.id) from accounts a") {
		person, err := strconv.ParseInt(row[0], 10, 64)
		if want := fmt.Sprint([]int64{person, l.balances[person], l.orders[person]}); err != nil || fmt.Sprint(row) != want {
			t.Errorf("person, balance and orders are %s, want %s", row, want)
		}
	}
	s.want("select count(*) from audit", fmt.Sprint(l.updates))
	s.want("select sum(deadlocks) from pg_stat_database", "0")
	s.commit("insert into accounts values (0)")
	noError(t, subscriber.primary.WaitTrue(t.Context(), "select exists (select from accounts where id = 0)"))
	subscriber.wantContent(s.content())
}
