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
	"strings"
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
	pgtest.NeedsServer(t)
	build(t)
	cluster := startLocalCluster(t)
	b := openBrowser(t)
	link := regexp.MustCompile(`http://\S+`).FindString(cluster.run("console"))
	b.do(chromedp.Navigate(link))
	b.shows("h1", "The database is running")
	b.shows(".card.primary", "cluster/primary", "MB on a disk of 256 MB")
	b.shows(".card.server", "Spare", "ready", "primary2")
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
	after("move", `document.querySelector('.card.primary.good')?.textContent.includes('primary2')`)
	b.shows(".events", "node1 stopped responding", "node1 returned", "a new primary")
	b.shows(".agents", "holder", "spare", "ready", "ANY 2", "after a shutdown")
	b.picture("cluster-after-move")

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
