//go:build long

package console_test

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
)

// This file tests the ways from what a user knows (a row, a table or a time) to the undo of the whole accident.

// fill sets the last field of a name in the view's search form.
func (b *browser) fill(name, value string) {
	b.t.Helper()
	b.until(fmt.Sprintf(`document.querySelector('.search [name=%s]')`, name))
	get[string](b, fmt.Sprintf(`[...document.querySelectorAll('.search [name=%s]')].at(-1).value = %q`, name, value))
}

func (b *browser) search() {
	b.t.Helper()
	b.do(chromedp.Click(`.search [type=submit]`))
}

// visit follows a link of the header.
func (b *browser) visit(view string) {
	b.t.Helper()
	b.do(chromedp.Click(fmt.Sprintf(`header a[href="#%s"]`, view)), chromedp.WaitVisible("main > ."+view))
}

// candidate waits for the candidate whose summary has a word, and returns its selector.
func (b *browser) candidate(word string) string {
	b.t.Helper()
	position := fmt.Sprintf(`[...document.querySelectorAll('.candidates h3')].findIndex((h) => h.textContent.includes(%q)) + 1`, word)
	b.until(position)
	return fmt.Sprintf(".candidates > li:nth-child(%d)", get[int](b, position))
}

func (b *browser) lacks(selector, unwanted string) {
	b.t.Helper()
	if got := text(b, selector); strings.Contains(got, unwanted) {
		b.t.Errorf("%s has %q:\n%s", selector, unwanted, got)
	}
}

// catchUp waits until the node has all commits.
func (in *incident) catchUp(t *testing.T) {
	xid := in.primary.MustSQL(t, "shop", "select pg_current_xact_id()::xid")[0][0]
	eventually(t, func() (bool, string) {
		r := in.node.Run(t.Context(), "lsn", "--xid", xid)
		return r.Code == 0, r.Stderr
	})
}

// applyUndo downloads the script of the open view, and runs it on the primary.
func (in *incident) applyUndo(b *browser) {
	b.t.Helper()
	downloads := b.allowDownloads()
	b.shows(".actions", "everpage undo")
	b.do(chromedp.Click(".undo"))
	b.shows(".outcome", "The undo script is ready")
	script := downloaded(b.t, downloads, text(b, "a[download]"))
	if out, err := in.primary.Psql(b.t.Context(), "shop", script, nil); err != nil {
		b.t.Fatal(err, out)
	}
}

func (in *incident) want(t *testing.T, query string, want ...string) {
	t.Helper()
	if got := in.primary.MustSQL(t, "shop", query)[0]; !slices.Equal(got, want) {
		t.Errorf("%s: got %q, want %q", query, got, want)
	}
}

// loop runs a statement for each i up to n, in a transaction of its own.
func (in *incident) loop(t *testing.T, n int, statement string) {
	in.primary.MustSQL(t, "shop", "set synchronous_commit = off",
		fmt.Sprintf("do $loop$ begin for i in 1..%d loop %s; commit; end loop; end $loop$", n, statement))
}

func TestConsoleShowsTheEvidence(t *testing.T) {
	in := newIncident(t, 12*time.Hour)
	link, stop := startConsole(t, in.node)
	defer stop()
	b := openBrowser(t)
	b.do(chromedp.Navigate(link), chromedp.WaitVisible(".verdict"))
	for _, step := range []func(*testing.T, *browser, *incident){narrowing, rowToSeries, deletingChoice, equalRows, oddKey} {
		in.nextHour(t)
		in.catchUp(t)
		b.visit("branches") // so that no step reads the result of the one before
		step(t, b, in)
	}
}

// A table or a time leaves one candidate.
func narrowing(t *testing.T, b *browser, in *incident) {
	b.visit("accidents")
	b.shows(".incidents", "candidates, the latest first", "coupons", "orders")
	b.lacks(".incidents", "everpage undo")
	b.fill("table", "orders")
	b.search()
	b.shows(".notable", in.update, in.later)
	b.shows(".incidents", "One candidate", "transaction "+in.update)
	b.lacks(".candidates", "coupons")
	b.picture("evidence-table")

	b.fill("table", in.update)
	b.search()
	b.shows(".incidents .problem", "Could not search", in.update)
	b.fill("table", "")
	b.fill("from", "before-xid-"+in.drop)
	b.fill("to", "xid-"+in.drop)
	b.search()
	b.shows(".incidents", "One candidate", "transaction "+in.drop)
	b.fill("from", "xid-"+in.update)
	b.fill("to", "before-xid-"+in.later)
	b.search()
	b.shows(".incidents", "Nothing stands out")
}

// One damaged row leads to its transaction, that to its series, and the undo of the series keeps later work.
func rowToSeries(t *testing.T, b *browser, in *incident) {
	in.loop(t, 30, "update orders set customer = 'nobody' where id = i")
	in.primary.MustSQL(t, "shop", "update orders set amount = 1 where id = 500")
	in.catchUp(t)
	b.visit("row")
	b.fill("table", "orders")
	b.fill("value", "7")
	b.search()
	b.shows(".rows", "id=7 in shop.public.orders", "4 versions", in.update, in.later, "existing")
	b.shows(".rows del", "customer 7")
	b.shows(".rows ins", "nobody")
	b.picture("evidence-row")

	b.do(chromedp.Click(".rows tbody tr:first-child a"))
	b.shows(".series", "series of 30 transactions")
	b.picture("evidence-member")
	b.do(chromedp.Click(".series a"))
	b.shows(".summary .effect", "customer (30 rows)")
	b.shows(".summary .effect ins", "nobody")
	b.shows("h1", "30 transactions")
	in.applyUndo(b)
	b.shows(".outcome .effect del", "nobody")
	b.picture("evidence-series")
	in.want(t, "select count(*) filter (where customer = 'nobody'), sum(amount) filter (where id = 500) from orders", "0", "1.00")
}

// A flag that deletes rows is in the command and the script only once the user has checked it.
func deletingChoice(t *testing.T, b *browser, in *incident) {
	in.primary.MustSQL(t, "shop", "create table archive as select * from orders where id <= 405; delete from orders where id <= 405")
	in.catchUp(t)
	b.visit("accidents")
	b.shows(b.candidate("archive"), "Shares a table with")
	b.do(chromedp.Click(b.candidate("archive") + " h3 a"))
	b.shows(".optional", "Also delete about 405 rows", "--empty-new-tables")
	b.lacks(".actions .command", "--empty-new-tables")
	b.allowDownloads()
	b.do(chromedp.Click(".undo"))
	b.shows(".outcome", "wrote 405 rows")
	b.picture("evidence-choice")

	b.do(chromedp.Click(".optional input"))
	b.shows(".actions .command", "--empty-new-tables")
	b.lacks(".outcome", "ready")
	in.applyUndo(b)
	in.want(t, "select count(*), (select count(*) from archive) from orders", "1201", "0")
}

// Rows are in conflict if they would return to a table without a key that has them again.
func equalRows(t *testing.T, b *browser, in *incident) {
	in.primary.MustSQL(t, "shop", "create table visits as select generate_series(1, 60) n")
	in.nextHour(t)
	in.primary.MustSQL(t, "shop", "truncate visits")
	in.nextHour(t)
	in.primary.MustSQL(t, "shop", "insert into visits select generate_series(1, 40)")
	in.catchUp(t)
	b.visit("accidents")
	b.do(chromedp.Click(b.candidate("visits") + " h3 a"))
	b.shows(".summary", "visits")
	b.do(chromedp.Click(".undo"))
	b.shows(".outcome", "wrote an equal row", "40 ")
	b.picture("evidence-equal-rows")
}

// What the user types stays text in the page, and in the command that the page shows.
func oddKey(t *testing.T, b *browser, in *incident) {
	const table, value = `"-it's <b>"`, `it's --server $(echo x) <img src=x> &a=#?`
	in.primary.MustSQL(t, "shop", `create table `+table+` ("--a=<i>" text, b text, n int, primary key ("--a=<i>", b))`,
		"insert into "+table+" values ($v$"+value+"$v$, '', 0), ('other', '', 0)")
	in.loop(t, 210, "update "+table+" set n = i")
	in.catchUp(t)
	b.visit("row")
	b.fill("table", table)
	b.fill("column", "b")
	b.search()
	b.shows(".rows .problem", "Could not read the history") // two rows match

	b.do(chromedp.Click(`.search [type=button]`))
	b.fill("column", "--a=<i>")
	b.fill("value", value)
	b.search()
	b.shows(".rows", "211 versions", "the newest 200", value)
	b.shows(".rows tbody tr:last-child del", "10")
	if get[bool](b, `!!document.querySelector('main img, main b, main i')`) {
		t.Error("a name or a value was not treated as text")
	}
	b.picture("evidence-odd")
	line := get[string](b, `document.querySelector('.rows code').textContent`)
	if !strings.HasSuffix(line, " --server "+in.node.Address()) {
		t.Fatalf("the command lacks the server: %s", line)
	}
	out, err := exec.CommandContext(t.Context(), "bash", "-c", `"$0"`+strings.TrimPrefix(line, "everpage"), *binary).Output()
	if err != nil || strings.Count(string(out), value) != 211 {
		t.Errorf("%s: %v\n%s", line, err, out)
	}

	b.fill("value", "absent")
	b.search()
	b.shows(".rows", "No row had this key")
}
