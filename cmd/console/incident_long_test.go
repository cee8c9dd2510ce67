//go:build long

package console_test

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	cdpbrowser "github.com/chromedp/cdproto/browser"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// shows waits until an element has all the texts.
func (b *browser) shows(selector string, texts ...string) {
	b.t.Helper()
	eventually(b.t, func() (bool, string) {
		got := text(b, selector)
		lacks := slices.ContainsFunc(texts, func(want string) bool { return !strings.Contains(got, want) })
		return !lacks, fmt.Sprintf("%s has %q; the page shows:\n%s", selector, texts, text(b, "body"))
	})
}

// allowDownloads returns the directory that downloads go to.
func (b *browser) allowDownloads() string {
	b.t.Helper()
	dir := b.t.TempDir()
	allow := cdpbrowser.SetDownloadBehaviorParams{Behavior: cdpbrowser.SetDownloadBehaviorBehaviorAllow, DownloadPath: dir}
	if _, err := chromedp.CallBrowser(b.ctx, cdpbrowser.SetDownloadBehavior, allow); err != nil {
		b.t.Fatal(err)
	}
	return dir
}

// downloaded waits for a script.
func downloaded(t *testing.T, dir, file string) (script string) {
	t.Helper()
	eventually(t, func() (bool, string) {
		b, err := os.ReadFile(filepath.Join(dir, file))
		script = string(b)
		return strings.Contains(script, "\nCOMMIT;\n"), fmt.Sprint("the download: ", err)
	})
	return script
}

// incident is a primary that had several accidents, with good work after them.
type incident struct {
	primary *pgtest.Server
	node    *nodetest.Node
	clones  *nodetest.Clones

	update, later, odd, drop string // transaction IDs

	behind time.Duration // the primary's clock
}

// nextHour advances the primary's clock, if that is behind, and runs an hourly job. It keeps accidents apart however fast
// the machine is.
func (in *incident) nextHour(t *testing.T) {
	if in.behind == 0 {
		return
	}
	in.behind -= time.Hour
	if err := in.primary.ShiftClock(t.Context(), -in.behind); err != nil {
		t.Fatal(err)
	}
	in.primary.MustSQL(t, "postgres", "update scores set n = n + 1")
}

// oddTable is a name with markup, a quote, a line break, and a character that reverses the text after it.
const oddTable = "\"<img src=x>'\n\u202egnp\""

func newIncident(t *testing.T, behind time.Duration) *incident {
	build(t)
	in := &incident{behind: behind, primary: pgtest.New(t, pgtest.Config{Major: 16, Settings: map[string]string{"autovacuum": "off"}})}
	in.primary.MustSQL(t, "postgres", "create database shop", "create table scores as select generate_series(1, 500) n")
	in.nextHour(t)
	in.primary.MustSQL(t, "shop",
		"create table orders (id int primary key, customer text, status text, amount numeric(8, 2), note text)",
		"insert into orders select i, 'customer ' || i % 40, (array['paid', 'shipped', 'open'])[i % 3 + 1], i * 1.25, "+
			"case when i % 4 = 0 then 'leave at the door' end from generate_series(1, 1200) i",
		"create function tax() returns int return 19",
		"create unlogged table cart (id int)",
		"create table "+oddTable+` (id int primary key, "<b>v</b>" text, "__proto__" text)`,
		"insert into "+oddTable+" values (1, null), (2, 'NULL'), (3, ''), (4, repeat('long ', 100))")
	in.node = nodetest.New(t, nodetest.Config{Binary: *binary, Data: filepath.Join(t.TempDir(), "node"), Args: []string{"--store", "file://" + t.TempDir()}})
	in.node.Must(t, "attach", in.primary.ConnString("postgres")+" password=sesame", "--wait", "--timeout", "60s")
	commit := func(sql ...string) string {
		return in.primary.MustSQL(t, "shop", "begin", strings.Join(sql, ";"), "select set_config('my.xid', pg_current_xact_id()::xid::text, false)",
			"commit", "select current_setting('my.xid')")[0][0]
	}
	commit("create table coupons (code text primary key, percent int)", "insert into coupons values ('WELCOME', 10), ('SPRING', 15)")
	in.nextHour(t)
	in.update = commit("update orders set status = 'cancelled', note = null")
	commit("insert into orders values (1201, 'customer 1', 'open', 20)")
	in.later = commit("update orders set amount = 99 where id = 7")
	in.odd = commit("update " + oddTable + ` set "<b>v</b>" = case id when 1 then 'NULL' when 3 then E'<script>x</script>\n\u202eab' end`)
	in.nextHour(t)
	in.drop = commit("drop table coupons, " + oddTable)
	eventually(t, func() (bool, string) {
		r := in.node.Run(t.Context(), "lsn", "--xid", in.drop)
		return r.Code == 0, r.Stderr
	})
	in.node.Must(t, "backup", "now") // du counts only what is on disk

	in.clones = startClones(t, in.node, 16)
	return in
}

// The console leads from a mark on the time line to the rows, a clone and an undo script, and leaves the primary alone.
func TestConsoleInAnIncident(t *testing.T) {
	in := newIncident(t, 0)
	const content = "select md5(string_agg(o::text, ',' order by id)) from orders o"
	damaged := in.primary.MustSQL(t, "shop", content)[0][0]
	link, stop := startConsole(t, in.node)
	b := openBrowser(t)
	downloads := b.allowDownloads()
	if _, err := chromedp.Call(b.ctx, emulation.SetTimezoneOverride, emulation.SetTimezoneOverrideParams{TimezoneID: "Australia/Darwin"}); err != nil {
		t.Fatal(err)
	}
	open := func(view string) { b.do(chromedp.Navigate(strings.Split(link, "#")[0] + "#" + view)) }
	server := " --server " + in.node.Address()

	b.do(chromedp.Navigate(link), chromedp.Click(`header a[href="#time"]`))
	b.shows("header", fmt.Sprintf("Primary 127.0.0.1 port %d", in.primary.Port()), "Times in Australia/Darwin")
	if status := b.view("status"); strings.Contains(status, "sesame") {
		t.Errorf("the status has the password: %s", status)
	}
	var committed struct {
		Transactions []struct{ Time time.Time }
	}
	if err := in.node.JSON(t.Context(), &committed, "changes"); err != nil || len(committed.Transactions) != 3 {
		t.Fatalf("changes: %v, %v", committed, err)
	}
	local := committed.Transactions[1].Time.In(time.FixedZone("", 570*60)).Format("2006-01-02 15:04:05-07:00")
	b.shows(".notable", "Searched from", "3 transactions", local, "shop.public.orders: 1,200 updated", "Dropped table shop.public.coupons",
		`"<img src=x>'\n\u202Egnp"`, "WAL does not record who ran")
	b.shows(".ask + div", "Commits around")
	b.picture("incident-time")

	// A mark is opened with the keyboard.
	b.do(chromedp.Focus(fmt.Sprintf(`.stand a[href$="xid=%s"]`, in.update)), chromedp.KeyEvent("\r"))
	b.shows(".transaction", "Transaction "+in.update, "Committed at "+local[:19], "Showing the first 50 of 1,200 rows", "Changed in these: status, note.")
	const cells = `[...document.querySelectorAll('.rows tbody tr')].slice(0, 4).map((r) => [...r.cells].map((c) =>
		[...c.children].map((v) => ({DEL: '-', INS: '+'}[v.tagName] ?? '') + (v.querySelector('.null') ? '<null>' : v.textContent)).join(' ')).join('|'))`
	if got, want := get[[]string](b, cells)[3], "|4|customer 4|-shipped +cancelled|5.00|-leave at the door +<null>"; got != want {
		t.Errorf("the fourth row is %q, want %q", got, want)
	}
	b.picture("incident-rows")
	b.do(chromedp.Click(`.rows p button`))
	b.shows(".rows", "first 1,000 of 1,200 rows", "everpage changes --xid "+in.update+" -o csv --protect-formulas"+server)
	b.do(chromedp.Reload())
	b.shows(".rows", "first 50 of")

	b.do(chromedp.Click(`.actions section:first-child button`))
	b.shows(".actions", "The clone before-"+in.update+" started")
	uri := strings.Trim(strings.TrimPrefix(text(b, ".actions .command code"), "psql "), "'")
	if n, err := pgtest.Query(t.Context(), uri, "select count(*) from orders where status <> 'cancelled'"); err != nil || n != "1200" {
		t.Errorf("the clone at %s has %s orders that are not cancelled: %v", uri, n, err)
	}

	// A conflict gives no script, but the later transaction and the ways to continue.
	b.do(chromedp.Click(`.undo`))
	b.shows(".outcome", "No script was written", "id = 7", "it merges 1 row", "This undoes 1199 rows", "only in part",
		"everpage undo --xid "+in.update+" --merge --file undo-"+in.update+"-merge.sql"+server)
	if got := text(b, ".outcome tbody a"); got != in.later {
		t.Errorf("the later transaction is %q, want %s", got, in.later)
	}
	b.picture("incident-conflict")
	b.do(chromedp.Click(`.way button`))
	file := "undo-" + in.update + "-merge.sql"
	b.shows(".outcome", "The undo script is ready", "wrote 1,200 rows", "psql -h 127.0.0.1 -p ", " -U postgres -X -f "+file+" shop",
		"The undo may be incomplete", "shop.public.cart")
	b.isOnScreen(".outcome .command")
	b.picture("incident-script")
	script := downloaded(t, downloads, file)

	// Names and values stay text, and NULL is not 'NULL'.
	open("transaction?xid=" + in.odd)
	b.shows(".rows", `"<img src=x>'\n\u202Egnp"`, "Changed: <b>v</b>.", "__proto__", "Show all")
	want := []string{`|1|-<null> +"NULL"|<null>`, `|2|-"NULL" +<null>|<null>`, `|3|-"" +<script>x</script>\n\u202Eab|<null>`}
	if got := get[[]string](b, cells)[:3]; !slices.Equal(got, want) {
		t.Errorf("the rows are %q, want %q", got, want)
	}
	if get[bool](b, `!!document.querySelector('main img, main script, main b') || document.body.textContent.includes('\u202e')`) {
		t.Error("a name or a value was not treated as text")
	}
	b.picture("incident-values")

	open("relations")
	b.shows(".sizes", "shop.public.coupons (dropped)", "shop.public.coupons_pkey (dropped)")
	b.picture("incident-relations")
	b.hasNoComplaints()

	// A part of a DROP is called a part.
	open("transaction?xid=" + in.drop)
	b.shows(".summary", "Dropped shop.public.coupons")
	get[string](b, `document.querySelector('.actions select').value = 'shop.public.coupons'`)
	b.do(chromedp.Click(`.undo`))
	b.shows(".outcome", "The undo script is ready", "table public.coupons", "The undo is partial", `<img src=x>'\n\u202Egnp`)
	b.picture("incident-drop")
	open("transaction?xid=1;x")
	b.shows(".transaction", "as numbers")
	stop()

	if files, err := os.ReadDir(downloads); err != nil || len(files) != 2 {
		t.Errorf("the downloads are %v, want %s and that of the DROP: %v", files, file, err)
	}
	if left, err := in.clones.List(t.Context()); err != nil || len(left) != 1 {
		t.Errorf("the clones are %v, want only the one that was asked for: %v", left, err)
	}

	// Neither the environment nor a machine that cannot run clones makes the console write or show "no changes".
	t.Setenv("EVERPAGE_INTO", in.primary.ConnString("shop"))
	t.Setenv("EVERPAGE_APPLY", "true")
	t.Setenv("EVERPAGE_PG_BIN", t.TempDir())
	link, stop = startConsole(t, in.node)
	defer stop()
	b.do(chromedp.Navigate(link), chromedp.WaitVisible(`.verdict`))
	open("transaction?xid=" + in.update)
	b.shows(".summary", "Could not read the rows", "can start clones")
	b.do(chromedp.Click(`.undo`))
	b.shows(".outcome", "No script was written", "either a script with --file, or a database")
	b.picture("incident-no-clones")

	if now := in.primary.MustSQL(t, "shop", content)[0][0]; now != damaged {
		t.Fatal("the console changed the primary")
	}
	if out, err := in.primary.Psql(t.Context(), "shop", script, nil); err != nil {
		t.Fatal(err, out)
	}
	got := in.primary.MustSQL(t, "shop", "select count(*), count(*) filter (where status = 'cancelled'), count(note), sum(amount) filter (where id = 7) from orders")[0]
	if want := []string{"1201", "0", "300", "99.00"}; !slices.Equal(got, want) {
		t.Errorf("after the script the orders are %q, want %q", got, want)
	}
	incomplete(t, b, in)
}

// The first page lists accidents of each kind, and the way back that it offers works.
func TestConsoleListsIncidents(t *testing.T) {
	in := newIncident(t, 7*time.Hour)
	in.nextHour(t)
	in.primary.MustSQL(t, "postgres", "create database reports")
	in.primary.MustSQL(t, "reports", "create table monthly as select generate_series(1, 50) n")
	in.primary.MustSQL(t, "shop", "create table users (id int primary key)", "insert into users select generate_series(1, 6000)",
		"create table tags (id int primary key)", "insert into tags select generate_series(1, 600)")
	in.loop(t, 5000, "delete from users where id = i")
	in.nextHour(t)
	in.loop(t, 500, "delete from tags where id = i")
	in.nextHour(t)
	in.primary.MustSQL(t, "postgres", "drop database reports")
	in.nextHour(t)
	in.primary.MustSQL(t, "shop", "create or replace function tax() returns int return 0")
	in.catchUp(t)
	in.node.Must(t, "backup", "now")
	t.Setenv("EVERPAGE_SERVER", in.node.Address()) // which the shell that runs a copied command may lack
	link, stop := startConsole(t, in.node, "--endpoint", "sql.example:6432", "--source", "default")
	defer stop()
	b := openBrowser(t)
	b.do(chromedp.Navigate(link))
	b.shows(".verdict", "7 possible accidents")
	for n, word := range []string{"tax", "reports", "tags", "users", "coupons", "4 updated", "orders"} {
		b.shows(fmt.Sprintf(".candidates > li:nth-child(%d)", n+1), word)
	}
	b.shows(b.candidate("users"), "5,000 transactions")
	b.shows(".incidents .routine", "Left out as routine", "scores")
	b.lacks(".incidents", "everpage undo")
	if get[bool](b, `!!document.querySelector('main img')`) {
		t.Error("a name was not treated as text")
	}
	b.picture("incidents")

	// The findings above the list may arrive at any time, and move the link away from a click at its position.
	get[bool](b, fmt.Sprintf("(document.querySelector(%q).click(), true)", b.candidate("reports")+" h3 a"))
	b.shows(".summary .command", "everpage undo --xid ")
	if line := text(b, ".summary code"); strings.Count(line, "--source") > 1 || strings.Count(line, "--server") != 1 {
		t.Errorf("a flag is missing or repeated: %s", line)
	}
	if !get[bool](b, `document.querySelector('.undo').disabled`) {
		t.Error("a script is offered for DROP DATABASE")
	}

	b.visit("accidents")
	b.do(chromedp.Click(b.candidate("tax") + " h3 a"))
	b.shows(".actions .command", "--revert-definitions")
	in.applyUndo(b)
	b.picture("incidents-definition")

	// Two episodes and a transaction are undone by one script.
	b.visit("accidents")
	for _, word := range []string{"users", "tags", "coupons"} {
		b.do(chromedp.Click(b.candidate(word) + " input"))
	}
	b.do(chromedp.Click(".together"))
	b.shows("h1", "5,501 transactions")
	in.applyUndo(b)
	b.picture("incidents-scripts")
	in.want(t, "select tax(), (select count(*) from users), (select count(*) from tags), (select count(*) from coupons), count(*) from "+oddTable,
		"19", "6000", "600", "2", "4")
	in.catchUp(t)
	b.visit("overview")
	b.shows(".verdict", "3 possible accidents")
	b.shows(".incidents", "Undone by")
	b.picture("incidents-undone")

	b.do(chromedp.Click(`header a[href="#time"]`))
	b.shows(".time", "Undo of", "psql -h sql.example -p 6432 ")
	b.shows(".notable .routine", "scores")
	b.shows(".notable table", "function public.tax")
	if got := text(b, ".notable table"); strings.Contains(got, "scores") {
		t.Errorf("the time line has routine: %s", got)
	}
	b.do(chromedp.Click(`header a[href="#relations"]`))
	b.shows(".sizes", "reports.public.monthly (dropped)")
}

// incomplete gives the console answers that lack something, and commands that run until they are interrupted.
func incomplete(t *testing.T, b *browser, in *incident) {
	var running atomic.Int32
	ask := func(ctx context.Context, w io.Writer, args ...string) error {
		const rest = `"notes": [], "unreadable": [{"database": "shop", "table": "public.cart", "reason": "it is unlogged"}]}`
		switch {
		case args[0] == "undo":
			running.Add(1)
			defer running.Add(-1)
			<-ctx.Done()
			return ctx.Err()
		case slices.Contains(args, "--limit=200"):
			io.WriteString(w, `{"from_lsn": "0/1", "to_lsn": "0/9", "transactions": [], "gaps": [{"from_lsn": "0/1", "to_lsn": "0/5"}], `+rest)
			return io.ErrUnexpectedEOF
		case args[0] == "changes":
			io.WriteString(w, `{"rows": [], "omitted_rows": 0, "tables": [], "events": [], `+rest)
			return io.ErrUnexpectedEOF
		}
		_, err := io.WriteString(w, in.node.Run(ctx, append([]string{"-o", "json"}, args...)...).Stdout)
		return err
	}
	link, stop := serve(t, ask)
	defer stop()
	b.do(chromedp.Navigate(link), chromedp.Click(`header a[href="#time"]`))
	b.shows(".notable", "incomplete", "from 0/1 to 0/5 was not searched", "Could not read shop.public.cart: it is unlogged")
	if got := text(b, ".notable"); strings.Contains(got, "No transaction") {
		t.Errorf("an incomplete list reads as empty: %s", got)
	}
	b.visit("accidents")
	b.shows(".incidents", "incomplete")
	b.lacks(".incidents", "Nothing stands out")
	b.do(chromedp.Navigate(strings.Split(link, "#")[0] + "#transaction?xid=" + in.update))
	b.shows(".summary", "incomplete", "Could not read shop.public.cart")
	if got := text(b, ".summary"); strings.Contains(got, "No changed rows") {
		t.Errorf("incomplete rows read as none: %s", got)
	}
	runs := func(want int32) {
		t.Helper()
		eventually(t, func() (bool, string) { return running.Load() == want, fmt.Sprint(want, " commands run") })
	}
	for _, leave := range []string{`.outcome .working button`, `.back a`} {
		b.do(chromedp.Click(`.undo`))
		runs(1)
		b.shows(".outcome", "Rehearsing", "second")
		b.picture("incident-working")
		b.do(chromedp.Click(leave))
		runs(0)
	}
}
