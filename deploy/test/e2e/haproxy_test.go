package e2e

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"go.yaml.in/yaml/v4"

	"everpage/deploy/test/haproxytest"
	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/primarytest"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// httpAgent is an agent with --http.
type httpAgent struct {
	*primarytest.Agent
	http string
}

func (m *managed) newHTTPAgent() httpAgent {
	c := httpAgent{m.newAgent(), fmt.Sprint("127.0.0.1:", freePort(m.t))}
	c.Args = append(c.Args, "--http", c.http)
	return c
}

// request returns the status 0 if nothing answers.
func (c httpAgent) request(t *testing.T, method, path string) (status int, body string) {
	t.Helper()
	req, err := http.NewRequestWithContext(withPatience(t), method, "http://"+c.http+path, nil)
	noError(t, err)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close()
	content, err := io.ReadAll(resp.Body)
	noError(t, err)
	return resp.StatusCode, string(content)
}

// awaitChecks waits for the statuses of /primary and /readiness. /liveness must pass, and no answer may have a body.
func (c httpAgent) awaitChecks(t *testing.T, primary, readiness int) {
	t.Helper()
	statuses := map[string]int{"/primary": primary, "/readiness": readiness, "/liveness": http.StatusOK}
	for path, wanted := range statuses {
		for _, method := range []string{http.MethodGet, http.MethodHead, http.MethodOptions} {
			eventually(t, fmt.Sprint(method, " ", path, " gives ", wanted), func() (bool, string) {
				status, body := c.request(t, method, path)
				return status == wanted && body == "", fmt.Sprint(status, " ", body)
			})
		}
	}
}

// isHealthyForCompose runs the health check of the Compose file.
func (c httpAgent) isHealthyForCompose(t *testing.T) bool {
	t.Helper()
	content, err := os.ReadFile("../../compose/primary/compose.yaml")
	noError(t, err)
	var file struct {
		Services map[string]struct{ Healthcheck struct{ Test []string } }
	}
	noError(t, yaml.Unmarshal(content, &file))
	line := file.Services["db"].Healthcheck.Test[1:] // after CMD
	for i, arg := range line {
		line[i] = strings.ReplaceAll(arg, "127.0.0.1/8008", strings.ReplaceAll(c.http, ":", "/"))
	}
	return exec.CommandContext(withPatience(t), line[0], line[1:]...).Run() == nil
}

// proxied is a holder and a spare behind HAProxy.
type proxied struct {
	*managed
	first, second httpAgent
	proxy         *haproxytest.Proxy
	proxyURL      string
}

func newProxied(t *testing.T, nodes int) *proxied {
	p := &proxied{managed: newManaged(t, nodes)}
	p.first = p.newHTTPAgent()
	p.second = p.newHTTPAgent()
	proxy, err := haproxytest.Start(withPatience(t), t.TempDir(),
		haproxytest.Machine{SQL: p.first.Address, HTTP: p.first.http}, haproxytest.Machine{SQL: p.second.Address, HTTP: p.second.http})
	noError(t, err)
	t.Cleanup(func() {
		proxy.Stop()
		if t.Failed() {
			t.Logf("log of HAProxy:\n%s", proxy.Log())
		}
	})
	// It has no timeout, so only the proxy can free a client from a silent machine.
	address := url.URL{Scheme: "postgresql", User: url.UserPassword("postgres", primarytest.Password), Host: proxy.Address, Path: "/postgres"}
	p.proxy = proxy
	p.proxyURL = address.String() + "?sslmode=require"
	p.createOn(p.first.Agent)
	p.startSpare(p.second.Agent)
	return p
}

func (p *proxied) startProxiedLoad() {
	clients := ledger.NewClients(p.t.Context())
	p.t.Cleanup(clients.Stop)
	for range 2 {
		clients.Go(ledger.Dial(p.proxyURL), 5*time.Millisecond, p.ledger.Record(ledger.Insert))
	}
	p.wantCommits()
	p.ledger.ResetGap()
}

// wantCommitsAfter logs the longest wait for a commit. "make bench" measures it on a quiet machine.
func (p *proxied) wantCommitsAfter(fault string) {
	p.t.Helper()
	p.wantCommits()
	p.t.Logf("no commit for %s after %s", p.ledger.ResetGap(), fault)
}

func (p *proxied) openSession() *pgx.Conn {
	p.t.Helper()
	conn, err := pgx.Connect(withPatience(p.t), p.proxyURL)
	noError(p.t, err)
	p.t.Cleanup(func() { _ = conn.Close(context.Background()) }) // the proxy may have closed it
	return conn
}

// wantServedBy requires that a session commits, and on which agent.
func (p *proxied) wantServedBy(conn *pgx.Conn, c httpAgent) {
	p.t.Helper()
	var port string
	noError(p.t, conn.QueryRow(withPatience(p.t), "select current_setting('port') from lo_create(0)").Scan(&port))
	if address := net.JoinHostPort("127.0.0.1", port); address != c.Address {
		p.t.Fatalf("the session is on %s, want %s", address, c.Address)
	}
}

func TestHAProxyFollowsThePrimary_Slow(t *testing.T) {
	t.Parallel()
	p := newProxied(t, 1)
	p.startProxiedLoad()
	p.wantServedBy(p.openSession(), p.first)

	noError(t, p.first.Stop())
	p.wantServedBy(p.openSession(), p.second) // the proxy lets this one attempt wait for the take-over
	p.wantCommitsAfter("SIGTERM")

	directory := p.awaitHolder(p.second.Agent)
	var backend int
	noError(t, p.openSession().QueryRow(withPatience(t), "select pg_backend_pid()").Scan(&backend))
	noError(t, syscall.Kill(backend, syscall.SIGKILL))
	p.awaitOtherDirectory(directory)
	p.wantCommitsAfter("a killed backend")

	p.startSpare(p.first.Agent)
	idle := p.openSession()
	p.wantServedBy(idle, p.second)
	thaw := p.second.Freeze()
	ctx := withPatience(t)
	_, err := idle.WaitForNotification(ctx)
	if ctx.Err() != nil {
		t.Fatalf("the session on the frozen machine is still open: %v", err)
	}
	successor := p.openSession()
	p.wantServedBy(successor, p.first)
	p.wantCommitsAfter("a frozen machine")

	thaw()
	p.awaitSpare(p.second.Agent)
	p.wantServedBy(successor, p.first)
	p.wantCommits()
}

const noNode = -1

// awaitLeader waits until a node knows of another leader than the former one, and returns its index.
func (p *proxied) awaitLeader(asked *nodetest.Node, former int) (leader int) {
	p.t.Helper()
	eventually(p.t, "a leader is elected", func() (bool, string) {
		members, err := asked.Members(p.t.Context())
		leader = slices.IndexFunc(members, func(m nodetest.Member) bool { return m.Leader })
		return leader != noNode && leader != former, fmt.Sprint(members, err)
	})
	return leader
}

func TestElectionClosesNoSessionBehindHAProxy_Slow(t *testing.T) {
	t.Parallel()
	p := newProxied(t, 3)
	p.startProxiedLoad()
	session := p.openSession()
	for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM, syscall.SIGSTOP} {
		p.awaitView("a spare could take over", func(v *pb.PrimaryView) bool { return v.Refusal == "" && len(v.Spares) == 1 })
		index := p.awaitLeader(p.nodes[0], noNode)
		leader := p.nodes[index]
		survivor := p.nodes[(index+1)%len(p.nodes)]
		noError(t, leader.Signal(signal))
		p.awaitLeader(survivor, index)
		p.wantCommitsAfter(fmt.Sprintf("the leader's signal %q", signal))
		p.wantServedBy(session, p.first)
		if signal == syscall.SIGSTOP {
			noError(t, leader.Signal(syscall.SIGCONT))
			continue
		}
		<-leader.Done()
		noError(t, leader.StartAgain(withPatience(t)))
	}
}

// A holder fails its checks while the nodes have no majority, but it has no successor.
func TestPauseClosesNoSessionBehindHAProxy_Slow(t *testing.T) {
	t.Parallel()
	p := newProxied(t, 1)
	noError(t, p.second.Stop())
	session := p.openSession()
	noError(t, p.nodes[0].Signal(syscall.SIGSTOP))
	p.first.awaitChecks(t, http.StatusServiceUnavailable, http.StatusServiceUnavailable)
	eventually(t, "HAProxy has noticed", func() (bool, string) {
		log := p.proxy.Log()
		return strings.LastIndex(log, "machines/db1 is DOWN") > strings.LastIndex(log, "machines/db1 is UP"), log
	})
	noError(t, p.nodes[0].Signal(syscall.SIGCONT))
	p.wantServedBy(session, p.first)
}

func TestHTTPOfAAgentTellsOnlyItsState_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	holder := m.newHTTPAgent()
	spare := m.newHTTPAgent()
	noError(t, spare.Start())
	spare.awaitChecks(t, http.StatusServiceUnavailable, http.StatusServiceUnavailable) // there is no database yet
	m.createOn(holder.Agent)
	holder.awaitChecks(t, http.StatusOK, http.StatusOK)
	spare.awaitChecks(t, http.StatusServiceUnavailable, http.StatusOK)
	if !holder.isHealthyForCompose(t) || spare.isHealthyForCompose(t) {
		t.Error("the health check of Compose does not tell the holder from the spare")
	}

	for _, path := range []string{"/", "/master", "/leader", "/read-write"} {
		ask(t, holder.http, path, http.StatusOK, "")
		ask(t, spare.http, path, http.StatusServiceUnavailable, "")
	}
	for _, path := range []string{"/replica", "/patroni", "/config", "/cluster", "/debug/pprof/", "/debug/vars", "/password"} {
		ask(t, holder.http, path, http.StatusNotFound, "")
	}
	if status, _ := holder.request(t, http.MethodPost, "/primary"); status != http.StatusMethodNotAllowed {
		t.Errorf("POST /primary gives %d", status)
	}
	documented := regexp.MustCompile(`^(# (HELP|TYPE) everpage_machine_.*|everpage_machine_(primary|ready|silent_seconds\{part="(server|mount|disk)"\}) [-+.e\d]+)\n$`)
	metrics := ask(t, holder.http, "/metrics", http.StatusOK, "\neverpage_machine_primary 1\n")
	metrics += ask(t, spare.http, "/metrics", http.StatusOK, "\neverpage_machine_primary 0\n")
	for line := range strings.Lines(metrics) {
		if !documented.MatchString(line) {
			t.Errorf("/metrics has %q", line)
		}
	}
}

// The nodes tell a failure from a move, and have all series of "everpage primary" that the alerts and the dashboard use.
func TestFailoverIsMonitored_Slow(t *testing.T) {
	t.Parallel()
	const unplanned = "\neverpage_primary_unplanned_failover_time_seconds "
	m := managedWithoutNodes(t)
	node := fmt.Sprint("127.0.0.1:", freePort(t))
	m.nodes = newCluster(t, 1, append(m.args, "--http", node)...)
	m.useMajor(15)
	m.makeToken()
	awaitMetric := func(text string) (metrics string) {
		t.Helper()
		eventually(t, "the metrics have "+text, func() (bool, string) {
			metrics = ask(t, node, "/metrics", http.StatusOK, "")
			return strings.Contains(metrics, text), metrics
		})
		return metrics
	}
	first := m.newHTTPAgent()
	second := m.newHTTPAgent()
	m.createOn(first.Agent)
	m.startSpare(second.Agent)

	noError(t, first.Stop())
	m.awaitHolder(second.Agent)
	if metrics := awaitMetric("\neverpage_primary_failover_time_seconds "); strings.Contains(metrics, unplanned) {
		t.Errorf("a move counts as unplanned:\n%s", metrics)
	}

	m.startSpare(first.Agent)
	noError(t, second.KillMachine())
	m.awaitHolder(first.Agent)
	metrics := awaitMetric(unplanned)
	metrics += ask(t, first.http, "/metrics", http.StatusOK, "")
	for _, name := range managedMetric.FindAllString(textOfFile(t, "../../prometheus/alerts.yml"), -1) {
		if !regexp.MustCompile(`(?m)^` + name + `[ {]`).MatchString(metrics) {
			t.Errorf("%s is not in\n%s", name, metrics)
		}
	}
	if dashboard(t, managedMetric.MatchString, node, first.http) == 0 {
		t.Error("the dashboard shows no failover")
	}

	m.node().Must(t, "history", "fail-over", "--suspend")
	awaitMetric("\neverpage_primary_failover_suspended 1\n")
	m.node().Must(t, "history", "fail-over", "--cancel")
	awaitMetric("\neverpage_primary_failover_suspended 0\n")

	thaw := first.Freeze()
	defer thaw()
	awaitMetric("\neverpage_primary_lock_held 0\n")
}
