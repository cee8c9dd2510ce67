//go:build long

package e2e

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/randtest"
)

// TestAccidentsAmongRoutine plays days of ordinary work, and then accidents, on a primary whose clock only the test moves.
// The model of routine is statistical, so the seed is fixed unless EVERPAGE_TEST_SEED is a number.
func TestAccidentsAmongRoutine(t *testing.T) {
	seed := uint64(1)
	if os.Getenv("EVERPAGE_TEST_SEED") != "new" {
		seed = randtest.SeedOr(t, seed)
	}
	s := newRoutineShop(t, seed)

	// The searched day has each nightly job once, so only earlier days show that it is routine.
	s.pass(3*24*time.Hour + 20*time.Minute)
	s.wantNoSuggestion()

	for customer := 1; customer <= 40; customer++ {
		s.accident(fmt.Sprint("delete from orders where customer = ", customer))
		s.pass(200 * time.Millisecond)
		s.accident(fmt.Sprint("delete from customers where id = ", customer))
		s.pass(3 * time.Second)
	}
	s.pass(20 * time.Minute)
	command := s.suggestedUndo()
	s.pass(25 * time.Hour) // the command must outlast the span in which it was found
	s.repair("a loop of deletes", command)

	s.accident("drop table invoices")
	s.pass(time.Hour)
	s.repair("a drop before a purge", s.suggestedUndo())

	s.accident("create or replace function tax(amount int) returns int language sql as 'select 0'")
	s.pass(time.Hour)
	s.repair("a replaced function", s.suggestedUndo())

	s.loadForeignDump()
	s.choice = "--empty-new-tables"
	s.pass(time.Hour)
	s.repair("a dump in the wrong database", s.suggestedUndo())
}

// routineShop is an application with requests and timers. Its twin gets all of its good work.
type routineShop struct {
	*accidentRound
	now                     time.Time
	nextRequest, nextTimers time.Time
	requests                int
}

const routineSchema = `
create table customers (id int primary key, visits int not null default 0);
create table orders (id int primary key, customer int not null references customers);
create table invoices (id int primary key, total int);
create table products (id int primary key, rank int);
create table subscriptions (id int primary key, days_billed int);
create table sessions (id int, slot int, primary key (id, slot));
create table jobs (id int primary key);
create table events (day date, request int) partition by list (day);
create table schema_migrations (version text primary key);
create function tax(amount int) returns int language sql as 'select amount / 5';
insert into customers select generate_series(1, 200);
insert into orders select -(id * 1000 + n), id from customers, generate_series(1, 1 + id * 37 % 130) n where id <= 60;
insert into invoices select n, n from generate_series(1, 500) n;
insert into products select n, n from generate_series(1, 2000) n;
insert into subscriptions select generate_series(1, 150), 0;
analyze`

func newRoutineShop(t *testing.T, seed uint64) *routineShop {
	// Leaps of the clock must not time out connections, or start background work.
	config := pgtest.Config{Major: pgtest.DefaultMajor, Settings: primarySettings(map[string]string{
		"autovacuum": "off", "wal_sender_timeout": "0", "checkpoint_timeout": "1d", "checkpoint_completion_target": "0",
	})}
	start := time.Date(2024, time.June, 10, 9, 0, 0, 0, time.UTC)
	scene := newAccidentScene(t, config, newNode(t), pgtest.New(t, config))
	noError(t, scene.primary.FreezeClock(t.Context(), start))
	s := &routineShop{accidentRound: scene.newRound(t, "shop"), now: start, nextRequest: start, nextTimers: start.Add(time.Hour)}
	s.random = rand.New(rand.NewPCG(seed, 0))
	s.both(routineSchema)
	for days := -1; days <= 1; days++ {
		s.createPartition(days)
	}
	attach(t, s.node, s.primary)
	return s
}

// pass runs the work that falls due in some time.
func (s *routineShop) pass(d time.Duration) {
	end := s.now.Add(d)
	for s.nextRequest.Before(end) || s.nextTimers.Before(end) {
		if s.nextRequest.Before(s.nextTimers) {
			s.advance(s.nextRequest)
			s.serveRequest()
		} else {
			s.advance(s.nextTimers)
			s.runTimers()
		}
	}
	s.advance(end)
}

// advance moves the primary's clock, but never back.
func (s *routineShop) advance(to time.Time) {
	if to.Before(s.now) {
		return
	}
	s.now = to
	noError(s.T, s.primary.SetClock(to))
}

// commit runs a transaction of good work on both servers. These are too many for the log.
func (s *routineShop) commit(format string, args ...any) {
	s.advance(s.now.Add(50 * time.Millisecond))
	sql := fmt.Sprintf(format, args...)
	if err := s.app.Exec(s.Context(), sql).Close(); err != nil {
		s.Fatalf("%s: %v", sql, err)
	}
	if err := s.twin.Exec(s.Context(), sql).Close(); err != nil {
		s.Fatalf("on the twin: %s: %v", sql, err)
	}
}

// serveRequest also draws the time of the next one. Nights have half the traffic.
func (s *routineShop) serveRequest() {
	s.requests++
	customer := 41 + s.random.IntN(160) // one that no accident deletes
	s.commit("update customers set visits = visits + 1 where id = %d; insert into sessions select %d, generate_series(1, 20)", customer, s.requests)
	s.commit("insert into events values ('%s', %d); insert into jobs values (%[2]d)", s.date(0), s.requests)
	s.commit("delete from jobs where id = %d", s.requests-3)
	if s.chance() {
		s.commit("insert into orders values (%d, %d)", s.requests, customer)
	}
	mean := 2 * time.Minute
	if s.now.Hour() < 7 {
		mean *= 2
	}
	s.nextRequest = s.now.Add(time.Duration(s.random.ExpFloat64() * float64(mean)))
}

// runTimers runs the hourly purge, and the daily work of this hour.
func (s *routineShop) runTimers() {
	s.nextTimers = s.nextTimers.Add(time.Hour)
	s.commit("delete from sessions where id < %d", s.requests-5)
	switch s.now.Hour() {
	case 1:
		s.createPartition(1)
		s.commit("drop table events_%s", s.date(-2))
	case 2:
		s.commit("update products set rank = rank + 1")
	case 4:
		for id := range 120 + s.random.IntN(30) {
			s.commit("update subscriptions set days_billed = days_billed + 1 where id = %d", id+1)
		}
	case 7 + s.now.Day()%4*3: // deployments have no fixed hour
		s.commit(`create table feature_%c (id int primary key); alter table products add column flag_%[1]c bool default false;
			create index on products (flag_%[1]c); insert into schema_migrations values ('%s')`, 'a'+s.now.Day()%26, s.date(0))
	}
}

func (s *routineShop) date(daysAhead int) string {
	return s.now.AddDate(0, 0, daysAhead).Format("20060102")
}

func (s *routineShop) createPartition(daysAhead int) {
	s.commit("create table events_%s partition of events for values in ('%[1]s')", s.date(daysAhead))
}

// loadForeignDump feeds another database's dump to psql. The twin gets the empty tables, since an undo keeps those.
func (s *routineShop) loadForeignDump() {
	const schema = `create table authors (id int primary key);
		create table books (id int primary key, author int references authors);
		create table loans (book int references books)`
	s.twinOnly(schema)
	s.twins.MustSQL(s, "postgres", schema, `insert into authors select generate_series(0, 19);
		insert into books select n, n % 20 from generate_series(1, 900) n;
		insert into loans select generate_series(1, 250)`)
	s.mustShell(fmt.Sprintf("%q --file library.sql %q", s.pgDump, s.twins.ConnString("postgres")))
	s.runScript("library.sql")
}

// suggestedUndo returns the undo to which changes leads without arguments, if any. The output must fit one screen.
func (s *routineShop) suggestedUndo() string {
	s.position()
	out := s.mustShell("everpage changes")
	if lines := strings.Count(out, "\n"); lines > 20 {
		s.Errorf("changes prints %d lines:\n%s", lines, out)
	}
	for line := range strings.SplitSeq(out, "\n") {
		if utf8.RuneCountInString(line) > 120 && !strings.HasPrefix(line, "  everpage ") {
			s.Errorf("a line has more than 120 columns: %s", line)
		}
	}
	command := s.follow(out)
	if command == "" && !strings.Contains(out, "Nothing stands out as an accident.") {
		s.Fatalf("changes neither suggests an undo nor finds all well:\n%s", out)
	}
	return command
}

func (s *routineShop) wantNoSuggestion() {
	if command := s.suggestedUndo(); command != "" {
		s.Errorf("at %s, changes suggests undoing good work: %s", s.now, command)
	}
}

// repair runs a printed command. It must restore the twin's state, and leave nothing to suggest.
func (s *routineShop) repair(accident, command string) {
	if command == "" {
		s.Fatalf("changes suggests no undo of %s", accident)
	}
	s.position()
	s.mustShell(command + applyFlags)
	s.wantSame("after the undo of "+accident+", the database differs from its twin", s.dump(s.primary), s.dump(s.twins))
	s.pass(time.Hour)
	s.wantNoSuggestion()
}
