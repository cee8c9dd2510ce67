//go:build long

package e2e

// This file runs "everpage primary" on two machines, with three nodes, each in a network namespace.

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/clonetest"
	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/internal/netns"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/primarytest"
	"everpage/deploy/test/randtest"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

var (
	failoverCount = flag.Int("failover-faults", 50, "number of faults in TestFailoversUnderFaults and TestFailoversWithoutPageImages")
	failoverOnly  = flag.String("failover-only", "", "regular expression for the names of those faults")
)

// TestFailoversUnderFaults kills, stops, freezes and cuts off the agents and the nodes of a database that is larger
// than its disk. After a power cut, all local pages are torn.
//
// After each fault, every client must make progress, and the primary must have all that any client has learned. That is
// each confirmed commit and PREPARE, also with synchronous_commit = local or a cancel request, and each row that was
// read on either machine, read on a stock standby, or sent to a logical consumer. It must also get all rows of a
// publisher to which it subscribes. In the end the standby must have the primary's rows, and pg_amcheck, verify and
// doctor must pass.
func TestFailoversUnderFaults(t *testing.T) {
	s := newFailoverSite(t, int(pgtest.DefaultMajor))
	s.run(s.drawSchedule(*failoverCount, *failoverOnly))
}

// TestFailoversWithoutPageImages has no stock standby, which would need the images.
func TestFailoversWithoutPageImages(t *testing.T) {
	s := newFailoverSite(t, int(pgtest.DefaultMajor), "-c", "full_page_writes=off")
	s.run(s.drawSchedule(*failoverCount, *failoverOnly))
	want(t, s.url(), "select full_page_writes::text from pg_control_checkpoint()", "false")
}

func TestFailoversOnEachMajor(t *testing.T) {
	for _, major := range pg.Majors() {
		t.Run(fmt.Sprint(int(major)), func(t *testing.T) {
			s := newFailoverSite(t, int(major))
			s.run(s.drawSchedule(4, "^(killed-backend|stopped-command|partition|power-cut)$"))
		})
	}
}

const (
	siteNodes  = 3
	siteAgents = 2
	// siteCounters is the number of rows, one to a page, that make the database larger than its disk.
	siteCounters = 15000
)

// failoverSite numbers its machines from 0, the nodes first.
type failoverSite struct {
	*managed
	major       int
	random      *rand.Rand
	network     *netns.Network
	disks       []*clonetest.Disk // of the agents
	nodeToken   string            // file
	adminCert   string            // file
	standbyCert string            // file

	mayBeStale atomic.Bool  // a frozen server may answer
	reads      atomic.Int64 // that were checked
}

// newFailoverSite passes options to both servers.
func newFailoverSite(t *testing.T, major int, options ...string) *failoverSite {
	files := t.TempDir()
	s := &failoverSite{random: randtest.New(t), nodeToken: filepath.Join(files, "node-token"), adminCert: filepath.Join(files, "admin.pem")}
	s.managed = managedWithoutNodes(t)
	s.major = major
	s.standbyCert = filepath.Join(sharedDirectory(t), "standby.pem")
	var err error
	s.network, err = netns.New(t.Context(), os.Getpid()%10000, siteNodes+siteAgents)
	noError(t, err)
	t.Cleanup(func() { noError(t, s.network.Close()) })
	t.Setenv("EVERPAGE_TLS_CERT", s.adminCert)
	s.useMajor(major)
	for i := range siteNodes {
		s.nodes = append(s.nodes, nodetest.New(t, nodetest.Config{
			Binary: everpage, Data: filepath.Join(t.TempDir(), "node"), Args: s.nodeArgs(i), Env: []string{"EVERPAGE_TLS_CERT="},
			Host: s.network.Address(i), Command: s.network.Enter(i),
		}))
		if i == 0 {
			s.makeCredentials()
		}
	}
	for i := range siteAgents {
		disk, dir := newExt4(t, 2<<30)
		s.disks = append(s.disks, disk)
		c := s.newAgentIn(dir, s.network.Address(siteNodes+i)+":5432")
		c.Options = slices.Concat(c.Options, forAllClients, []string{"-c", "wal_retrieve_retry_interval=500ms"}, options)
		c.Wrapper = s.network.Enter(siteNodes + i)
		c.LogFile = filepath.Join(files, fmt.Sprint("agent", i))
	}
	s.createDatabase()
	return s
}

func (s *failoverSite) nodeArgs(i int) []string {
	args := slices.Concat(s.args, []string{"--node", fmt.Sprint("node", i+1), "--shards", "8"})
	if i == 0 {
		return args
	}
	return append(args, "--join", s.nodes[0].Address(), "--token-file", s.nodeToken)
}

// makeCredentials runs on the first node's machine, where no certificate is needed.
func (s *failoverSite) makeCredentials() {
	run := func(args ...string) []byte {
		line := slices.Concat(s.network.Enter(0), []string{everpage, "--server", s.nodes[0].Address()}, args)
		cmd := exec.CommandContext(withPatience(s.t), line[0], line[1:]...)
		cmd.Env = append(os.Environ(), "EVERPAGE_TLS_CERT=")
		cmd.Stderr = s.t.Output()
		out, err := cmd.Output()
		noError(s.t, err)
		return out
	}
	noError(s.t, os.WriteFile(s.nodeToken, run("node", "token", "--nodes", "10"), 0o600))
	noError(s.t, os.RemoveAll(s.adminCert))
	run("cert", "issue", "test", "--role", "admin", "--out", s.adminCert)
	s.shareCertificate()
	s.makeToken()
}

func (s *failoverSite) createDatabase() {
	first := s.agents[0]
	noError(s.t, first.Start(first.CreateArgs()...))
	s.awaitHolder(first)
	s.must(ledger.CreateTable, "create table counters (id int primary key, n int, pad text) with (fillfactor = 10)",
		fmt.Sprintf("insert into counters select i, 0, repeat('x', 500) from generate_series(1, %d) i", siteCounters))
	s.startSpare(s.agents[1])
}

// readLast requires the last confirmed commit of a server that answers. It waits for one that is paused.
func (s *failoverSite) readLast(ctx context.Context, conn *pgx.Conn) error {
	commits := s.ledger.Commits()
	if len(commits) == 0 {
		return nil
	}
	last := commits[len(commits)-1]
	excused := s.mayBeStale.Load()
	var found bool
	if err := conn.QueryRow(ctx, "select exists (select from acks where id = $1)", last.ID).Scan(&found); err != nil {
		return err
	}
	if !found && !excused && !s.mayBeStale.Load() {
		s.t.Errorf("the server at %s has answered without commit %d", conn.PgConn().Conn().RemoteAddr(), last.ID)
	}
	s.reads.Add(1)
	return nil
}

func (s *failoverSite) run(schedule []failoverFault) {
	load := s.startFullLoad()
	s.awaitWell()
	load.check()
	for i, fault := range schedule {
		s.ledger.ResetGap()
		began := time.Now()
		fault.inject(s, s.holder())
		s.awaitWell()
		s.mayBeStale.Store(false)
		load.check()
		s.t.Logf("%d: %s took %.1f s, with no commit for %.1f s", i+1, fault.name, time.Since(began).Seconds(), s.ledger.ResetGap().Seconds())
		if s.t.Failed() {
			return
		}
	}
	load.stop()
	s.checkIndexes()
	s.node().Must(s.t, "backup", "now")
	s.node().Must(s.t, "verify")
	eventually(s.t, "doctor finds no fault", succeeds(s.t, s.node(), "doctor"))
}

// holder returns the index of that agent.
func (s *failoverSite) holder() int {
	view := s.awaitView("there is a holder", func(v *pb.PrimaryView) bool { return v.Holder != nil })
	return slices.IndexFunc(s.agents, func(c *primarytest.Agent) bool { return c.Address == view.Holder.Address })
}

// awaitWell starts the agents that have ended, as a service manager would, and checks the primary once it has a spare.
func (s *failoverSite) awaitWell() {
	s.t.Helper()
	for _, c := range s.agents {
		if !c.Running() {
			noError(s.t, c.Start())
		}
	}
	s.wantCommits()
	s.awaitView("a spare could take over", func(v *pb.PrimaryView) bool {
		return v.Holder != nil && v.Followed != "" && v.Refusal == "" && v.Order == nil && len(v.Spares) == siteAgents-1
	})
	s.wantCommits()
	eventually(s.t, "the counters can be read", func() (bool, string) {
		ctx, cancel := context.WithTimeout(s.t.Context(), 30*time.Second)
		defer cancel()
		got, err := pgtest.Query(ctx, s.url(), "select (select sum(n) from counters) - (select count(*) from acks)")
		if err == nil && got != "0" {
			s.t.Fatalf("the counters differ from the commits by %s", got)
		}
		return err == nil, fmt.Sprint(err)
	})
}

func (s *failoverSite) checkIndexes() {
	bin := binOf(s.t, pgtest.DefaultMajor)
	url := strings.ReplaceAll(s.url(), "+", "%20")
	out, err := exec.CommandContext(withPatience(s.t), filepath.Join(bin, "pg_amcheck"), "--install-missing", "--heapallindexed", url).CombinedOutput()
	if err != nil || len(out) > 0 {
		s.t.Errorf("pg_amcheck: %v: %s", err, out)
	}
}
