//go:build long

package console_test

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
	"golang.org/x/sync/errgroup"

	"everpage/cmd/console"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

var (
	binary   = flag.String("binary", "", "everpage to test; empty: it is built")
	pictures = flag.String("pictures", "", "directory for pictures of the page")
)

const patience = 90 * time.Second

// browser is a headless Chromium with the console open. It collects whatever the page complains about.
type browser struct {
	t          *testing.T
	ctx        context.Context
	complaints chan string
}

func openBrowser(t *testing.T) *browser {
	t.Helper()
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.DisableGPU, chromedp.Flag("disable-quic", true), chromedp.Flag("disable-component-update", true), chromedp.WindowSize(1280, 800))
	if os.Geteuid() == 0 {
		options = append(options, chromedp.NoSandbox) // Chromium does not start as root otherwise
	}
	ctx, cancel := chromedp.NewExecAllocator(t.Context(), options...)
	t.Cleanup(cancel)
	ctx, cancel = chromedp.NewContext(ctx)
	t.Cleanup(cancel)
	b := &browser{t: t, ctx: ctx, complaints: make(chan string, 100)}
	if err := chromedp.Listen(ctx, func(event any) {
		text := ""
		switch e := event.(type) {
		case *runtime.EventExceptionThrown:
			text = e.ExceptionDetails.Text
		case *log.EventEntryAdded:
			text = e.Entry.Text + " " + e.Entry.URL
		}
		if text != "" {
			select {
			case b.complaints <- text:
			default:
			}
		}
	}); err != nil {
		t.Fatalf("start Chromium: %v", err)
	}
	return b
}

func (b *browser) do(actions ...chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.ctx, patience)
	defer cancel()
	if err := chromedp.Do(ctx, actions...); err != nil {
		b.t.Fatalf("browser: %v; the page shows:\n%s", err, text(b, "body"))
	}
}

func (b *browser) hasNoComplaints() {
	b.t.Helper()
	for len(b.complaints) > 0 {
		b.t.Errorf("the browser complains: %s", <-b.complaints)
	}
}

// get is what an expression of the page gives, once its promise is kept.
func get[T any](b *browser, expression string) T {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.ctx, patience)
	defer cancel()
	v, err := chromedp.Run(ctx, chromedp.Evaluate[T](expression, chromedp.EvalAwaitPromise))
	if err != nil {
		b.t.Fatalf("browser: %s: %v", expression, err)
	}
	return v
}

func text(b *browser, selector string) string {
	b.t.Helper()
	return get[string](b, fmt.Sprintf("document.querySelector(%q)?.innerText ?? ''", selector))
}

// view returns the response to a request of the page.
func (b *browser) view(path string) string {
	b.t.Helper()
	const request = `fetch('/view/%s', { headers: { 'X-Everpage-Token': localStorage.getItem('everpage-token') } })
		.then((r) => (r.ok ? r.text() : Promise.reject(new Error(r.statusText))))`
	return get[string](b, fmt.Sprintf(request, path))
}

// until waits until an expression of the page is true.
func (b *browser) until(expression string) {
	b.t.Helper()
	eventually(b.t, func() (bool, string) {
		if get[bool](b, "!!("+expression+")") {
			return true, ""
		}
		return false, expression + "; the page shows:\n" + text(b, "body")
	})
}

// eventually waits until ok returns true. Its text says what is not so.
func eventually(t *testing.T, ok func() (bool, string)) {
	t.Helper()
	for end := time.Now().Add(patience); ; {
		done, state := ok()
		if done {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("not within %s: %s", patience, state)
		}
		select {
		case <-t.Context().Done():
			t.Fatal(t.Context().Err())
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// picture keeps what the page looks like, for people.
func (b *browser) picture(name string) {
	b.t.Helper()
	if *pictures == "" {
		return
	}
	for _, look := range []struct {
		name, scheme string
		width        int64
		height       int64
	}{{"light", "light", 1280, 800}, {"dark", "dark", 1280, 800}, {"phone", "light", 390, 844}} {
		b.do(chromedp.EmulateViewport(look.width, look.height))
		media := emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: look.scheme}}}
		if _, err := chromedp.Call(b.ctx, emulation.SetEmulatedMedia, media); err != nil {
			b.t.Fatal(err)
		}
		png, err := chromedp.Run(b.ctx, chromedp.FullScreenshot(100))
		if err != nil {
			b.t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(*pictures, name+"-"+look.name+".png"), png, 0o644); err != nil {
			b.t.Fatal(err)
		}
	}
	b.do(chromedp.EmulateViewport(1280, 800))
}

// startConsole runs the command as a user does, and returns its link and what ends it.
func startConsole(t *testing.T, n *nodetest.Node, flags ...string) (link string, stop func()) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), *binary, append([]string{"console", "--server", n.Address(), "-o", "json"}, flags...)...)
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var v struct{ Link string }
	if err := json.NewDecoder(bufio.NewReader(out)).Decode(&v); err != nil {
		t.Fatalf("everpage console: %v, %v", err, cmd.Wait())
	}
	return v.Link, func() {
		t.Helper()
		if err := cmd.Process.Signal(syscall.SIGINT); err != nil {
			t.Error(err)
		}
		if err := cmd.Wait(); err != nil {
			t.Errorf("the console did not end cleanly: %v", err)
		}
	}
}

// serve is startConsole in this process, with a function in place of the commands.
func serve(t *testing.T, ask console.Ask) (link string, stop func()) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	links := make(chan string, 1)
	var served errgroup.Group
	served.Go(func() error {
		return console.Serve(ctx, console.Site{Listener: l}, ask, console.Access{}, func(link string) error { links <- link; return nil })
	})
	return <-links, func() {
		cancel()
		if err := served.Wait(); err != nil {
			t.Error(err)
		}
	}
}

// startClones lets the consoles of a test start clones.
func startClones(t *testing.T, node *nodetest.Node, major int) *nodetest.Clones {
	t.Helper()
	clones, err := nodetest.StartClones(node)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := clones.Close(); err != nil {
			t.Error(err)
		}
	})
	programs, err := pgtest.Fetch(t.Context(), major)
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("EVERPAGE_CLONES", clones.Dir)
	t.Setenv("EVERPAGE_PG_BIN", programs)
	return clones
}

// TestConsole opens the console in a browser, beside a node and a primary under load: its figures are those of the command line.
func TestConsole(t *testing.T) {
	build(t)
	primary := pgtest.New(t, pgtest.Config{Major: 17})
	primary.MustSQL(t, "postgres",
		"create table orders (id int primary key, customer text, amount numeric)",
		"insert into orders select i, 'customer ' || i, i from generate_series(1, 500) i")
	node := nodetest.New(t, nodetest.Config{Binary: *binary, Data: filepath.Join(t.TempDir(), "node"), Args: []string{"--node", "node1", "--store", "file://" + t.TempDir(), "--archive-every", "1s"}})
	node.Must(t, "attach", primary.URI("postgres"), "--wait", "--timeout", "60s")
	primary.MustSQL(t, "postgres", "update orders set amount = amount + 1 where id < 20", "delete from orders where id = 3", "select pg_create_restore_point('before-deploy')",
		"insert into orders select i, 'customer ' || i, i from generate_series(501, 520) i", "checkpoint")

	clones := startClones(t, node, 17)
	link, stop := startConsole(t, node)
	b := openBrowser(t)
	b.do(chromedp.Navigate(link))
	// The headline has the fault that only doctor knows, until that is mended.
	b.shows("h1", "The backup was never verified")
	node.Must(t, "backup", "now")
	node.Must(t, "verify")
	b.do(chromedp.Click(".checks button:enabled"))
	b.until(`document.querySelector('h1').textContent === 'History is intact' && document.querySelectorAll('.nodes tbody tr').length === 1`)
	if strings.Contains(get[string](b, "location.href"), "token") {
		t.Error("the link's token stays in the address")
	}

	// At rest, all figures are those of the command line.
	b.shows(".card.node", "node1", "leader", "up to date", "64 shards")
	b.shows(".card.primary", "PostgreSQL 17", "100 % local")
	b.shows(".card.store", "WAL: up to date")
	node.Must(t, "backup", "now") // else its lag grows while we look
	for _, c := range []struct{ view, command string }{{"info", "info"}, {"shards", "shard list"}, {"relations", "rel list"}, {"lsn", "lsn"}, {"usage", "du --top 0"}, {"activity?top=5", "wal stats --top 5"}} {
		eventually(t, func() (bool, string) {
			want := node.Must(t, append(strings.Fields(c.command), "-o", "json")...)
			got := b.view(c.view)
			return got == want, fmt.Sprintf("%s: the page has\n%s\nthe command line\n%s", c.view, got, want)
		})
	}

	// It follows a load while that runs.
	if out, err := primary.Pgbench(t.Context(), "-i", "-s", "3", "postgres"); err != nil {
		t.Fatal(err, out)
	}
	var load errgroup.Group
	load.Go(func() error {
		_, err := primary.Pgbench(t.Context(), "-c", "4", "-T", "12", "postgres")
		return err
	})
	b.until(`/^\d+ [kM]B\/s$/.test(document.querySelector('.trends strong').textContent)`)
	if err := load.Wait(); err != nil {
		t.Fatal(err)
	}
	b.shows(".card.node", "up to date")
	b.fitsScreen()
	b.picture("overview")

	// A moment is found, and the lines to type name it.
	b.do(chromedp.Click(`nav a[href="#time"]`), chromedp.WaitVisible(`.time table`), chromedp.SetValue(`#moment`, "before-deploy"), chromedp.Click(`.ask button`))
	var point struct{ LSN string }
	if err := node.JSON(t.Context(), &point, "lsn", "--name", "before-deploy"); err != nil {
		t.Fatal(err)
	}
	b.until(fmt.Sprintf(`[...document.querySelectorAll('.command code')].some((c) => c.textContent === 'everpage restore /srv/before --lsn %s --server %s')`, point.LSN, node.Address()))
	b.until(`[...document.querySelectorAll('.wal .name')].some((n) => n.textContent === 'Heap') && document.querySelector('.chips button')?.textContent === 'before-deploy'`)

	// A clone of the moment is started, and the line that is shown connects to it.
	b.do(chromedp.Click(`.start button`))
	b.until(`!!document.querySelector('.start + div .command')`)
	words := strings.SplitN(text(b, ".start + div .command code"), " ", 2)
	if rows, err := pgtest.Query(t.Context(), strings.Trim(words[1], "'"), "select count(*) from orders"); err != nil || rows != "499" {
		t.Errorf("the clone by %q has %s rows, want 499: %v", words, rows, err)
	}
	b.until(`[...document.querySelectorAll('.chips button')].some((c) => c.textContent === 'before')`)
	b.shows(".start + div", "everpage clone rm before --clones "+clones.Dir)
	b.picture("time")
	b.do(chromedp.Reload())
	b.shows(".clone-list", "before", strings.Join(words, " "))

	// Relations are listed with what they were, and those that were written to are on the map.
	b.do(chromedp.Click(`nav a[href="#relations"]`))
	b.until(`[...document.querySelectorAll('.wal .name')].some((n) => n.textContent === 'postgres.public.pgbench_accounts') && document.querySelectorAll('.sizes tbody tr').length > 4`)
	b.picture("relations")

	// A page's versions are stepped through.
	b.do(chromedp.Navigate(strings.Split(link, "#")[0]+"#pages?rel=postgres.public.orders"), chromedp.WaitVisible(`.picture .changed`))
	first := text(b, ".about")
	b.do(chromedp.Click(`.versions button:first-child`))
	b.until(fmt.Sprintf(`document.querySelector('.about').innerText !== %q`, first))
	var versions []struct{ LSN string }
	if err := node.JSON(t.Context(), &versions, "page", "history", "postgres.public.orders", "0"); err != nil {
		t.Fatal(err)
	}
	if about := text(b, ".about"); !strings.Contains(about, versions[1].LSN) || !strings.Contains(about, fmt.Sprintf("of %d", len(versions))) {
		t.Errorf("of %d versions the second newest is %s, the page shows:\n%s", len(versions), versions[1].LSN, about)
	}
	b.picture("pages")

	b.hasNoComplaints()

	// It says that the node is gone, and goes on once that is back.
	b.do(chromedp.Click(`nav a[href="#overview"]`))
	b.until(`document.querySelector('h1')?.textContent === 'History is intact'`)
	node.Kill9()
	b.until(`document.querySelector('h1').textContent === 'No response' && !document.getElementById('trouble').hidden`)
	b.picture("gone")
	if err := node.StartAgain(t.Context()); err != nil {
		t.Fatal(err)
	}
	b.until(`document.querySelector('h1').textContent === 'History is intact' && document.getElementById('trouble').hidden`)

	stop()
	b.until(`document.getElementById('trouble').textContent.includes('no longer running')`)
	large(t, b, node, primary)
}

// large shows the console what the node says, with 99 more nodes, of which three can't be reached, a hole in history, and 10,000 more tables.
func large(t *testing.T, b *browser, node *nodetest.Node, primary *pgtest.Server) {
	primary.MustSQL(t, "postgres", `do $$ begin for i in 1..10000 loop
		execute format('create table many_%s as select 1 as x', i);
		if i % 500 = 0 then commit; end if;
	end loop; end $$`)
	enlarge := map[string]func(v map[string]any){
		"status": func(v map[string]any) {
			list := v["nodes"].([]any)
			for i := 2; i <= 100; i++ {
				n := maps.Clone(list[0].(map[string]any))
				n["name"], n["leader"] = fmt.Sprintf("<img src=x>node%d", i), false
				if i%33 == 0 {
					n["condition"] = "unreachable"
				}
				list = append(list, n)
			}
			v["nodes"] = list
		},
		"info": func(v map[string]any) {
			list := v["branches"].([]any)
			main := list[0].(map[string]any)
			main["holes"] = []string{"0/3000000 to 0/4000000 is missing"}
			left := maps.Clone(main)
			left["number"], left["alias"], left["lost_count"], left["holes"] = 2, "", 3, []string{}
			v["branches"] = append(list, left)
		},
	}
	ask := func(ctx context.Context, w io.Writer, args ...string) error {
		r := node.Run(ctx, append([]string{"-o", "json"}, args...)...)
		change := enlarge[args[0]]
		if change == nil || r.Code != 0 {
			_, err := io.WriteString(w, r.Stdout)
			return err
		}
		var v map[string]any
		if err := json.Unmarshal([]byte(r.Stdout), &v); err != nil {
			return err
		}
		change(v)
		return json.NewEncoder(w).Encode(v)
	}
	link, stop := serve(t, ask)
	defer stop()
	b.do(chromedp.Navigate(link))
	b.until(`document.querySelector('h1')?.textContent === 'History has a gap' && document.querySelectorAll('tbody tr').length === 100`)
	if row := text(b, "tbody tr"); !strings.Contains(row, "unreachable") {
		t.Errorf("nodes that can't be reached do not come first, but %s", row)
	}
	b.shows(".topology", "<img src=x>node100", "97 of 100 nodes up")
	if get[bool](b, `!!document.querySelector('main img')`) {
		t.Error("the name of a node was not treated as text")
	}
	b.picture("large")
	b.do(chromedp.Click(`nav a[href="#time"]`), chromedp.WaitVisible(`.time table`))
	b.until(`document.querySelectorAll('.branch').length === 2 && document.querySelectorAll('.ask select option').length === 3`)
	b.picture("branches")
	b.do(chromedp.Navigate(strings.Split(link, "#")[0] + "#pages"))
	began := time.Now()
	b.until(`document.querySelectorAll('.relations button').length > 0`)
	t.Logf("10,000 relations are listed within %s", time.Since(began))
	b.do(chromedp.SendKeys(`#relation`, "many_9999"))
	b.until(`document.querySelectorAll('.relations button').length === 1`)
	b.do(chromedp.Click(`.relations button`))
	b.until(`document.querySelector('.page h2')?.textContent === 'postgres.public.many_9999' && !!document.querySelector('.picture .tuple')`)
	b.do(chromedp.Click(`nav a[href="#relations"]`))
	b.until(`document.querySelector('.sizes + *, .sizes p button')?.textContent.includes('Show more of 10,0')`)
	b.do(chromedp.SendKeys(`.title input`, "many_77"))
	b.until(`document.querySelectorAll('.sizes tbody tr').length > 10 && [...document.querySelectorAll('.sizes tbody th')].every((n) => n.textContent.includes('many_77'))`)
}

// After a failover the commands for a commit that main does not have name its branch.
func TestConsoleAfterFailover(t *testing.T) {
	build(t)
	primary := pgtest.New(t, pgtest.Config{Settings: map[string]string{"autovacuum": "off", "wal_keep_size": "512MB"}})
	standby, err := primary.Standby(t.Context(), "standby", pgtest.Config{Dir: filepath.Join(t.TempDir(), "standby")})
	if err != nil {
		t.Fatal(err)
	}
	pgtest.CloseWith(t, standby)
	node := nodetest.New(t, nodetest.Config{Binary: *binary, Data: filepath.Join(t.TempDir(), "node")})
	node.Must(t, "attach", "--wait", "--timeout", "60s", fmt.Sprintf("host=127.0.0.1,127.0.0.1 port=%d,%d user=postgres dbname=postgres sslmode=disable target_session_attrs=read-write", primary.Port(), standby.Port()))
	primary.MustSQL(t, "postgres", "create table log (i int)")
	at, err := primary.FlushedLSN(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := standby.WaitReplayed(t.Context(), at); err != nil {
		t.Fatal(err)
	}
	standby.MustSQL(t, "postgres", "alter system set primary_conninfo = ''", "select pg_reload_conf()")
	if err := standby.WaitTrue(t.Context(), "select count(*) = 0 from pg_stat_wal_receiver"); err != nil {
		t.Fatal(err)
	}
	lost := ""
	for range 3 { // the new primary uses the first of these numbers again
		lost = primary.MustSQL(t, "postgres", "insert into log values (1) returning pg_current_xact_id()::xid")[0][0]
	}
	var point struct {
		LSN    string
		Branch int
	}
	eventually(t, func() (bool, string) {
		err := node.JSON(t.Context(), &point, "lsn", "--xid", lost)
		return err == nil, fmt.Sprint(err)
	})
	if err := primary.Kill9(t.Context()); err != nil {
		t.Fatal(err)
	}
	standby.MustSQL(t, "postgres", "select pg_promote()", "insert into log values (2)")

	link, stop := startConsole(t, node)
	defer stop()
	b := openBrowser(t)
	b.do(chromedp.Navigate(link), chromedp.Click(`nav a[href="#time"]`))
	b.until(`document.querySelectorAll('.branch').length === 2 && !!document.querySelector('.time table')`)
	b.do(chromedp.SetValue(`#moment`, lost), chromedp.Click(`.ask button`))
	b.until(fmt.Sprintf(`[...document.querySelectorAll('.command code')].some((c) => c.textContent === 'everpage restore /srv/after --lsn %s --branch %d --server %s')`, point.LSN, point.Branch, node.Address()))
	b.picture("failover")
	b.until(fmt.Sprintf(`document.querySelector('a[href="#transaction?xid=%s&branch=%d"]')`, lost, point.Branch))
	b.do(chromedp.Click(`.time section a[href^="#pages"]`))
	b.until(`document.querySelector('.page h2')?.textContent === 'postgres.public.log' && !!document.querySelector('.picture .tuple')`)
}

// The console goes to right before an accident, and tells locked rows from deleted ones.
func TestConsoleBeforeAnAccident(t *testing.T) {
	build(t)
	primary := pgtest.New(t, pgtest.Config{Settings: map[string]string{"autovacuum": "off", "timezone": "Pacific/Chatham"}})
	node := nodetest.New(t, nodetest.Config{Binary: *binary, Data: filepath.Join(t.TempDir(), "node")})
	node.Must(t, "attach", primary.URI("postgres"), "--wait", "--timeout", "60s")
	xid := func(sql string) string {
		return primary.MustSQL(t, "postgres", sql+" returning pg_current_xact_id()::xid")[0][0]
	}
	primary.MustSQL(t, "postgres", "create table orders as select generate_series(1, 3) as id", "select pg_create_restore_point('1h')")
	locker := primary.MustSQL(t, "postgres", "select pg_current_xact_id()::xid from orders where id = 1 for update")[0][0]
	accident := xid("delete from orders where id = 2")
	lsn := func(args ...string) string {
		var r struct{ LSN string }
		eventually(t, func() (bool, string) {
			err := node.JSON(t.Context(), &r, append([]string{"lsn"}, args...)...)
			return err == nil, fmt.Sprint(err)
		})
		return r.LSN
	}
	before, after := lsn("--xid", accident, "--before"), lsn("--xid", accident)

	link, stop := startConsole(t, node)
	defer stop()
	b := openBrowser(t)
	b.do(chromedp.Navigate(link))
	// A warning has its remedy, and a check that could not run is listed.
	b.until(`['Warning: The WAL that the primary retains', 'max_slot_wal_keep_size is -1', 'ALTER SYSTEM', 'Not checked (object store)']
		.every((t) => document.body.textContent.includes(t))`)
	b.picture("unchecked")
	b.do(chromedp.Click(`nav a[href="#time"]`), chromedp.WaitVisible(`.time table`))
	enter := func(moment string) { b.do(chromedp.SetValue(`#moment`, moment), chromedp.Click(`.ask button`)) }
	offers := func(name, at string) {
		t.Helper()
		b.until(fmt.Sprintf(`document.getElementById('clone')?.value === %q &&
			[...document.querySelectorAll('.command code')].some((c) => c.textContent.startsWith('everpage clone create %[1]s --lsn %s '))`, name, at))
	}
	enter("before transaction " + accident)
	offers("before", before)
	enter(accident)
	offers("after", after)
	b.do(chromedp.Click(fmt.Sprintf(`button[aria-label="Go to just before transaction %s"]`, accident)))
	offers("before", before)
	b.picture("accident")
	enter("1h")
	offers("before", lsn("--name", "1h"))
	enter("03/04/2026 12:00")
	b.until(`document.querySelector('.time .problem')?.textContent.includes('ambiguous')`)
	enter(time.Now().Format("Jan 2 15:04:05.000"))
	b.until(`document.querySelector('.time section .problem')?.textContent.includes('Pacific/Chatham')`)

	b.do(chromedp.Navigate(strings.Split(link, "#")[0]+"#pages?rel=postgres.public.orders"), chromedp.WaitVisible(`.items tbody tr`))
	got := get[string](b, `[...document.querySelectorAll('.items tbody tr')].map((r) => 'ended ' + r.cells[5].textContent + ' locked ' + r.cells[7].textContent).join(';')`)
	if want := fmt.Sprintf("ended  locked %s;ended %s locked ;ended  locked ", locker, accident); got != want {
		t.Errorf("the rows are shown as %q, want %q", got, want)
	}
	if n := get[int](b, `document.querySelectorAll('.picture .ended').length`); n != 1 {
		t.Errorf("%d tuples are drawn as ended, want 1", n)
	}
	b.picture("locked")
}

// A certificate of another role than admin shows what the role may see, and the page says plainly what that is not.
func TestConsoleWithOtherRoles(t *testing.T) {
	build(t)
	primary := pgtest.New(t, pgtest.Config{})
	node := nodetest.New(t, nodetest.Config{Binary: *binary, Data: filepath.Join(t.TempDir(), "node")})
	node.Must(t, "attach", primary.URI("postgres"), "--wait", "--timeout", "60s")
	primary.MustSQL(t, "postgres", "create table orders as select 1 as id")
	b := openBrowser(t)
	for _, c := range []struct{ role, overview, checks, others string }{
		{"reader", "History is intact", "Not checked (certificates): This requires an admin's certificate", ""},
		{"status", "Node and replication status", "requires a certificate with the admin role", "Permission denied"},
	} {
		file := filepath.Join(t.TempDir(), c.role+".pem")
		node.Must(t, "cert", "issue", "ann-"+c.role, "--role", c.role, "--out", file)
		link, stop := startConsole(t, node, "--tls-cert", file)
		b.do(chromedp.Navigate(link))
		b.until(fmt.Sprintf(`document.querySelector('h1')?.textContent === %q && !!document.querySelector('.card.node.good') &&
			!!document.querySelector('.shard-map button') && document.body.textContent.includes(%q)`, c.overview, c.checks))
		if !get[bool](b, `document.getElementById('trouble').hidden`) {
			t.Errorf("%s: the overview is in trouble: %s", c.role, text(b, "#trouble"))
		}
		b.picture("role-" + c.role)
		for _, view := range []string{"time", "pages", "relations"} {
			b.do(chromedp.Click(fmt.Sprintf(`nav a[href="#%s"]`, view)))
			if c.others != "" {
				b.until(fmt.Sprintf(`document.querySelector('h1')?.textContent === %q`, c.others))
				continue
			}
			b.until(`!!document.querySelector('.time table, .picture .tuple, .sizes tbody tr') && document.getElementById('trouble').hidden`)
		}
		if c.others == "" {
			b.do(chromedp.Click(`nav a[href="#time"]`))
			b.shows(".notable", "Searched from")
		} else {
			b.do(chromedp.Navigate(strings.Split(link, "#")[0] + "#transaction?xid=1000"))
			b.until(fmt.Sprintf(`document.title.startsWith('Transaction') && document.querySelector('h1')?.textContent === %q`, c.others))
		}
		stop()
	}
}

// build makes the binary for a test, unless one was named. It skips the test if no server may run.
func build(t *testing.T) {
	t.Helper()
	pgtest.NeedsServer(t)
	if *binary != "" {
		return
	}
	dir := t.TempDir()
	if err := os.Chmod(filepath.Dir(dir), 0o755); err != nil { // a standby runs the binary as the server's user
		t.Fatal(err)
	}
	made, err := nodetest.Build(t.Context(), dir)
	if err != nil {
		t.Fatal(err)
	}
	*binary = made
	t.Cleanup(func() { *binary = "" })
}
