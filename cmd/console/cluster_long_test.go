//go:build long

package console_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"everpage/deploy/test/pgtest"
)

// localCluster is a cluster of deploy/local-cluster.sh, whose primary is on a small disk.
type localCluster struct {
	t   *testing.T
	dir string
}

func startLocalCluster(t *testing.T) localCluster {
	parent, err := os.MkdirTemp("", "evl") // the server's account must reach it
	if err != nil {
		t.Fatal(err)
	}
	c := localCluster{t, filepath.Join(parent, "cluster")}
	t.Cleanup(func() {
		c.run("stop")
		if err := os.Remove(parent); err != nil {
			t.Error(err)
		}
	})
	if err := os.Chmod(parent, 0o755); err != nil {
		t.Fatal(err)
	}
	c.run("start", "--disk", "256MB")
	return c
}

func (c localCluster) run(args ...string) string {
	c.t.Helper()
	program, err := filepath.Abs(*binary)
	if err != nil {
		c.t.Fatal(err)
	}
	cmd := exec.CommandContext(context.WithoutCancel(c.t.Context()), "../../deploy/local-cluster.sh", args...)
	cmd.Env = append(os.Environ(), "EVERPAGE="+program, "EVERPAGE_CLUSTER_DIR="+c.dir, "EVERPAGE_CLUSTER_SCALE=2")
	out, err := cmd.CombinedOutput()
	if err != nil {
		c.t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return string(out)
}

// fitsScreen checks that the Overview's picture, shards and charts need no scrolling at 1280 by 800.
func (b *browser) fitsScreen() {
	b.t.Helper()
	b.do(chromedp.EmulateViewport(1280, 800))
	b.until(`document.querySelector('.events').getBoundingClientRect().bottom + scrollY <= 800 && document.documentElement.scrollWidth <= 1280 &&
		[...document.querySelectorAll('.topology, .shard-map')].every((e) => e.scrollHeight <= e.clientHeight && e.scrollWidth <= e.clientWidth)`)
}

// The Overview follows the loss of a node, its return and a move of the primary, under load. The times are only logged.
func TestConsoleOfLocalCluster(t *testing.T) {
	build(t)
	cluster := startLocalCluster(t)
	b := openBrowser(t)
	link := regexp.MustCompile(`http://\S+`).FindString(cluster.run("console"))
	b.do(chromedp.Navigate(link))
	b.shows("h1", "The database is running")
	machine, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	b.shows(".card.primary", machine, "cluster/primary", "% local", "MB on a disk of 256 MB")
	b.shows(".card.server", "Spare", "ready", machine, "primary2")
	b.shows(".verdict .command", "psql 'postgresql://postgres@127.0.0.1:", "target_session_attrs=read-write")
	b.until(`document.querySelectorAll('.shard-map button').length === 64 && document.querySelectorAll('.shard-map .replica.full').length === 128`)
	after := func(command string, condition string) {
		t.Helper()
		cluster.run(strings.Fields(command)...)
		began := time.Now()
		b.until(condition)
		t.Logf("%s shows after %s", command, time.Since(began).Round(100*time.Millisecond))
	}

	// The shard of a table names it, and the name stays text.
	const table = `"<img src=x>"`
	ports, err := os.ReadFile(filepath.Join(cluster.dir, "ports"))
	if err != nil {
		t.Fatal(err)
	}
	port := regexp.MustCompile(`(?m)^primary (\d+)$`).FindStringSubmatch(string(ports))[1]
	b.shows(".card.primary", port)
	primary := fmt.Sprintf("postgresql://postgres@127.0.0.1:%s/postgres", port)
	if _, err := pgtest.Query(t.Context(), primary, "create table "+table+" as select generate_series(1, 100000) id"); err != nil {
		t.Fatal(err)
	}
	servers := strings.TrimSpace(cluster.run("servers"))
	var chunk struct{ Shard int }
	eventually(t, func() (bool, string) {
		out, err := exec.CommandContext(t.Context(), *binary, "chunk", "show", "postgres.public."+table, "--server", servers, "-o", "json").Output()
		if err == nil {
			err = json.Unmarshal(out, &chunk)
		}
		return err == nil, fmt.Sprint(err)
	})
	eventually(t, func() (bool, string) { // the inventory may lack the chunk for a moment
		response := b.view(fmt.Sprint("shard?shard=", chunk.Shard))
		return strings.Contains(response, "img src=x"), response
	})
	b.do(chromedp.Click(fmt.Sprintf(`.shard-map button[title^="Shard %d:"]`, chunk.Shard)))
	b.shows(".shard", "postgres.public."+table)

	// So does that of a replica.
	replica := exec.CommandContext(t.Context(), *binary, "restore", filepath.Join(cluster.dir, "replica", "<img src=x>"), "--standby", "--mount",
		"--disk", "256MB", "--primary", primary, "--clones", filepath.Join(cluster.dir, "clones"), "--server", servers)
	if out, err := replica.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", replica, err, out)
	}
	defer func() {
		if out, err := exec.Command(*binary, append(replica.Args[1:3:3], "--unmount", "--force", "--clones", filepath.Join(cluster.dir, "clones"))...).CombinedOutput(); err != nil {
			t.Errorf("unmount: %v\n%s", err, out)
		}
	}()
	b.shows(".card.server + .card.server", "Replica", "<img src=x>", "% local")
	if get[bool](b, `!!document.querySelector('main img')`) {
		t.Error("a name was not treated as text")
	}
	b.fitsScreen()
	b.picture("cluster")

	// node1 is the first that the console asks. One cause is one finding.
	after("kill node1", `document.querySelector('h1').textContent === 'Node node1 does not respond' &&
		document.querySelector('.card.node.bad').textContent.includes('node1') && document.querySelectorAll('.shard-map .unreachable').length > 0`)
	b.until(`/^1 fault\b/.test(document.querySelector('.alarms').textContent)`)
	b.shows(".shards", "with too few")
	b.fitsScreen()
	b.picture("cluster-without-node")
	after("restart node1", `!document.querySelector('.card.bad, .shard-map .unreachable') && document.querySelector('h1').textContent === 'The database is running'`)
	if _, err := pgtest.Query(t.Context(), primary, "select pg_create_restore_point('before-move')"); err != nil {
		t.Fatal(err)
	}
	history := b.historyBytes()
	after("move", `document.querySelector('.card.primary.good')?.textContent.includes('primary2')`)
	b.shows(".events", "node1 stopped responding", "node1 returned", "a new primary")
	b.shows(".agents", "holder", "spare", "ready", "ANY 2", "after a shutdown")
	b.shows(".alarms", "Last failover")
	b.picture("cluster-after-move")
	if now := b.historyBytes(); now < history/2 {
		t.Errorf("the history had %d bytes before the move, and has %d", history, now)
	}
	b.do(chromedp.Click(`nav a[href="#time"]`))
	b.until(`document.querySelectorAll('.branch').length > 1 && document.querySelectorAll('.chips .point ~ button').length === 1`)
	b.do(chromedp.Click(`nav a[href="#overview"]`))

	// Without two nodes, the page promises no restore, and says what hangs.
	cluster.run("kill", "node2")
	cluster.run("kill", "node3")
	b.shows(".verdict", "The database is paused", "2 nodes do not respond", "no responding node has", "no quorum", "History extends from")
	b.shows(".card.primary.bad", "paused")
	b.shows(".card.store.bad", "stalled")
	b.picture("cluster-without-quorum")
	cluster.run("restart", "node2")
	cluster.run("restart", "node3")
	b.shows(".verdict", "Restorable to any point")

	// A page that is opened later has the charts from before.
	b.do(chromedp.Reload())
	b.until(`document.querySelectorAll('.trends .curve').length >= 5 && document.querySelectorAll('.trends > :first-child .event').length >= 7`)

	// Another application on this host gets nothing that opens the console.
	headers := make(chan http.Header, 10)
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		headers <- r.Header
		fmt.Fprint(w, "another application")
	}))
	defer other.Close()
	b.do(chromedp.Navigate(other.URL))
	if cookie := (<-headers).Get("Cookie"); cookie != "" {
		t.Errorf("another port has received the cookie %s", cookie)
	}
	if n := get[int](b, "localStorage.length"); n != 0 {
		t.Errorf("another port can read %d stored values", n)
	}
}

// historyBytes returns the size of the history, once the nodes have written some of it to disk.
func (b *browser) historyBytes() int {
	b.t.Helper()
	var usage struct {
		Bytes int `json:"history_bytes"`
	}
	eventually(b.t, func() (bool, string) {
		err := json.Unmarshal([]byte(b.view("usage")), &usage)
		return err == nil && usage.Bytes > 0, fmt.Sprint(usage, err)
	})
	return usage.Bytes
}

// pid reads the first line of a file in the cluster's directory.
func (c localCluster) pid(file string) int {
	c.t.Helper()
	content, err := os.ReadFile(filepath.Join(c.dir, file))
	if err != nil {
		c.t.Fatal(err)
	}
	pid, err := strconv.Atoi(strings.Fields(string(content))[0])
	if err != nil {
		c.t.Fatal(err)
	}
	return pid
}

func (c localCluster) signal(pid int, signal syscall.Signal) {
	c.t.Helper()
	if err := syscall.Kill(pid, signal); err != nil {
		c.t.Fatal(err)
	}
}

// The headline names a missing spare, a frozen server or agent, and a missing primary.
func TestConsoleOfAnAilingPrimary(t *testing.T) {
	build(t)
	cluster := startLocalCluster(t)
	b := openBrowser(t)
	b.do(chromedp.Navigate(regexp.MustCompile(`http://\S+`).FindString(cluster.run("console"))))
	b.shows("h1", "The database is running")
	agent := cluster.pid("primary.pid")

	cluster.signal(cluster.pid("primary2.pid"), syscall.SIGTERM)
	b.shows(".verdict", "The database is running without a spare", "psql 'postgresql://")
	b.picture("without-spare")

	for _, frozen := range []struct {
		part string
		pid  int
	}{{"server", cluster.pid("primary/data/postmaster.pid")}, {"agent", agent}} {
		func() {
			cluster.signal(frozen.pid, syscall.SIGSTOP)
			defer cluster.signal(frozen.pid, syscall.SIGCONT)
			b.shows(".verdict", "The primary does not respond", "The "+frozen.part+" on ", "No spare is ready")
			b.shows(".card.primary.bad", "not responding")
		}()
		b.shows("h1", "The database is running without a spare")
	}

	cluster.signal(agent, syscall.SIGTERM)
	b.shows(".verdict", "No primary is running", "No spare is ready")
	b.picture("without-primary")
}
