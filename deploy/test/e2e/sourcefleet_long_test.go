//go:build long

package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// fleet is a cluster of three nodes with an object store, and the primaries that it follows as separate sources.
type fleet struct {
	t       *testing.T
	random  *rand.Rand
	args    []string // of all nodes
	cluster *nodetest.Cluster
	down    map[int]bool // by index in cluster.Nodes
	sources []*fleetSource
}

// fleetSource is a primary, and what its clients know about it.
type fleetSource struct {
	name    string
	primary *pgtest.Server
	writer  *fleetWriter  // nil: nothing is written
	ledger  ledger.Ledger // two nodes had each of these commits on disk
	moments []fleetMoment
}

// fleetMoment is a recovery target, and what a restore to it must contain.
type fleetMoment struct {
	target []string
	acked  []ledger.Commit

	// These are missing at the last commit of a primary that was killed.
	lsn   pg.LSN
	rows  string // fleetDigest on the primary
	pages uint64 // the digest of all pages when they were first read
}

const (
	fleetShards = 4
	fleetQuorum = "ANY 2 (node1, node2, node3)"

	fleetSchema = `
		create table log (i int);
		create table accounts (id int primary key, balance bigint, filler text);
		insert into accounts select g, 0, repeat('x', 200) from generate_series(0, 999) g;
		create table transfers (id int primary key, source text, amount int)`
	fleetTransfer = `
		with change as (update accounts set balance = balance + $3::int where id = $4)
		insert into transfers values ($1, $2, $3) returning pg_current_xact_id()::xid::text`
	fleetDigest = `
		select (select md5(string_agg(row(ctid, xmin, a.*)::text, ',' order by id)) from accounts a) || ' ' ||
			(select count(*) || ' ' || md5(string_agg(row(ctid, xmin, t.*)::text, ',' order by id)) from transfers t)`
)

func newFleet(t *testing.T, binary string, env ...string) *fleet {
	f := &fleet{t: t, random: randtest.New(t), down: map[int]bool{}}
	// No node is given up, so nothing but a fault of the product can take a replica away.
	f.args = []string{
		"--store", "file://" + t.TempDir(), "--archive-every", "1s", "--backup-every", "15s",
		"--shards", strconv.Itoa(fleetShards), "--segment-blocks", "16", "--dead-after", "1h",
	}
	var err error
	f.cluster, err = nodetest.StartCluster(t.Context(), 3, nodetest.Config{Binary: binary, Env: env, Data: t.TempDir(), Args: f.args}, nil)
	noError(t, err)
	t.Cleanup(func() {
		_ = f.cluster.Close()
		for i, n := range f.cluster.Nodes {
			if t.Failed() {
				t.Logf("log of node%d:\n%s", i+1, n.Log())
			}
		}
	})
	return f
}

// await is eventually with longer pauses, for conditions that take a process or several calls to check.
func (f *fleet) await(what string, check func() error) {
	f.t.Helper()
	eventually(f.t, what, func() (bool, string) {
		err := check()
		if err != nil {
			wait(f.t, 250*time.Millisecond)
		}
		return err == nil, fmt.Sprint(err)
	})
}

// newPrimary starts a primary on which only the commits of a fleetWriter wait for the nodes.
func (f *fleet) newPrimary(major int, initdb ...string) *pgtest.Server {
	s := pgtest.New(f.t, pgtest.Config{Major: major, InitdbArgs: initdb, Settings: primarySettings(map[string]string{
		"synchronous_standby_names": fleetQuorum, "synchronous_commit": "local", "autovacuum": "off", "wal_keep_size": "512MB",
	})})
	s.MustSQL(f.t, "postgres", fleetSchema)
	return s
}

// up lists the nodes that run, asked about a source.
func (f *fleet) up(s *fleetSource) (nodes []*nodetest.Node) {
	for i, n := range f.cluster.Nodes {
		if !f.down[i] {
			nodes = append(nodes, n.Source(s.name))
		}
	}
	return nodes
}

func (f *fleet) anyNode(s *fleetSource) *nodetest.Node {
	nodes := f.up(s)
	return nodes[f.random.IntN(len(nodes))]
}

// kill kills nodes at a random moment.
func (f *fleet) kill(nodes ...int) {
	wait(f.t, time.Duration(f.random.IntN(500))*time.Millisecond)
	for _, i := range nodes {
		f.t.Logf("node%d is killed", i+1)
		f.cluster.Nodes[i].Kill9()
		f.down[i] = true
	}
}

// revive starts all nodes that were killed.
func (f *fleet) revive() {
	f.t.Helper()
	for i, n := range f.cluster.Nodes {
		if f.down[i] {
			noError(f.t, n.StartAgain(f.t.Context()))
		}
	}
	clear(f.down)
}

// add attaches a primary as a new source, and puts it under load.
func (f *fleet) add(name string, primary *pgtest.Server) *fleetSource {
	f.t.Helper()
	s := &fleetSource{name: name, primary: primary}
	attach(f.t, f.anyNode(s), primary)
	f.adopt(s)
	return s
}

// adopt puts a source that was attached under load.
func (f *fleet) adopt(s *fleetSource) {
	f.t.Helper()
	f.t.Logf("source %s is PostgreSQL %d on port %d", s.name, s.primary.Major(), s.primary.Port())
	f.settle(s)
	f.sources = append(f.sources, s)
	f.startWriter(s)
}

// settle waits until all nodes stream the sources and have all of their shards.
func (f *fleet) settle(sources ...*fleetSource) {
	f.t.Helper()
	for _, s := range sources {
		if err := f.cluster.Source(s.name).Settled(withPatience(f.t), 3*fleetShards); err != nil {
			f.t.Fatalf("source %s: %v", s.name, err)
		}
	}
}

// busy lists the sources that are under load.
func (f *fleet) busy() []*fleetSource {
	return slices.DeleteFunc(slices.Clone(f.sources), func(s *fleetSource) bool { return s.writer == nil })
}

// proceed checks that each source under load has new commits acknowledged, makes them readable on all nodes that run,
// and archives them. All sources, idle ones too, must have all their replicas before and after that.
func (f *fleet) proceed() {
	f.t.Helper()
	f.checkReplicas()
	const commits = 10
	goal, end := map[*fleetSource]int{}, map[*fleetSource]pg.LSN{}
	for _, s := range f.busy() {
		goal[s] = s.ledger.Len() + commits
	}
	for _, s := range f.busy() {
		eventually(f.t, "source "+s.name+" acknowledges commits", func() (bool, string) {
			noError(f.t, context.Cause(s.writer.ended))
			return s.ledger.Len() >= goal[s], fmt.Sprintf("%d of %d", s.ledger.Len(), goal[s])
		})
		end[s] = position(f.t, s.primary)
	}
	for _, s := range f.busy() {
		f.waitReadable(s, end[s])
		f.waitArchived(s, end[s])
	}
	f.checkReplicas()
}

func (f *fleet) waitReadable(s *fleetSource, at pg.LSN) {
	f.t.Helper()
	for _, n := range f.up(s) {
		f.await(fmt.Sprintf("source %s is readable at %s on %s", s.name, at, filepath.Base(n.Data())), func() error {
			status, err := n.Status(f.t.Context())
			if err == nil && parseLSN(f.t, status.Readable) < at {
				err = fmt.Errorf("%+v", status)
			}
			return err
		})
	}
}

func (f *fleet) waitArchived(s *fleetSource, at pg.LSN) {
	f.t.Helper()
	f.await(fmt.Sprintf("the WAL of source %s is archived up to %s", s.name, at), func() error {
		var states []string
		for _, n := range f.up(s) {
			b, err := n.Backups(f.t.Context())
			if err == nil && b.Archive != nil && b.Archive.End >= at && len(b.Archive.Gaps) == 0 {
				return nil
			}
			states = append(states, fmt.Sprintf("%+v, error %v", b.Archive, err))
		}
		return fmt.Errorf("%q", states)
	})
}

// checkReplicas waits for an answer, but not for replicas to come back.
func (f *fleet) checkReplicas() {
	f.t.Helper()
	for _, s := range f.sources {
		var members []nodetest.Member
		f.await("the status of source "+s.name, func() (err error) {
			members, err = f.up(s)[0].Members(f.t.Context())
			return err
		})
		if !fleetReplicated(members) {
			f.t.Fatalf("source %s has lost replicas: %+v", s.name, members)
		}
	}
}

func fleetReplicated(members []nodetest.Member) bool {
	return len(members) == 3 && !slices.ContainsFunc(members, func(m nodetest.Member) bool { return m.Full != fleetShards })
}

// mark records the present state of sources under load, as their primaries report it.
func (f *fleet) mark(sources ...*fleetSource) {
	f.t.Helper()
	for _, s := range sources {
		noError(f.t, f.stopWriter(s))
		m := fleetMoment{acked: s.ledger.Commits(), rows: s.primary.MustSQL(f.t, "postgres", fleetDigest)[0][0], lsn: position(f.t, s.primary)}
		m.target = []string{"--lsn", m.lsn.String()}
		f.startWriter(s)
		f.waitReadable(s, m.lsn)
		m.pages = f.pageDigest(s, m.lsn)
		s.moments = append(s.moments, m)
	}
}

func (f *fleet) pageDigest(s *fleetSource, at pg.LSN) uint64 {
	f.t.Helper()
	sum, _, err := f.anyNode(s).Digest(f.t.Context(), at)
	if err != nil {
		f.t.Fatalf("source %s: %v", s.name, err)
	}
	return sum
}

// verify compares the pages at all recorded moments of all sources, and restores the last one of each source, one
// other, and those at which a primary was killed.
func (f *fleet) verify() {
	f.t.Helper()
	for _, s := range f.sources {
		other := f.random.IntN(len(s.moments))
		for i, m := range s.moments {
			if m.lsn != 0 {
				f.waitReadable(s, m.lsn)
				if sum := f.pageDigest(s, m.lsn); sum != m.pages {
					f.t.Errorf("source %s at %s: the pages have the digest %x, but had %x", s.name, m.lsn, sum, m.pages)
				}
			}
			if i == other || i == len(s.moments)-1 || m.lsn == 0 {
				f.checkRestore(s, m)
			}
		}
	}
}

// checkRestore starts a stock server on a restore, and compares it with what the primary and its client knew.
func (f *fleet) checkRestore(s *fleetSource, m fleetMoment) {
	t := f.t
	t.Helper()
	what, dir := fmt.Sprintf("source %s at %s", s.name, strings.Join(m.target, " ")), filepath.Join(t.TempDir(), "restored")
	n := f.anyNode(s)
	f.await(what+" can be resolved", func() error {
		return n.JSON(t.Context(), new(resolved), append([]string{"lsn"}, m.target...)...)
	})
	n.Must(t, append([]string{"restore", dir, "--quiet"}, m.target...)...)
	server := restoredServerOf(t, s.primary.Major(), dir)
	value := func(sql string) string { return server.MustSQL(t, "postgres", sql)[0][0] }

	if rows := value(fleetDigest); m.rows != "" && rows != m.rows {
		t.Errorf("%s: the tables have the digest %s, but had %s on the primary", what, rows, m.rows)
	}
	if sources := value("select string_agg(distinct source, ' ') from transfers"); sources != s.name {
		t.Errorf("%s: the rows were written to %q", what, sources)
	}
	if value("select (select sum(balance) from accounts) = (select sum(amount) from transfers)") != "t" {
		t.Errorf("%s: the balances disagree with the transfers", what)
	}
	if lost := f.missing(server, m.acked); len(lost) > 0 {
		t.Errorf("%s: %d of %d acknowledged commits are lost: %v", what, len(lost), len(m.acked), lost)
	}
	if out, err := server.Client(t.Context(), "pg_amcheck", "--install-missing", "--heapallindexed", "--schema", "public"); err != nil {
		t.Errorf("%s: %v\n%s", what, err, out)
	}
	noError(f.t, server.Stop(t.Context(), pgtest.Immediate))
	noError(f.t, os.RemoveAll(dir))
}

// missing lists the commits that a server lacks.
func (f *fleet) missing(s *pgtest.Server, commits []ledger.Commit) []ledger.Commit {
	f.t.Helper()
	rows, err := ledger.Read(f.t.Context(), s.ConnString("postgres"), "select id, xmin from transfers")
	noError(f.t, err)
	return rows.Missing(commits)
}

// fleetWriter commits one transfer after the other, each of which waits for two nodes. It ends at its first error.
type fleetWriter struct {
	quit  func()
	ended context.Context // its cause is that error, or context.Canceled after quit
}

func (f *fleet) startWriter(s *fleetSource) {
	running, quit := context.WithCancel(f.t.Context())
	ended, end := context.WithCancelCause(context.Background())
	s.writer = &fleetWriter{quit: quit, ended: ended}
	dial, random := ledger.Dial(s.primary.ConnString("postgres")+" synchronous_commit=on"), rand.New(rand.NewPCG(f.random.Uint64(), 0))
	transfer := s.ledger.Record(func(ctx context.Context, conn *pgx.Conn, c *ledger.Commit) error {
		return conn.QueryRow(ctx, fleetTransfer, c.ID, s.name, random.IntN(2000)-1000, random.IntN(1000)).Scan(&c.Receipt)
	})
	go func() {
		err := ledger.Session(f.t.Context(), dial, 0, func(ctx context.Context, conn *pgx.Conn) error {
			if err := transfer(ctx, conn); err != nil {
				return err
			}
			return retry.Sleep(running, time.Duration(random.IntN(120))*time.Millisecond)
		})
		end(fmt.Errorf("the client of source %s: %w", s.name, err))
	}()
	f.t.Cleanup(func() { <-ended.Done() })
}

// stopWriter ends the load of a source after its current commit, and returns the error that had ended it before.
func (f *fleet) stopWriter(s *fleetSource) error {
	f.t.Helper()
	s.writer.quit()
	select {
	case <-s.writer.ended.Done():
	case <-time.After(patience):
		f.t.Fatalf("a commit of source %s is not acknowledged within %s", s.name, patience)
	}
	err := context.Cause(s.writer.ended)
	s.writer = nil
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}
