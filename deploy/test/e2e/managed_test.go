package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/primarytest"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// managed is a source whose primary "everpage primary" runs.
type managed struct {
	t      *testing.T
	nodes  []*nodetest.Node
	store  string   // directory
	args   []string // of each node
	token  string   // file
	bin    string
	agents []*primarytest.Agent
	ledger ledger.Ledger
}

// newManaged starts nodes, and makes a token.
func newManaged(t *testing.T, nodes int) *managed {
	t.Helper()
	m := managedWithoutNodes(t)
	m.nodes = newCluster(t, nodes, m.args...)
	m.useMajor(15)
	m.makeToken()
	return m
}

func managedWithoutNodes(t *testing.T) *managed {
	store := t.TempDir()
	return &managed{t: t, store: store, args: []string{"--store", "file://" + store}, token: filepath.Join(t.TempDir(), "token")}
}

func (m *managed) useMajor(major int) {
	m.bin = binOf(m.t, major)
}

func (m *managed) makeToken() {
	token := m.nodes[0].Must(m.t, "cert", "token", "db")
	noError(m.t, os.WriteFile(m.token, []byte(token), 0o600))
}

func (m *managed) servers() string {
	return (&nodetest.Cluster{Nodes: m.nodes}).Addresses()
}

// newAgent returns an agent that is not started.
func (m *managed) newAgent() *primarytest.Agent {
	return m.newAgentIn(sharedDirectory(m.t), fmt.Sprint("127.0.0.1:", freePort(m.t)))
}

func (m *managed) newAgentIn(dir, address string) *primarytest.Agent {
	t := m.t
	noError(t, os.Chmod(dir, 0o755))
	c, err := primarytest.New(primarytest.Config{
		Binary: everpage, Dir: dir, Address: address, Sockets: sharedDirectory(t), Options: []string{"-c", "shared_buffers=16MB"},
		Args: []string{"--server", m.servers(), "--token-file", m.token, "--disk", smallestDisk, "--failover-after", "3s", "--pg-bin", m.bin},
	})
	noError(t, err)
	t.Cleanup(func() {
		noError(t, c.KillMachine())
		if t.Failed() {
			log := c.Log()
			t.Logf("log of the agent at %s:\n%s", c.Address, log[max(0, len(log)-12000):])
		}
	})
	m.agents = append(m.agents, c)
	return c
}

// create returns the holder of a new database with the table of the ledger.
func (m *managed) create() *primarytest.Agent { return m.createOn(m.newAgent()) }

func (m *managed) createOn(c *primarytest.Agent) *primarytest.Agent {
	noError(m.t, c.Start(c.CreateArgs()...))
	m.awaitHolder(c)
	m.must(ledger.CreateTable)
	return c
}

func (m *managed) addSpare() *primarytest.Agent {
	c := m.newAgent()
	m.startSpare(c)
	return c
}

func (m *managed) startSpare(c *primarytest.Agent, args ...string) {
	m.t.Helper()
	noError(m.t, c.Start(args...))
	m.awaitSpare(c)
}

func (m *managed) awaitSpare(c *primarytest.Agent) {
	m.t.Helper()
	m.awaitView("the agent is a spare", func(v *pb.PrimaryView) bool {
		return slices.ContainsFunc(v.Spares, func(x *pb.PrimaryCopy) bool { return x.Address == c.Address && x.Problem == "" })
	})
}

// node returns one that is running.
func (m *managed) node() *nodetest.Node {
	for _, n := range m.nodes {
		select {
		case <-n.Done():
		default:
			return n
		}
	}
	return m.nodes[0]
}

func (m *managed) awaitView(what string, ok func(*pb.PrimaryView) bool) (view *pb.PrimaryView) {
	m.t.Helper()
	client, err := m.node().Client()
	noError(m.t, err)
	defer client.Close()
	eventually(m.t, what, func() (bool, string) {
		var err error
		view, err = client.WatchPrimary(withPatience(m.t), &pb.WatchPrimaryRequest{})
		return err == nil && ok(view), fmt.Sprint(view, err)
	})
	return view
}

// awaitHolder waits until the nodes follow an agent's server, and returns its directory.
func (m *managed) awaitHolder(c *primarytest.Agent) string {
	m.t.Helper()
	view := m.awaitView("the agent at "+c.Address+" runs the primary", func(v *pb.PrimaryView) bool {
		return v.Holder.GetAddress() == c.Address && v.Followed != ""
	})
	m.commitOn(primarytest.URL(c))
	return view.Followed
}

func (m *managed) commitOn(url string) {
	m.t.Helper()
	eventually(m.t, "the primary commits", func() (bool, string) {
		ctx, cancel := context.WithTimeout(m.t.Context(), 5*time.Second)
		defer cancel()
		_, err := pgtest.Query(ctx, url, "select lo_create(0)")
		return err == nil, fmt.Sprint(err)
	})
}

func (m *managed) url() string { return primarytest.URL(m.agents...) }

// must runs statements on the primary.
func (m *managed) must(statements ...string) {
	m.t.Helper()
	ctx := withPatience(m.t)
	conn, err := ledger.Dial(m.url())(ctx)
	noError(m.t, err)
	defer conn.Close(ctx)
	for _, sql := range statements {
		_, err := conn.Exec(ctx, sql)
		noError(m.t, err)
	}
}

// startLoad runs clients that commit, and returns the function that stops them.
func (m *managed) startLoad() (stop func()) {
	clients := ledger.NewClients(m.t.Context())
	m.t.Cleanup(clients.Stop)
	insert := func(ctx context.Context, conn *pgx.Conn, c *ledger.Commit) error {
		ctx, cancel := context.WithTimeout(ctx, clientTimeout)
		defer cancel()
		return ledger.Insert(ctx, conn, c)
	}
	for range 2 {
		clients.Go(ledger.Dial(m.url()), 5*time.Millisecond, m.ledger.Record(insert))
	}
	return clients.Stop
}

// wantCommits waits for more commits of the load, and requires all so far.
func (m *managed) wantCommits() {
	m.t.Helper()
	awaitCommits(m.t, &m.ledger, 20)
	m.wantLedger()
}

// awaitCommits waits for so many further commits.
func awaitCommits(t *testing.T, commits *ledger.Ledger, more int) {
	t.Helper()
	goal := commits.Len() + more
	eventually(t, "clients commit", func() (bool, string) { return commits.Len() >= goal, fmt.Sprint(commits.Len(), " of ", goal) })
}

func (m *managed) wantLedger() {
	m.t.Helper()
	commits := m.ledger.Commits()
	if missing := m.readLedger().Missing(commits); len(missing) > 0 {
		m.t.Fatalf("%d of %d confirmed commits are lost, first %+v", len(missing), len(commits), missing[0])
	}
}

func (m *managed) readLedger() (rows ledger.Rows) {
	m.t.Helper()
	eventually(m.t, "the primary answers", func() (bool, string) {
		ctx, cancel := context.WithTimeout(m.t.Context(), 10*time.Second)
		defer cancel()
		var err error
		rows, err = ledger.Read(ctx, m.url(), ledger.SelectRows)
		return err == nil, fmt.Sprint(err)
	})
	return rows
}

// wantNoLogin requires that the primary has nothing with which the nodes would log in, and that its commits wait for no standby.
func (m *managed) wantNoLogin() {
	m.t.Helper()
	want(m.t, m.url(), "select string_agg(rolname, ' ') from pg_roles where rolname ~ 'everpage'", "")
	want(m.t, m.url(), "select string_agg(slot_name, ' ') from pg_replication_slots where slot_name ~ 'everpage'", "")
	want(m.t, m.url(), "select string_agg(user_name::text, ' ') from pg_hba_file_rules where user_name::text ~ 'everpage'", "")
	want(m.t, m.url(), "select count(*) from pg_stat_replication", "0")
	want(m.t, m.url(), showStandbyNames, "")
}

const showStandbyNames = "show synchronous_standby_names"

func (m *managed) awaitLog(c *primarytest.Agent, text string) {
	m.t.Helper()
	eventually(m.t, "the agent says "+text, func() (bool, string) { return strings.Contains(c.Log(), text), "" })
}

func (m *managed) awaitDirectories(c *primarytest.Agent, n int) {
	m.t.Helper()
	eventually(m.t, fmt.Sprintf("the agent has %d directories", n), func() (bool, string) { return len(c.Directories()) == n, fmt.Sprint(c.Directories()) })
}

// killProcess kills a descendant of an agent whose command line has a text.
func (m *managed) killProcess(c *primarytest.Agent, text string) {
	m.t.Helper()
	pids := c.Processes(text)
	if len(pids) == 0 {
		m.t.Fatalf("the agent has no process with %q", text)
	}
	noError(m.t, syscall.Kill(pids[len(pids)-1], syscall.SIGKILL))
}

// awaitOtherDirectory waits until the nodes follow another directory than one, and returns its agent.
func (m *managed) awaitOtherDirectory(old string) (holder *primarytest.Agent, directory string) {
	m.t.Helper()
	view := m.awaitView("a successor is followed", func(v *pb.PrimaryView) bool { return v.Holder != nil && v.Followed != "" && v.Followed != old })
	holder = m.agents[slices.IndexFunc(m.agents, func(c *primarytest.Agent) bool { return c.Address == view.Holder.Address })]
	return holder, m.awaitHolder(holder)
}

func TestPrimaryFailsOver(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	first := m.create()
	second := m.addSpare()
	m.startLoad()
	m.must(createPhysicalSlot, "alter system set work_mem = '7MB'")
	m.awaitLog(first, "holder: postgresql://postgres@")
	m.wantNoLogin()

	noError(t, first.Stop())
	m.awaitHolder(second)
	want(t, m.url(), userSlots, "replica")
	want(t, m.url(), "show work_mem", "7MB")
	m.wantCommits()
	m.startSpare(first)
	m.awaitDirectories(first, 0)

	noError(t, second.KillMachine())
	directory := m.awaitHolder(first)
	m.wantCommits()

	m.killProcess(first, "checkpointer")
	m.awaitOtherDirectory(directory)
	m.wantCommits()
	m.awaitDirectories(first, 1)
	shows(t, m.node(), 0, "status", "^holder .*"+first.Address, `ANY 1 \("node1"\)`, "^last failover .*after a failure")
	eventually(t, "one lease is left", func() (bool, string) {
		status := m.node().Must(t, "status")
		return strings.Count(status, "\nlease") == 1, status
	})
}
