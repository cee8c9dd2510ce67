//go:build long

package e2e

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/randtest"
	"everpage/wal/retry"
)

var branchFaults = flag.Int("branch-faults", 100, "number of faults in TestBranchesUnderFaults")

// isolatedEnv marks the copy of the test binary that runs in a network namespace of its own.
const isolatedEnv = "EVERPAGE_TEST_ISOLATED"

// Each node and endpoint runs under a group of its own, by which the firewall tells their packets apart.
const nodeGroup, endpointGroup = 61000, 61100

func asGroup(gid int) []string {
	return []string{"setpriv", "--keep-groups", "--pdeathsig", "keep", "--regid", fmt.Sprint(gid)}
}

// takeNumber is a transaction whose receipt is the next value of a counter. Two servers that both acknowledge would give
// one number to two commits, of which the table can hold only one. It sends a cancel request if the commit is slow.
func takeNumber(ctx context.Context, conn *pgx.Conn, c *ledger.Commit) error {
	canceled := make(chan struct{})
	slow := time.AfterFunc(2*time.Second, func() {
		defer close(canceled)
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_ = conn.PgConn().CancelRequest(ctx)
	})
	err := conn.QueryRow(ctx, `with taken as (update counter set n = n + 1 returning n), moved as (update filler set id = id, pad = md5(pad) where id = $1::int % 5000)
		insert into ledger select n, $1::int, repeat(md5(n::text), 8) from taken returning n::text`, c.ID).Scan(&c.Receipt)
	if !slow.Stop() {
		<-canceled
	}
	return err
}

// branchChaos is three nodes and two endpoints.
type branchChaos struct {
	t         *testing.T
	random    *rand.Rand
	nodes     []*nodetest.Node
	endpoints []*sqlEndpoint
	ledger    ledger.Ledger
}

func (c *branchChaos) nft(rules string) {
	c.t.Helper()
	cmd := exec.Command("nft", "-f", "-")
	cmd.Stdin = strings.NewReader(rules)
	if out, err := cmd.CombinedOutput(); err != nil {
		c.t.Fatalf("nft: %v: %s", err, out)
	}
}

// cut drops the packets that match any of some rules, until heal is called.
func (c *branchChaos) cut(rules ...string) (heal func()) {
	table := fmt.Sprint("inet cut", c.random.Uint32())
	c.nft(fmt.Sprintf("table %s { chain out { type filter hook output priority 0; %s drop; }; }", table, strings.Join(rules, " drop; ")))
	return func() { c.nft("delete table " + table) }
}

// serving is the endpoint that runs the branch, with the processes of its mount and server.
func (c *branchChaos) serving() (i, mount, server int) {
	eventually(c.t, "one endpoint runs the branch", func() (bool, string) {
		found := 0
		for k, d := range c.endpoints {
			for _, name := range d.writers() {
				i, found = k, found+1
				mount, server, _ = d.home.Processes(name)
			}
		}
		return found == 1 && mount > 0 && server > 0, fmt.Sprint(found, " servers")
	})
	return i, mount, server
}

func pause(pids ...int) (resume func()) {
	for _, pid := range pids {
		_ = syscall.Kill(pid, syscall.SIGSTOP) // it may have ended
	}
	return func() {
		for _, pid := range pids {
			_ = syscall.Kill(pid, syscall.SIGCONT)
		}
	}
}

// endpointFault harms the endpoint that runs the branch.
func (c *branchChaos) endpointFault() (what string, heal func()) {
	i, mount, server := c.serving()
	d, nothing := c.endpoints[i], func() {}
	switch c.random.IntN(9) {
	case 0:
		_ = syscall.Kill(server, syscall.SIGKILL)
		return "kill the server", nothing
	case 1:
		_ = syscall.Kill(mount, syscall.SIGKILL)
		return "kill the mount", nothing
	case 2:
		return "pause the server", pause(server)
	case 3:
		return "pause the mount", pause(mount)
	case 4:
		return "pause the endpoint", pause(d.cmd.Process.Pid)
	case 5:
		d.stop(syscall.SIGKILL)
		return "kill the endpoint", d.start
	case 6: // its clients still reach it
		return "cut off the endpoint", c.cut(fmt.Sprintf("meta skgid %d tcp sport != %d", endpointGroup+i, d.port), fmt.Sprintf("meta skgid %d tcp dport %d", endpointGroup+1-i, d.port))
	case 7:
		return "cut between the endpoints", c.cut(fmt.Sprintf("meta skgid %d tcp dport %d", endpointGroup+1-i, d.port), fmt.Sprintf("meta skgid %d tcp dport %d", endpointGroup+i, c.endpoints[1-i].port))
	}
	d.stop(syscall.SIGKILL)
	noError(c.t, d.home.KillSupervisor())
	_, _ = syscall.Kill(server, syscall.SIGKILL), syscall.Kill(mount, syscall.SIGKILL)
	for _, name := range d.writers() {
		dir := filepath.Join(d.home.Dir, name)
		entries, _ := os.ReadDir(dir)
		for _, entry := range entries {
			_ = syscall.Unmount(filepath.Join(dir, entry.Name()), syscall.MNT_DETACH) // one of them is the mount point
		}
		eventually(c.t, "the endpoint's disk is deleted", func() (bool, string) { err := os.RemoveAll(dir); return err == nil, fmt.Sprint(err) })
	}
	return "lose the endpoint's machine", func() { noError(c.t, d.home.Supervise()); d.start() }
}

// nodeFault harms one node, or sometimes a majority.
func (c *branchChaos) nodeFault() (what string, heal func()) {
	chosen := c.random.Perm(3)[:[]int{1, 1, 1, 1, 2, 3}[c.random.IntN(6)]]
	var pids []int
	var rules []string
	for _, i := range chosen {
		pids, rules = append(pids, c.nodes[i].Pid()), append(rules, fmt.Sprint("meta skgid ", nodeGroup+i))
	}
	switch c.random.IntN(3) {
	case 0:
		return fmt.Sprint("pause nodes ", chosen), pause(pids...)
	case 1:
		return fmt.Sprint("cut off nodes ", chosen), c.cut(rules...)
	}
	for _, i := range chosen {
		c.nodes[i].Kill9()
	}
	return fmt.Sprint("kill nodes ", chosen), func() {
		errs := make([]error, len(chosen))
		var starting sync.WaitGroup
		for k, i := range chosen {
			starting.Go(func() { errs[k] = c.nodes[i].StartAgain(c.t.Context()) })
		}
		starting.Wait()
		noError(c.t, errors.Join(errs...))
	}
}

// isolated runs the calling test again in a network namespace of its own, and reports whether this is that run.
func isolated(t *testing.T) bool {
	if os.Getenv(isolatedEnv) == "" {
		cmd := exec.Command("sh", append([]string{"-c", `ip link set lo up && exec "$0" "$@"`}, append(os.Args, "-test.run=^"+t.Name()+"$")...)...)
		cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), isolatedEnv+"=1"), os.Stdout, os.Stderr
		cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
		if err := cmd.Run(); err != nil {
			t.Fatalf("the test in its network namespace, which takes root: %v", err)
		}
		return false
	}
	if links, err := net.Interfaces(); err != nil || len(links) != 1 {
		t.Fatalf("the test changes the firewall, and is not in a namespace of its own: %v, %v", links, err)
	}
	return true
}

func TestBranchesUnderFaults(t *testing.T) {
	if !isolated(t) {
		return
	}
	c := &branchChaos{t: t, random: rand.New(rand.NewPCG(randtest.Seed(t), 0))}
	for i := range 3 {
		args := []string{"--node", fmt.Sprint("node", i+1), "--shards", "8", "--dead-after", "1h"}
		if i > 0 {
			args = append(args, "--join", c.nodes[0].Address())
		}
		for _, name := range []string{"--raft", "--gossip"} { // all nodes may restart at once
			args = append(args, name, fmt.Sprint("127.0.0.1:", freePort(t)))
		}
		c.nodes = append(c.nodes, nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"), Args: args, Command: asGroup(nodeGroup + i)}))
	}
	n, s := c.nodes[0], newPrimary(t)
	s.MustSQL(t, "postgres", "create table counter as select 0 as n", "create table ledger (n int primary key, id int unique, pad text)",
		"create table filler as select g as id, md5(g::text) as pad from generate_series(0, 4999) g", "create index on filler (id)", "create index on filler (pad)")
	attach(t, n, s)
	settled(t, n, map[string]int{"node1": 8, "node2": 8, "node3": 8})
	cert := filepath.Join(t.TempDir(), "endpoint.pem") // with which endpoints use TCP
	n.Must(t, "cert", "issue", "endpoint", "--out", cert)
	for i := range 2 {
		d := newEndpoint(t, n, "--server", (&nodetest.Cluster{Nodes: c.nodes}).Addresses(), "--node-cert", cert)
		d.stop(syscall.SIGTERM)
		d.wrapper = asGroup(endpointGroup + i)
		d.start()
		c.endpoints = append(c.endpoints, d)
	}
	uri := c.endpoints[0].branch(n, "create", "dev")
	clients := ledger.NewClients(t.Context())
	defer clients.Stop()
	for i := range 4 {
		dial := ledger.Dial(c.endpoints[i%2].through(uri) + "?connect_timeout=15&client_min_messages=error")
		clients.Go(dial, 5*time.Millisecond, c.ledger.Record(takeNumber))
	}
	progress := func() {
		t.Helper()
		before := c.ledger.Len()
		eventually(t, "commits return", func() (bool, string) { return c.ledger.Len() > before+20, "" })
	}
	for round := 0; round < *branchFaults && !t.Failed(); round++ {
		progress()
		faults := [][]func() (string, func()){{c.endpointFault}, {c.nodeFault}, {c.endpointFault, c.nodeFault}}[c.random.IntN(3)]
		var names []string
		var heals []func()
		for _, fault := range faults {
			name, heal := fault()
			names, heals = append(names, name), append(heals, heal)
		}
		length := time.Duration(c.random.IntN(6000)) * time.Millisecond
		t.Logf("%s %d, after %d commits: %s for %s", time.Now().Format(time.TimeOnly), round, c.ledger.Len(), strings.Join(names, " and "), length)
		noError(t, retry.Sleep(t.Context(), length))
		for _, heal := range heals {
			heal()
		}
	}
	progress()
	clients.Stop()

	for _, d := range c.endpoints { // what is checked comes from the nodes
		d.stop(syscall.SIGTERM)
	}
	c.endpoints[0].start()
	branch := c.endpoints[0].branchServer(pgtest.DefaultMajor, "dev", uri, "")
	rows := branch.MustSQL(t, "postgres", "select n, id, pad = repeat(md5(n::text), 8) from ledger order by n")
	for i, row := range rows {
		if row[0] != strconv.Itoa(i+1) || row[2] != "t" {
			t.Fatalf("row %d is %v", i+1, row)
		}
	}
	numbers, err := ledger.Read(t.Context(), branch.ConnString("postgres"), "select id, n from ledger")
	noError(t, err)
	if lost := numbers.Missing(c.ledger.Commits()); len(lost) > 0 {
		t.Errorf("%d acknowledged commits are lost or have another number; the first: %+v", len(lost), lost[0])
	}
	want(t, uri, "select n || ' ' || (select count(*) from filler) from counter", fmt.Sprint(len(rows), " 5000"))
	if _, err := branch.Amcheck(t.Context()); err != nil {
		t.Error(err)
	}
	t.Logf("%d commits", len(rows))
}
