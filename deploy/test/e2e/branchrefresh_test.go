package e2e

import (
	"encoding/json"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
)

var acceptCode = regexp.MustCompile(`--accept ([0-9a-f]+)`)

// mustName runs a command that must name exactly these additions, and returns the code that accepts them.
func mustName(t *testing.T, n *nodetest.Node, exitCode int, additions string, args ...string) string {
	t.Helper()
	r := n.Run(t.Context(), args...)
	named := regexp.MustCompile(`script was accepted: ` + regexp.QuoteMeta(additions) + `[;\n]`).MatchString(r.Stderr)
	code := acceptCode.FindStringSubmatch(r.Stderr)
	if r.Code != exitCode || !named || code == nil {
		t.Fatalf("everpage %s: want exit code %d and the names %s: %+v", strings.Join(args, " "), exitCode, additions, r)
	}
	return code[1]
}

// maskingFaults returns what doctor finds wrong with masked branches.
func maskingFaults(t *testing.T, n *nodetest.Node) string {
	t.Helper()
	r := n.Run(t.Context(), "doctor", "-o", "json")
	var report struct {
		Checks []struct {
			Faults []struct{ Check, Fault, Cause string }
		}
	}
	if err := json.Unmarshal([]byte(r.Stdout), &report); err != nil {
		t.Fatalf("%v: %+v", err, r)
	}
	var found string
	for _, check := range report.Checks {
		for _, f := range check.Faults {
			if f.Check == "masking" {
				found += f.Fault + ": " + f.Cause + "\n"
			}
		}
	}
	return found
}

func TestRefreshIsChecked_Slow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	s := shopPrimary(t, n)
	d := newEndpoint(t, n)
	production := func(statements ...string) {
		s.MustSQL(t, "shop", statements...)
		caughtUp(t, n, s)
	}
	refresh := func(args ...string) []string {
		return append([]string{"branch", "reset", "staging", "latest", "--endpoint", d.address()}, args...)
	}
	certificate := func(name string, args ...string) string {
		path := filepath.Join(t.TempDir(), "cert.pem")
		n.Must(t, append([]string{"cert", "issue", name, "--out", path}, args...)...)
		return "--tls-cert=" + path
	}
	wantFault := func(text string) {
		t.Helper()
		if got := maskingFaults(t, n); !strings.Contains(got, text) || (text == "" && got != "") {
			t.Errorf("doctor reports %q, want %q", got, text)
		}
	}
	const summary = "select count(*) || ' ' || min(what) from orders"
	const script = "update orders set what = 'masked' || 1 / id; delete from events"

	production("insert into orders values (1, 'secret')", "create table events (day int, what text) partition by list (day)",
		"create table events_1 partition of events for values in (1)", "insert into events values (1, 'secret')")
	create := []string{"branch", "create", "staging", "--endpoint", d.address(), "--init", scriptFile(t, "update orders set what = '' where false")}
	refused(t, n, 1, []string{"the script changed no table", "--accept unmasked", "was not created"}, create...)
	refused(t, n, 0, []string{"warning: the script changed no table"}, append(create, "--accept", "unmasked")...)
	refused(t, n, 0, []string{"note: the script changed these tables: public.events, public.orders\n"}, refresh("--init", scriptFile(t, script))...)
	staging := d.branch(n, "url", "staging")

	// Without developers a refresh only warns, but what it has let in is not accepted.
	production("alter table orders add early text")
	mustName(t, n, 0, "public.orders.early", refresh()...)
	wantFault("")
	developer := certificate("ci", "--role", "developer", "--source", "staging")
	r := n.Run(t.Context(), "branch", "create", "pr", "--from", "staging", developer)
	if r.Code != 1 || !strings.Contains(r.Stderr, "ask an admin") || strings.Contains(r.Stderr, "early") {
		t.Errorf("a developer's branch of unaccepted data: %+v", r)
	}
	wantFault(`developers cannot create branches of branch "staging"`)
	code := mustName(t, n, 1, "public.orders.early", refresh()...)
	n.Must(t, "branch", "reset", "staging", "--accept", code, "--endpoint", d.address())
	wantFault("")
	pr := d.branch(n, "create", "pr", "--from", "staging", developer)

	// Partitions, views and uncommitted tables hold nothing new.
	noError(t, connectTo(t, s.URI("shop")).Exec(t.Context(), "create temp table own (a int); commit; begin; create table open (a int)").Close())
	production("insert into orders values (2, 'secret')", "create table events_2 partition of events for values in (2)",
		"create materialized view copied as select what from orders")
	n.Must(t, refresh()...)
	want(t, staging, summary, "2 masked0")

	// A code accepts only what was named with it, and a script accepts nothing.
	production("insert into orders values (3, 'secret')", "alter table orders add ship_to text")
	code = mustName(t, n, 1, "public.orders.ship_to", refresh()...)
	noError(t, connectTo(t, s.URI("shop")).Exec(t.Context(), "begin; table events").Close())
	// That reader leaves the partition half detached.
	queryFails(t, s.URI("shop")+"&lock_timeout=100", "alter table events detach partition events_1 concurrently", "lock timeout")
	production("create table \"Old\ncopy\" as table orders")
	const additions = `public."Old\x0acopy", public.events_1, public.orders.ship_to`
	mustName(t, n, 1, additions, refresh("--accept", code)...)
	code = mustName(t, n, 1, additions, refresh("--init", scriptFile(t, script+";"))...)
	wantFault(additions)
	for _, who := range []string{developer, certificate("monitor", "--role", "status")} {
		if r := n.Run(t.Context(), "branch", "list", "-o", "json", who); r.Code != 0 || strings.Contains(r.Stdout+r.Stderr, "ship_to") {
			t.Errorf("the list for %s: %+v", who, r)
		}
	}

	// A script that fails leaves the branch, its script and its sessions alone.
	session := connectTo(t, staging)
	refused(t, n, 1, []string{`branch "staging" could not be initialized`, "division by zero", "keeps its data"},
		refresh("--init", scriptFile(t, "update orders set what = 1 / 0"), "--accept", code)...)
	wantFault("its script failed")
	if err := session.Ping(t.Context()); err != nil {
		t.Errorf("a session on the old state: %v", err)
	}
	want(t, d.branch(n, "reset", "pr", "latest", developer), summary, "2 masked0")
	mustName(t, n, 1, additions, refresh()...)

	n.Must(t, refresh("--init", scriptFile(t, script+"; drop table \"Old\ncopy\", events_1"), "--accept", code)...)
	n.Must(t, refresh()...)
	wantFault("")
	queryFails(t, pr, summary, "predates the current masking script")
	want(t, d.branch(n, "reset", "pr", "latest", developer), summary, "3 masked0")
	if list := branchList(t, n); len(list) != 2 {
		t.Errorf("the branches are %+v", list)
	}
}

func TestFindingsOfTheMaskingStopARefresh_Slow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	s := shopPrimary(t, n, map[string]string{"app.key": "secret"})
	d := newEndpoint(t, n)
	s.MustSQL(t, "shop", "create table people as select id, 'person' || id || '@mail.example' as email from generate_series(1, 50) id",
		`create table "Sign-ins" (claims jsonb)`, "alter database shop set app.salt = 'secret'", "alter database shop set work_mem = '5MB'")
	caughtUp(t, n, s)
	const script = "update people set email = id || '@masked.example'"
	staging := d.branch(n, "create", "staging", "--init", scriptFile(t, script))
	certificate := filepath.Join(t.TempDir(), "ci.pem")
	n.Must(t, "cert", "issue", "ci", "--role", "developer", "--source", "staging", "--out", certificate)
	pr := d.branch(n, "create", "pr", "--from", "staging", "--tls-cert", certificate)
	for _, uri := range []string{staging, pr, pr + "@now"} {
		want(t, uri, "select concat(current_setting('app.key', true), current_setting('app.salt', true), current_setting('work_mem'))", "5MB")
	}
	want(t, d.branch(n, "create", "unmasked"), "select current_setting('app.key') || current_setting('app.salt')", "secretsecret")

	s.MustSQL(t, "shop", `insert into "Sign-ins" select jsonb_build_object('email', email) from people`)
	caughtUp(t, n, s)
	const column = `public."Sign-ins".claims`
	const copies = `select count(*) from "Sign-ins"`
	refresh := []string{"branch", "reset", "staging", "latest", "--endpoint", d.address()}
	refused(t, n, 1, []string{"--accept '" + column + "'", "keeps its data"}, refresh...)
	want(t, staging, copies, "0")
	wantText(t, maskingFaults(t, n), "unmasked values")
	n.Must(t, append(refresh, "--accept", column)...)
	n.Must(t, refresh...)
	want(t, staging, copies, "50")

	// Another script needs its own acceptance, and ends the sessions of developers on older data.
	session := connectTo(t, pr)
	refused(t, n, 1, []string{column}, append(refresh, "--init", scriptFile(t, script+";"))...)
	noError(t, session.Ping(t.Context()))
	n.Must(t, append(refresh, "--init", scriptFile(t, script+`; truncate "Sign-ins"`))...)
	eventually(t, "the session is terminated", func() (bool, string) { return session.Ping(t.Context()) != nil, "" })
	queryFails(t, pr, copies, "predates the current masking script")
	want(t, d.branch(n, "reset", "pr", "latest", "--tls-cert", certificate), copies, "0")
}
