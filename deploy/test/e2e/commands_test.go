package e2e

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
)

// tour is the one primary and node that TestEveryCommand shares among all commands.
type tour struct {
	t       *testing.T
	primary *pgtest.Server
	node    *nodetest.Node
	dir     string
	vars    map[string]string // expanded in command lines and expected output
	ran     []string          // command lines
}

// TestEveryCommand runs each command of the reference against a real primary. The slow tests cover them in depth.
func TestEveryCommand(t *testing.T) {
	t.Parallel()
	u := &tour{t: t, dir: t.TempDir(), primary: newPrimary(t, map[string]string{"wal_keep_size": "1GB", "autovacuum": "off"})}
	u.vars = map[string]string{"dir": u.dir, "primary": u.primary.URI("postgres"), "data": u.primary.DataDir()}
	u.sql("create table orders (id int primary key, quantity int); insert into orders select generate_series(1, 5000), 1")
	noError(t, u.primary.Stop(t.Context(), pgtest.Fast))
	noError(t, u.primary.CopyCold(filepath.Join(u.dir, "base")))
	noError(t, u.primary.StartAgain(t.Context()))
	noError(t, exec.Command(everpage, "store", "new-key", filepath.Join(u.dir, "keys")).Run())
	u.node = newNode(t, u.nodeArgs("--shards", "4", "--replicas", "1")...)
	u.ran = append(u.ran, "store new-key", "serve")
	u.run("store confirm-copy $dir/keys", "")
	u.run("attach $primary --wait", "history is consistent")

	t.Run("copies", func(sub *testing.T) { // ends the endpoint and the supervisor before the cluster changes
		defer func() { u.t = t }()
		u.t = sub
		endpoint := newEndpoint(sub, u.node)
		u.vars["clones"], u.vars["endpoint"] = "--clones="+endpoint.home.Dir, "--endpoint="+endpoint.address()
		u.ran = append(u.ran, "sql", "clone supervise", "console")
		u.accident()
		u.copies()
		if code, body := consoleViews(sub, u.node)("status"); code != http.StatusOK || !strings.Contains(body, "streaming") {
			sub.Errorf("the console's status: %d, %s", code, body)
		}
	})
	u.inspection()
	u.retention()
	u.cluster()
	u.histories()
	u.backupImport()
	u.certificates()
	u.offline()

	page := textOfFile(t, "../../../docs/reference/commands.md")
	commands := regexp.MustCompile(`(?m)^#+ everpage (.+)$`).FindAllStringSubmatch(page, -1)
	for _, m := range commands {
		if !slices.ContainsFunc(u.ran, func(line string) bool { return strings.HasPrefix(line+" ", m[1]+" ") }) {
			t.Errorf("everpage %s was not run", m[1])
		}
	}
	if len(commands) < 80 {
		t.Errorf("the reference has only %d commands", len(commands))
	}
}

func (u *tour) nodeArgs(more ...string) []string {
	return append(more, "--store", "file://"+filepath.Join(u.dir, "store"), "--store-key-file", filepath.Join(u.dir, "keys"))
}

func (u *tour) sql(sql string) [][]string { return u.primary.MustSQL(u.t, "postgres", sql) }

// try runs a command line. It returns the submatches of a pattern in its output, or nil if there are none or it fails.
func (u *tour) try(line, pattern string) (match []string, output string) {
	expand := func(s string) string { return os.Expand(s, func(name string) string { return u.vars[name] }) }
	args := strings.Fields(line)
	for i := range args {
		args[i] = expand(args[i])
	}
	u.ran = append(u.ran, line)
	r := u.node.Run(u.t.Context(), args...)
	if r.Code == 0 {
		match = regexp.MustCompile(expand(pattern)).FindStringSubmatch(r.Stdout + r.Stderr)
	}
	return match, fmt.Sprintf("exit code %d, want 0 and %#q in:\n%.3000s%s", r.Code, pattern, r.Stdout, r.Stderr)
}

// run expects success, and returns the last submatch.
func (u *tour) run(line, pattern string) string {
	u.t.Helper()
	match, output := u.try(line, pattern)
	if match == nil {
		u.t.Fatalf("everpage %s: %s", line, output)
	}
	return match[len(match)-1]
}

// await repeats a command until it succeeds with the expected output.
func (u *tour) await(line, pattern string) {
	u.t.Helper()
	eventually(u.t, line, func() (bool, string) {
		match, output := u.try(line, pattern)
		return match != nil, output
	})
}

const (
	totalQuantity = "select sum(quantity) from orders"
	uriPattern    = `postgres(?:ql)?://[^\s'"]+`
)

func (u *tour) accident() {
	u.vars["xid"], u.vars["query"] = u.sql("update orders set quantity = 0 where id <= 1000; select txid_current()")[0][0], totalQuantity
	u.run("changes", "$xid +postgres.public.orders: 1000 updated")
	u.vars["before"] = u.run("lsn --xid $xid --before", "0/[0-9A-F]+")
	u.run("diff orders --from $before $clones", "orders +0 +1000 +0")
	u.run("row history orders id=42 $clones", "$xid")
	u.run("bisect --query $query --from $before $clones", "$xid")
	u.run("rescue --table orders --lsn $before --into $primary $clones", "5000 rows")
	u.run("undo --xid $xid --into $primary --apply $clones", "1000 rows written")
	want(u.t, u.vars["primary"], "select count(*) from orders natural join orders_rescued", "5000")
}

func (u *tour) copies() {
	want(u.t, u.run("clone create a --xid $xid $clones", uriPattern), totalQuantity, "4000")
	u.run("clone keep a $clones", "is kept")
	u.run("clone stop a $clones", "is stopped")
	u.run("clone list $clones", `a .*stopped`)
	uri := u.run("clone start a $clones", uriPattern)
	u.run("clone hydrate a $clones", "fetched all pages")
	want(u.t, uri, totalQuantity, "4000")
	u.run("clone rm a $clones", "was deleted")
	u.run("prove $clones", " 0 problems")

	uri = u.run("branch create dev $endpoint", uriPattern)
	want(u.t, uri, "delete from orders where id = 1 returning quantity", "1")
	want(u.t, u.run("branch url dev $endpoint", uriPattern), totalQuantity, "4999")
	want(u.t, u.run("branch exec dev $endpoint -- printenv DATABASE_URL", uriPattern), totalQuantity, "4999")
	u.run("branch restore dev latest $endpoint", uriPattern)
	want(u.t, u.run("branch reset dev $endpoint", uriPattern), totalQuantity, "5000")
	u.run("branch list", `dev +default`)
	u.run("branch rm dev", "is deleted")

	u.run("restore $dir/restored --xid $xid", "restored PostgreSQL")
	want(u.t, restoredServer(u.t, filepath.Join(u.dir, "restored")).URI("postgres"), totalQuantity, "4000")
}

func (u *tour) inspection() {
	u.vars["file"] = u.sql("select pg_relation_filepath('orders')")[0][0]
	u.vars["blocks"] = u.sql("select pg_relation_size('orders') / 8192")[0][0]
	u.vars["segment"] = u.sql("select pg_walfile_name(pg_switch_wal())")[0][0]
	u.run("version", "PostgreSQL 14 to 19")
	u.run("status", `(?s)^recoverable from +20.*streaming`)
	u.run("info", u.sql("select system_identifier from pg_control_system()")[0][0])
	u.run("rel size orders", `\b$blocks\b`)
	u.run("rel list", "orders_rescued")
	u.run("rel find orders", "postgres.public.orders .*still exists")
	u.run("page get orders 0 --lsn $before", "$xid")
	u.run("page history orders 0", "$xid")
	u.run("wal stats", "public.orders")
	u.await("wal fetch $segment $dir/$segment", "")
	u.run("wal dump $dir/$segment", "SWITCH")
	u.run("du", "public.orders")
	u.run("bench getpage --duration 100ms", "PAGES/S")
	u.run("check", " 0 violations")
	u.run("repair", "nothing is damaged")
	u.run("backup now", "layers of 4 shards")
	u.run("backup copy file://$dir/second-copy", "holds +1 source")
	u.run("backup list", "(?s)layers of 4 shards.*second-copy, as of")
	u.run("backup forget-copy file://$dir/second-copy", "forgot the copy")
	u.run("verify", " 0 problems")
	u.run("doctor", "ok +store key")
}

func (u *tour) retention() {
	u.run("keep add audit --lsn $before", "$before")
	u.run("keep list", "audit .*$before")
	u.run("keep rm audit --yes", "audit")
	u.run("retention set 7d", "retention is 7d")
	u.run("retention show", "retention 7d")
	lease, err := newClient(u.t, u.node).Lease(u.t.Context(), pageapi.Lease{Holder: "test", Pos: pageapi.Position{Branch: 1, LSN: parseLSN(u.t, u.vars["before"])}}, time.Hour)
	noError(u.t, err)
	u.run(fmt.Sprint("retention end-lease ", lease.ID), "")
	u.run("gc", "no node has history to remove") // all of it is younger than the retention period
}

func (u *tour) cluster() {
	second := newNode(u.t, u.nodeArgs("--node", "node2", "--join", u.node.Address())...)
	u.await("node list", `(?s)node1 .* 2 +0 +streaming.*node2 .* 2 +0 +streaming`)
	u.vars["shard"] = u.run("shard list", `(\d) +\d+ +node1 *\n`)
	u.run("shard show $shard --top 1", `(?s)replicas +node1 .*SIZE +RELATION\n\d+ \w+ +\S+\.\S+.*Not listed: \d+ smaller relations`)
	u.vars["from"] = u.run("chunk show $file.1", `node\d`)
	u.vars["to"] = map[string]string{"node1": "node2", "node2": "node1"}[u.vars["from"]]
	u.run("chunk move $file.1 $to --from $from", "")
	u.await("chunk list --apart", `orders .*  $to *\n`)
	u.run("chunk move $file.1 --home", "")
	u.run("shard move $shard node2", "")
	u.run("cluster set replicas 2", "")
	u.await("node list", `(?s)node1 .* 4 +0 +streaming.*node2 .* 4 +0 +streaming`)
	u.run("node drain node2", "")
	u.await("node remove node2", "")
	second.Kill9()
	noError(u.t, u.node.Stop())
	u.run("node force-new-cluster --node node1 --data "+u.node.Data(), "single-node cluster")
	noError(u.t, u.node.StartAgain(u.t.Context()))
	u.await("rel size orders", `\b$blocks\b`)
}

func (u *tour) histories() {
	other := newPrimary(u.t)
	u.vars["other"] = other.URI("postgres")
	u.run("attach $other --source billing --wait", "history is consistent")
	u.run("source list", "billing")
	noError(u.t, other.Stop(u.t.Context(), pgtest.Fast))
	u.run("detach --source billing --force", `could not drop slot .*: server unreachable\n`)
	u.run("source rm billing --yes", "billing")
	u.run(fmt.Sprint("cluster forget-server 127.0.0.1:", other.Port()), "are forgotten")
	u.run("attach $primary --new-history --wait", "history is consistent")
	u.run("history drop 1 --yes", "is deleted")
	u.run("history list", "deleted")
	u.run("history undrop 1", "")
	noError(u.t, u.primary.Stop(u.t.Context(), pgtest.Fast))
	u.run(u.run("restore $dir/successor --in-place --take-over", `everpage (history give-back \w+)`), "fence is lifted")
	noError(u.t, u.primary.StartAgain(u.t.Context()))
	u.run("history hand-over", "next clean shutdown")
	u.run("history fail-over --cancel", "no failover is ordered")
	u.run("history hand-over --cancel", "will not take over")
	u.run("cert token db", "")
	u.run("cert authority", "BEGIN CERTIFICATE")
	u.ran = append(u.ran, "primary")        // in TestPrimaryFailsOver
	u.ran = append(u.ran, "history resume") // in TestRecoveryWithoutASpare_Slow
	u.run("detach", "dropped slot")
	want(u.t, u.vars["primary"], "select count(*) from pg_replication_slots where slot_name like '%node1'", "0")
}

func (u *tour) backupImport() {
	a := newArchivedServer(u.t)
	u.vars["backup"], u.vars["restore"] = a.base, a.restoreCommand()
	a.commit("delete from items")
	u.run(u.run("import $backup --restore-command $restore --source old --work-dir "+a.path("work"), "everpage (changes .*)"), "items")
}

func (u *tour) certificates() {
	u.node = newNode(u.t, "--insecure")
	u.run("cert init", "")
	u.run("node token", "[0-9a-f]{32}")
	u.run("cert issue ann --role reader --out $dir/ann.pem", "ann.pem")
	u.run("cert revoke ann", "")
	u.run("cert list", "ann .*revoked")
	u.run("cert rotate-gossip", "")
	u.run("cert rotate-ca", "")
}

func (u *tour) offline() {
	noError(u.t, u.primary.Stop(u.t.Context(), pgtest.Fast))
	u.run("wal verify --base $dir/base --wal $data/pg_wal --final $data", "Btree/INSERT_LEAF")
	u.run("bench ingest --base $dir/base --wal $data/pg_wal", "MB/s")
}
