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

// isOnScreen requires that an element can be seen without scrolling.
func (b *browser) isOnScreen(selector string) {
	b.t.Helper()
	b.until(fmt.Sprintf(`((box) => box.top >= 0 && box.bottom <= innerHeight)(document.querySelector(%q).getBoundingClientRect())`, selector))
}

// The views of pages, relations and searches follow what the user does to the database and in the browser.
func TestConsoleFollowsItsUser(t *testing.T) {
	build(t)
	primary := pgtest.New(t, pgtest.Config{Settings: map[string]string{"autovacuum": "off"}})
	primary.MustSQL(t, "postgres", "create extension pageinspect",
		"create table orders as select generate_series(1, 5000) id, array[1] tags", "create table empty ()",
		"create table old_name as select generate_series(1, 5000) id", "create unlogged table scratch as select 1 id",
		"create index by_btree on orders (id)", "create index by_hash on orders using hash (id)",
		"create index by_brin on orders using brin (id)", "create index by_gin on orders using gin (tags)")
	node := nodetest.New(t, nodetest.Config{Binary: *binary, Data: filepath.Join(t.TempDir(), "node")})
	node.Must(t, "attach", primary.URI("postgres"), "--wait", "--timeout", "60s")
	primary.MustSQL(t, "postgres", "delete from orders where id = 1") // its record has an image, and no transaction
	writer := primary.MustSQL(t, "postgres", "delete from orders where id = 2 returning pg_current_xact_id()::xid")[0][0]

	link, stop := startConsole(t, node)
	defer stop()
	b := openBrowser(t)
	open := func(view string) { b.do(chromedp.Navigate(strings.Split(link, "#")[0] + "#" + view)) }
	b.do(chromedp.Navigate(link))
	b.shows("h1", "History is intact")
	b.do(chromedp.Navigate("about:blank"), chromedp.Navigate(link)) // the link is used up, but this browser is signed in
	b.shows("h1", "History is intact")

	open("pages?rel=postgres.public.orders")
	b.shows(".about", "by transaction "+writer+", committed at")
	b.do(chromedp.SendKeys(`#relation`, "old_name"))
	b.until(`document.querySelectorAll('.relations button').length <= 2`)
	b.do(chromedp.Click(`.relations button`))
	b.shows(".page h2", "old_name")
	b.do(chromedp.Reload())
	b.shows(".page h2", "old_name")
	get[bool](b, "history.back(), true")
	b.shows(".page h2", "orders")
	open("pages?rel=postgres.public.empty")
	b.shows(".page", "postgres.public.empty has no pages")

	for method, oracle := range map[string]string{
		"btree": "bt_metap('by_btree')",
		"hash":  "hash_metapage_info(get_raw_page('by_hash', 0))",
		"brin":  "brin_metapage_info(get_raw_page('by_brin', 0))",
		"gin":   "gin_metapage_info(get_raw_page('by_gin', 0))",
	} {
		open("pages?rel=postgres.public.by_" + method)
		b.shows(".about", "metapage of a "+method+" index")
		shown := get[[][]string](b, `[...document.querySelectorAll('.items tr')].map((r) => [...r.cells].map((c) => c.textContent))`)
		if len(shown) < 3 {
			t.Errorf("the metapage of %s has the fields %q", method, shown)
		}
		for _, field := range shown {
			if want := primary.MustSQL(t, "postgres", "select "+field[0]+" from "+oracle)[0][0]; field[1] != want {
				t.Errorf("%s of %s is %s, want %s", field[0], method, field[1], want)
			}
		}
	}

	open("relations")
	hasRow := func(name string, cell int, want string) {
		t.Helper()
		b.until(fmt.Sprintf(`[...document.querySelectorAll('.sizes tbody tr')]
			.some((r) => r.cells[0].textContent === 'postgres.public.%s' && r.cells[%d].textContent.startsWith(%q))`, name, cell, want))
	}
	hasRow("scratch", 1, "unlogged")
	primary.MustSQL(t, "postgres", "alter table old_name rename to new_name", "insert into empty select from generate_series(1, 1000)")
	b.do(chromedp.Click(`.relations .title button`))
	hasRow("empty", 2, "+")
	hasRow("new_name", 2, "–")

	open("accidents?from=2+hours+ago")
	b.shows(".incidents", "Searched from", "it was searched from its start")
}
