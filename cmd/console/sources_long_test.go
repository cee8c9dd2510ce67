//go:build long

package console_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// With two named sources the console begins with the list, and each view is about the source that is selected.
func TestConsoleWithSources(t *testing.T) {
	build(t)
	node := nodetest.New(t, nodetest.Config{Binary: *binary, Data: filepath.Join(t.TempDir(), "node"), Args: []string{"--node", "node1"}})
	servers := map[string]*pgtest.Server{}
	for _, name := range []string{"billing", "shop"} {
		servers[name] = pgtest.New(t, pgtest.Config{})
		node.Must(t, "attach", servers[name].URI("postgres"), "--source", name, "--wait")
		servers[name].MustSQL(t, "postgres", fmt.Sprintf("create table only_in_%s as select generate_series(1, 200) id", name))
	}
	link, stop := startConsole(t, node)
	defer stop()
	b := openBrowser(t)
	b.do(chromedp.Navigate(link))
	b.shows("h1", "2 of 2 sources streaming")

	b.do(chromedp.Click(`.sources a[href^="/?source=shop"]`))
	b.shows("h1", "History is intact")
	b.do(chromedp.Click(`nav a[href="#time"]`))
	b.shows(".notable", "only_in_shop")
	b.shows(".time", "--source shop")
	b.picture("sources-time")

	get[bool](b, `(() => { const s = document.getElementById('source'); s.value = 'billing'; s.dispatchEvent(new Event('change')); return true; })()`)
	b.shows(".notable", "only_in_billing")
	if page := text(b, "main"); strings.Contains(page, "shop") {
		t.Errorf("the view of billing shows:\n%s", page)
	}

	if err := servers["shop"].Stop(t.Context(), pgtest.Immediate); err != nil {
		t.Fatal(err)
	}
	b.do(chromedp.Click(`nav a[href="#sources"]`))
	b.shows("h1", "1 of 2 sources needs attention")
	b.shows(".sources tbody tr:last-child", "waiting")
	b.picture("sources")
	b.hasNoComplaints()
}

func TestConsoleListsBranches(t *testing.T) {
	build(t)
	node := nodetest.New(t, nodetest.Config{Binary: *binary, Data: filepath.Join(t.TempDir(), "node")})
	node.Must(t, "attach", pgtest.New(t, pgtest.Config{}).URI("postgres"), "--wait")
	link, stop := startConsole(t, node)
	defer stop()
	b := openBrowser(t)
	b.do(chromedp.Navigate(link))
	b.shows("h1", "History is intact")
	b.do(chromedp.Click(`nav a[href="#branches"]`))
	b.shows("h1", "No branches")

	for _, args := range [][]string{{"staging"}, {"zoo"}, {"pr-17", "--from", "staging", "--ttl", "2d"}, {"retry", "--from", "pr-17"}} {
		node.Must(t, append([]string{"branch", "create"}, args...)...)
	}
	b.shows("h1", "4 branches, 0 awake")
	for _, want := range []string{"pr-17", "staging", "asleep", "0 bytes", "in 1 day 23 hours"} {
		b.shows(".branches tbody tr:nth-child(2)", want)
	}
	b.shows(".branches tbody tr:nth-child(3)", "retry")
	b.shows(".connect", "everpage branch url staging", "everpage branch exec staging --endpoint 127.0.0.1:5433 --server "+node.Address()+" -- psql")
	b.picture("branches")
	b.hasNoComplaints()
}
