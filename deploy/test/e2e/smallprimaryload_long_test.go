//go:build long

package e2e

import (
	"context"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/pgtest"
)

const (
	sweptRows   = 24576 // of the table wide, each in a page of its own
	sweepStep   = 64
	mixedTables = 4
)

// sweepFunction updates the next rows of wide, round and round. The version of each row follows from the number of updates
// so far, so an outdated page is noticed.
const sweepFunction = `create function sweep() returns void language plpgsql as $$
	declare
		earlier int;
		correct int;
	begin
		update swept set total = total + %[2]d returning total - %[2]d into strict earlier;
		with changed as (
			update wide set version = version + 1 where id >= earlier %% %[1]d and id < earlier %% %[1]d + %[2]d returning *)
		select count(*) into correct from changed where version = earlier / %[1]d + 1 and filler = repeat(md5(id::text), 24);
		if correct <> %[2]d then
			raise data_corrupted using message = format('%%s rows are right after %%s updates', correct, earlier);
		end if;
	end $$`

// In these statements, MIXED stands for one of the tables with all kinds of indexes, and KEY for a random number.
const (
	createMixed = `create table MIXED (id int primary key, n int, tags int[], place point, name text, body text) with (fillfactor = 50);
		alter table MIXED alter body set storage external;
		create index MIXED_hash on MIXED using hash (n);
		create index MIXED_gin on MIXED using gin (tags);
		create index MIXED_gist on MIXED using gist (place);
		create index MIXED_spgist on MIXED using spgist (name);
		create index MIXED_brin on MIXED using brin (n) with (pages_per_range = 2)`
	upsertMixed = `insert into MIXED select i, nextval('numbers') % 50, array[i % 7, i], point(i % 97, i % 89), md5(i::text),
		repeat('x', case i % 20 when 0 then 5000 else 50 end) from generate_series(KEY, KEY + 59) i
		on conflict (id) do update set n = excluded.n`
)

var mixedStatements = []string{
	upsertMixed, upsertMixed, upsertMixed, upsertMixed,
	"begin; " + upsertMixed + "; rollback",
	"delete from MIXED where id between KEY and KEY + 150",
	"update MIXED set body = 'KEY' where id between KEY and KEY + 50",
	"begin; select from MIXED where id % 100 = KEY % 100 for share; savepoint s; update MIXED set n = 3 where id % 200 = KEY % 100; commit",
	"vacuum MIXED",
}

// mixedMaintenance has the statements with which the load leaves a table.
var mixedMaintenance = []string{"vacuum (freeze, analyze) MIXED", "vacuum MIXED, acks, hot, swept", "reindex table MIXED", "vacuum full MIXED"}

// mixedConditions has a condition for each kind of index that pg_amcheck does not check.
var mixedConditions = []string{"n = 3", "tags @> '{3}'", "place <@ box '(0,0),(60,60)'", "name ^@ 'a'", "n between 10 and 30"}

func onMixed(sql string, table, key int) string {
	return strings.NewReplacer("MIXED", fmt.Sprint("mixed", table), "KEY", fmt.Sprint(key)).Replace(sql)
}

// createSweptTables creates the tables of startSweepingLoad.
func createSweptTables(t *testing.T, s *pgtest.Server) {
	createAuditedTables(t, s)
	s.MustSQL(t, "postgres", wideTable("wide", sweptRows, 10), "alter table wide set (autovacuum_enabled = off)", "vacuum analyze wide",
		"create table swept as select 0 as total", fmt.Sprintf(sweepFunction, sweptRows, sweepStep), "create sequence numbers",
		"create table scratch (filler text) with (fillfactor = 10, autovacuum_enabled = off)")
	for table := range mixedTables {
		s.MustSQL(t, "postgres", onMixed(createMixed, table, 0))
	}
}

// startSweepingLoad starts a slow auditedLoad that also changes about 2 MB of pages a second.
func startSweepingLoad(t *testing.T, conninfo string, seed uint64) *auditedLoad {
	l := &auditedLoad{name: "primary", conninfo: conninfo, clients: ledger.NewClients(t.Context())}
	t.Cleanup(l.clients.Stop)
	for range 2 {
		l.repeat(150*time.Millisecond, l.commits.Record(countInHotRow))
	}
	l.repeat(time.Second, l.audit)
	l.repeat(250*time.Millisecond, func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, "select sweep()")
		return err
	})
	rows := rand.New(rand.NewPCG(seed, 1))
	l.repeat(300*time.Millisecond, func(ctx context.Context, conn *pgx.Conn) error {
		return requireTrue(ctx, conn, sweptRowsAreRight(rows.IntN(sweptRows), sweptRows))
	})
	mixed := mixedWriter(rand.New(rand.NewPCG(seed, 2)))
	l.clients.Go(l.connect, 250*time.Millisecond, func(ctx context.Context, conn *pgx.Conn) error {
		err := mixed(ctx, conn)
		l.judge(err)
		return err // a new session ends a failed transaction
	})
	return l
}

// cachedReader keeps reading the same rows of two tables that the load writes.
type cachedReader struct {
	mu      sync.Mutex
	recent  time.Duration // the longest read since the last call of takeRecent
	longest time.Duration
}

// startCachedReader adds that client to a load. Its first read in each session caches the rows, and does not count.
func startCachedReader(l *auditedLoad) *cachedReader {
	r := new(cachedReader)
	var warm *pgx.Conn
	l.repeat(50*time.Millisecond, func(ctx context.Context, conn *pgx.Conn) error {
		began := time.Now()
		if err := requireTrue(ctx, conn, "select count(*) = 1 from wide join hot using (id) where id = 1"); err != nil {
			return err
		}
		if conn == warm {
			r.record(time.Since(began))
		}
		warm = conn
		return nil
	})
	return r
}

func (r *cachedReader) record(wait time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.recent = max(r.recent, wait.Round(time.Millisecond))
	r.longest = max(r.longest, r.recent)
}

// takeRecent returns the longest read since its last call, and the longest of all.
func (r *cachedReader) takeRecent() (recent, longest time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	recent, r.recent = r.recent, 0
	return recent, r.longest
}

// mixedWriter changes one table for a while, so that the others fall out of use and are evicted.
func mixedWriter(random *rand.Rand) ledger.Step {
	const stepsPerTable, keys = 40, 3000
	step := 0
	return func(ctx context.Context, conn *pgx.Conn) error {
		table, choices := step/stepsPerTable%mixedTables, mixedStatements
		step++
		if step%stepsPerTable == 0 {
			choices = mixedMaintenance
		}
		_, err := conn.Exec(ctx, onMixed(choices[random.IntN(len(choices))], table, random.IntN(keys)))
		return err
	}
}

// sweptRowsAreRight returns a query that checks evenly spaced rows of wide.
func sweptRowsAreRight(first, distance int) string {
	return fmt.Sprintf(`select bool_and((version = (total + %[1]d - 1 - id) / %[1]d and filler = repeat(md5(id::text), 24)) is true)
		from generate_series(%[2]d, %[1]d - 1, %[3]d) id left join wide using (id), swept`, sweptRows, first, distance)
}

// checkMixedIndexes compares the rows that indexes find with those of a scan.
func checkMixedIndexes(t *testing.T, s *pgtest.Server) {
	t.Helper()
	for table := range mixedTables {
		for _, condition := range mixedConditions {
			query := onMixed("select count(*) || ' ' || sum(id) from MIXED where "+condition, table, 0)
			rows := s.MustSQL(t, "postgres", "set enable_seqscan = off", query,
				"reset all; set enable_indexscan = off; set enable_bitmapscan = off", query)
			if rows[0][0] != rows[1][0] {
				t.Errorf("%s: %q by an index, but %q by a scan", query, rows[0][0], rows[1][0])
			}
		}
	}
}

// digestOfDump describes the rows of all tables with their places, and the output of pg_dump if that knows the server.
func digestOfDump(t *testing.T, s *pgtest.Server) string {
	t.Helper()
	var digest strings.Builder
	const tables = "select relname from pg_class where relkind = 'r' and relnamespace = 'public'::regnamespace order by 1"
	for _, table := range s.MustSQL(t, "postgres", tables) {
		fmt.Fprintln(&digest, table, s.MustSQL(t, "postgres", "select count(*), sum(hashtextextended(ctid || t::text, 0)) from "+table[0]+" t"))
	}
	if s.Major() > pgtest.DefaultMajor {
		return digest.String()
	}
	dump, err := s.Client(t.Context(), "pg_dump", "--exclude-table-data=numbers") // WAL is ahead of a sequence
	noError(t, err)
	hash := sha256.New()
	for line := range strings.Lines(dump) {
		if !strings.Contains(line, "restrict ") { // its key is random
			hash.Write([]byte(line))
		}
	}
	return fmt.Sprintf("%spg_dump: %d bytes, %.8x", &digest, len(dump), hash.Sum(nil))
}
