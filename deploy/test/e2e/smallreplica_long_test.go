//go:build long

package e2e

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

var (
	replicaMB = flag.Int("replica-mb", 4096, "size of the small replica's database, at least 512")
	// Sparse pages are cheap for the other servers, but hard for the replica: each checkpoint covers more of them.
	replicaFill = flag.Int("replica-fillfactor", 10, "fillfactor of the small replica's table, a multiple of 10")
)

// smallReplica is a mounted standby whose database is larger than its file system.
type smallReplica struct {
	mountSite
	primary, stock, replica *pgtest.Server

	rows  int
	limit int64
	peak  func() int64 // ends the measurement of the file system's use
}

// The replica stays within --disk while all rows are rewritten three times, through a failover and through crashes of its
// mount and of the node. Nothing makes the primary wait for it within a rewrite.
//
// The table has a low fillfactor, so a rewrite changes every page but produces little WAL. The test samples the use of
// the file system, so it also sees the cache, whose file has no name.
func TestSmallReplica(t *testing.T) {
	r := newSmallReplica(t)
	for round, halfway := range []func(){r.crash, r.failOver, func() {}} {
		began, from := time.Now(), flushed(t, r.primary)
		const rewrite = "update wide set version = version + 1, filler = repeat(md5(id || '/' || version), 24) where id %s %d"
		r.primary.MustSQL(t, "postgres", fmt.Sprintf(rewrite, "<", r.rows/2))
		halfway()
		r.primary.MustSQL(t, "postgres", fmt.Sprintf(rewrite, ">=", r.rows/2), "vacuum wide", "checkpoint")
		end := flushed(t, r.primary)
		r.awaitReplayed(r.replica, end)
		awaitHorizon(t, r.node, from)
		t.Logf("rewrite %d: %s of WAL in %.0f s", round+1, pg.PrettySize(int64(end-from)), time.Since(began).Seconds())
	}
	r.compareDumps()
	peak := r.peak()
	t.Logf("the replica took at most %s of %s", pg.PrettySize(peak), pg.PrettySize(r.limit))
	if peak > r.limit {
		t.Error("the replica has exceeded --disk")
	}
	r.promote()
}

func newSmallReplica(t *testing.T) *smallReplica {
	pages := *replicaMB << 20 / pg.BlockSize
	r := &smallReplica{rows: pages * *replicaFill / 10, limit: int64(max(256, *replicaMB*3/16)) << 20}
	r.t = t
	r.primary = newPrimary(t, map[string]string{
		"max_wal_size": fmt.Sprint(max(32, *replicaMB/32), "MB"), "min_wal_size": "32MB", "checkpoint_warning": "0",
		"autovacuum": "off", "wal_retrieve_retry_interval": "500ms",
	})
	r.primary.MustSQL(t, "postgres", wideTable("wide", pages, *replicaFill), "vacuum wide")
	t.Log("the table has", mustQuery(t, r.primary.URI("postgres"), "select pg_size_pretty(pg_relation_size('wide'))"))
	r.addStockStandby()
	for _, s := range []*pgtest.Server{r.primary, r.stock} {
		s.MustSQL(t, "postgres", "select pg_create_physical_replication_slot('small', true)")
	}

	port := freePort(t)
	r.node = nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node")})
	r.node.Must(t, "attach", anyOfPorts(r.primary.Port(), r.stock.Port(), port), "--wait", "--quiet")
	r.node.Must(t, "retention", "set", "16MB")
	r.primary.MustSQL(t, "postgres", "checkpoint")
	caughtUp(t, r.node, r.primary)

	_, disk := newExt4(t, r.limit+256<<20)
	r.peak = highWater(t, disk)
	r.home = newCloneHome(t, r.node)
	r.dir = filepath.Join(dirOfServer(t, r.primary, disk), "data")
	r.mount("--standby", "--disk", fmt.Sprint(r.limit>>20, "MB"), "--primary", anyOfPorts(r.primary.Port(), r.stock.Port()))
	appendTo(t, filepath.Join(r.dir, "postgresql.auto.conf"), "primary_slot_name = 'small'\n")
	r.replica = r.startServer(port)
	return r
}

// anyOfPorts returns the connection string for whichever of some local servers is the primary.
func anyOfPorts(ports ...int) string {
	var hosts, numbers []string
	for _, port := range ports {
		hosts = append(hosts, "127.0.0.1")
		numbers = append(numbers, fmt.Sprint(port))
	}
	return fmt.Sprintf("host=%s port=%s user=postgres dbname=postgres sslmode=disable target_session_attrs=read-write",
		strings.Join(hosts, ","), strings.Join(numbers, ","))
}

func (r *smallReplica) addStockStandby() {
	r.primary.MustSQL(r.t, "postgres", "select pg_create_physical_replication_slot('stock', true)")
	r.stock = newStandby(r.t, r.primary, "stock", pgtest.Config{Settings: map[string]string{"primary_slot_name": "stock"}})
}

func (r *smallReplica) replayed(s *pgtest.Server) pg.LSN {
	return parseLSN(r.t, mustQuery(r.t, s.URI("postgres"), "select pg_last_wal_replay_lsn()"))
}

// awaitReplayed waits for as long as a standby makes progress.
func (r *smallReplica) awaitReplayed(s *pgtest.Server, end pg.LSN) {
	for at := r.replayed(s); at < end; at = r.replayed(s) {
		awaitQuery(r.t, s, fmt.Sprintf("select pg_last_wal_replay_lsn() >= '%s' from pg_sleep(0.5)", min(end, at+32<<20)))
	}
}

// crash kills the node and the mount, once eviction has begun.
func (r *smallReplica) crash() {
	eventually(r.t, "the replica evicts pages", func() (bool, string) {
		return countEvicted(r.t, r.replica.DataDir()) > 0, r.replica.LogTail()
	})
	r.node.Kill9()
	noError(r.t, r.node.StartAgain(r.t.Context()))
	r.crashMount(r.replica)
}

// failOver replaces the primary by the stock standby, which gets a standby of its own. The replica may be far behind.
func (r *smallReplica) failOver() {
	r.awaitReplayed(r.stock, flushed(r.t, r.primary))
	noError(r.t, r.primary.Kill9(r.t.Context()))
	noError(r.t, r.primary.Close())
	r.primary = r.stock
	want(r.t, r.primary.URI("postgres"), "select pg_promote(wait_seconds => 600)", "t")
	onBranch(r.t, r.node, 2, 2)
	r.addStockStandby()
}

// compareDumps stops the primary, so that both standbys stay at its last LSN.
func (r *smallReplica) compareDumps() {
	t := r.t
	r.awaitReplayed(r.stock, caughtUp(t, r.node, r.primary))
	for _, s := range []*pgtest.Server{r.stock, r.replica} {
		awaitQuery(t, s, "select count(*) = 1 from pg_stat_wal_receiver where status = 'streaming'")
	}
	noError(t, r.primary.Stop(t.Context(), pgtest.Fast))
	control, err := r.primary.Controldata(t.Context())
	noError(t, err)
	shutdown := parseLSN(t, control["Latest checkpoint location"])
	r.awaitReplayed(r.stock, shutdown+1)
	r.awaitReplayed(r.replica, shutdown+1)
	stock, small := r.dumpDigest(r.stock), r.dumpDigest(r.replica)
	if small != stock {
		t.Errorf("the replica's dump has %s", small)
	}
	t.Logf("the stock standby's dump has %s", stock)
}

func (r *smallReplica) dumpDigest(s *pgtest.Server) string {
	dump := exec.CommandContext(r.t.Context(), stockProgram(r.t, "pg_dump"), s.URI("postgres"))
	dump.Stderr = os.Stderr
	out, err := dump.StdoutPipe()
	noError(r.t, err)
	noError(r.t, dump.Start())
	digest, count, lines := sha256.New(), 0, bufio.NewScanner(out)
	for ; lines.Scan(); count++ {
		if !bytes.Contains(lines.Bytes(), []byte("restrict ")) { // its key is random
			digest.Write(lines.Bytes())
		}
	}
	noError(r.t, lines.Err())
	noError(r.t, dump.Wait())
	if count < r.rows {
		r.t.Fatalf("the dump has %d lines for %d rows", count, r.rows)
	}
	return fmt.Sprintf("%d lines with the digest %.8x at %s", count, digest.Sum(nil), r.replayed(s))
}

func (r *smallReplica) promote() {
	t, uri := r.t, r.replica.URI("postgres")
	want(t, uri, "select pg_promote(wait_seconds => 600)", "t")
	eventually(t, "eviction ends", func() (bool, string) { return baseOfMount(t, r.dir).Final, "" })
	final := baseOfMount(t, r.dir).LSN
	r.replica.MustSQL(t, "postgres", "update wide set version = version + 1 where id < 1000", "checkpoint")
	onBranch(t, r.node, 3, 3)
	caughtUp(t, r.node, r.replica)
	eventually(t, "doctor fails because the rest does not fit", func() (bool, string) {
		faults := fmt.Sprintf("%+v", examined(t, r.node))
		return strings.Contains(faults, "does not fit"), faults
	})
	r.replica.MustSQL(t, "postgres", "update wide set version = version + 1 where id < 2000")
	want(t, uri, "select sum(version) from wide where id < 2000", "9000")
	if moved := baseOfMount(t, r.dir).LSN; moved != final {
		t.Errorf("the base of a primary has moved from %s to %s", final, moved)
	}
}
