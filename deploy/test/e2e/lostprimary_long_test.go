//go:build long

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi/datadir"
)

// lostPrimary is a synchronous primary with TLS and an archive, whose clients commit until it is destroyed.
type lostPrimary struct {
	mountSite
	nodes    []*nodetest.Node
	nodeArgs []string
	server   *pgtest.Server
	account  *syscall.Credential
	archive  string
	settings map[string]string
	commits  ledger.Ledger
	clients  *ledger.Clients
}

// TestLostPrimaryIsMounted deletes a primary whose commits wait for one of three nodes. Its mounted successor must have
// every acknowledged commit, the old settings and the files of an ordinary restore, and the nodes must follow it
// without a base backup.
func TestLostPrimaryIsMounted(t *testing.T) {
	p := newLostPrimary(t)
	p.destroy()
	p.replace(p.commits.Commits())
}

// TestLostPrimaryAndNodesAreMounted deletes the nodes too, and requires every archived commit.
func TestLostPrimaryAndNodesAreMounted(t *testing.T) {
	p := newLostPrimary(t)
	p.node.Must(t, "backup", "now")
	awaitCommits(t, &p.commits, 200)
	archivedAll(t, p.node, p.server)
	end := backupList(t, p.node).Archive.End
	awaitCommits(t, &p.commits, 20)
	for _, n := range p.nodes {
		n.Kill9()
		noError(t, os.RemoveAll(n.Data()))
	}
	p.destroy()
	var archived []ledger.Commit
	for _, c := range p.commits.Commits() {
		if c.After <= end {
			archived = append(archived, c)
		}
	}
	p.node.SetArgs(append(p.nodeArgs, "--recover")...)
	noError(t, p.node.StartAgain(t.Context()))
	p.nodes = p.nodes[:1]
	p.replace(archived)
}

func newLostPrimary(t *testing.T) *lostPrimary {
	p := &lostPrimary{archive: sharedDirectory(t), nodeArgs: []string{"--store", "file://" + t.TempDir(), "--archive-every", "1s"}}
	p.t = t
	settings := primarySettings(pgtest.IdempotentArchiveSettings(p.archive), map[string]string{"fsync": "on", "app.tenant": "shop"})
	p.server = pgtest.New(t, pgtest.Config{Settings: settings})
	p.dir, p.account = p.server.DataDir(), accountOfServer(t, p.server)
	p.supplySecrets()
	reconfigure(t, p.server, "ssl", "on")
	p.server.MustSQL(t, "postgres", ledger.CreateTable, wideTable("wide", 8192, 10))
	p.nodes = newCluster(t, 3, p.nodeArgs...)
	p.node = p.nodes[0]
	p.home = newCloneHome(t, p.node)
	attach(t, p.node, p.server)
	settled(t, p.node, map[string]int{"node1": 8, "node2": 8, "node3": 8})

	// These settings are not in the base backup. With ANY 1, the node that is asked may lack the last commits.
	reconfigure(t, p.server, "work_mem", "7MB")
	setSynchronous(t, p.server, "ANY 1 (node1, node2, node3)")
	p.awaitSynchronous()
	p.settings = settingsAt(t, p.server.URI("postgres"), false)
	p.clients = ledger.NewClients(t.Context())
	t.Cleanup(p.clients.Stop)
	for range 3 {
		p.clients.Go(ledger.Dial(p.server.ConnString("postgres")), 0, p.commits.Record(ledger.InsertWithLSNs))
	}
	awaitCommits(t, &p.commits, 500)
	p.awaitSettingsKnown()
	return p
}

// awaitSettingsKnown has the nodes read the configuration now, by planning a copy. They would within a minute.
func (p *lostPrimary) awaitSettingsKnown() {
	eventually(p.t, "the nodes know the settings", func() (bool, string) {
		tree, _ := planned(p.t, p.node, caughtUp(p.t, p.node, p.server))
		return tree.Settings["work_mem"] == "7MB", fmt.Sprint(tree.Settings)
	})
}

func (p *lostPrimary) supplySecrets() {
	key := filepath.Join(p.dir, "server.key")
	writeForeignCertificate(p.t, key, filepath.Join(p.t.TempDir(), "ca.crt"))
	noError(p.t, os.Chown(key, int(p.account.Uid), int(p.account.Gid)))
	runAs(p.t, p.account, "openssl", "x509", "-in", key, "-out", filepath.Join(p.dir, "server.crt"))
}

func (p *lostPrimary) awaitSynchronous() {
	waitValue(p.t, p.server, "select count(*) from pg_stat_replication where sync_state = 'quorum'", fmt.Sprint(len(p.nodes)))
}

func (p *lostPrimary) destroy() {
	noError(p.t, p.server.Kill9(p.t.Context()))
	p.clients.Stop()
	noError(p.t, os.RemoveAll(p.dir))
}

// replace brings the primary back with two commands, and checks it.
func (p *lostPrimary) replace(commits []ledger.Commit) {
	t, began := p.t, time.Now()
	report := p.mount("--in-place")
	pgCtl, log := stockProgram(t, "pg_ctl"), filepath.Join(p.archive, "server.log")
	runAs(t, p.account, pgCtl, "start", "-D", p.dir, "-l", log, "-o", "-c log_replication_commands=on")
	t.Cleanup(func() { runAs(t, p.account, pgCtl, "stop", "-D", p.dir, "-m", "immediate") })
	wantCommits(t, p.server, commits)
	t.Logf("%d of %d commits were required, and are back after %.1f s: %+v", len(commits), p.commits.Len(), time.Since(began).Seconds(), report)

	p.awaitSynchronous()
	onBranch(t, p.node, 2, report.Timeline)
	p.checkCommitsWait()
	if text := textOfFile(t, log); strings.Contains(text, "BASE_BACKUP") || !strings.Contains(text, "START_REPLICATION") {
		t.Errorf("the nodes did not simply resume streaming:\n%s", text)
	}
	segment := finishSegment(t, p.server)
	waitArchived(t, p.server)
	for _, name := range []string{segment, historyFileOf(report)} {
		_, err := os.Stat(filepath.Join(p.archive, name))
		noError(t, err)
	}
	p.compareWithCopy(report)
	const undo = "ALTER SYSTEM RESET wal_keep_size" // it stands in for the lost replication slots
	wantText(t, strings.Join(report.Notes, "\n"), undo, "server.key")
	p.server.MustSQL(t, "postgres", undo)
	p.checkTLS()
	now := settingsAt(t, p.server.URI("postgres"), true)
	for name, value := range p.settings {
		if now[name] != value && name != "log_replication_commands" {
			t.Errorf("%s is %q, but was %q", name, now[name], value)
		}
	}
}

func (p *lostPrimary) checkCommitsWait() {
	var pids []int
	for _, n := range p.nodes {
		pids = append(pids, n.Pid())
	}
	p.awaitAllPages()
	resume := pause(pids...)
	defer resume()
	committed := make(chan error, 1)
	ctx := withPatience(p.t)
	go func() {
		_, err := p.server.SQL(ctx, "postgres", "create table waited ()")
		committed <- err
	}()
	awaitQuery(p.t, p.server, "select count(*) = 1 from pg_stat_activity where wait_event = 'SyncRep' and query like 'create table waited%'")
	resume()
	noError(p.t, <-committed)
}

// compareWithCopy repeats the restore without --mount. Each restore takes the next timeline.
func (p *lostPrimary) compareWithCopy(mounted restoreReport) {
	t, plain := p.t, p.mountSite
	plain.dir = p.dir + "-plain"
	copied := plain.restore("--in-place", "--branch", "1", "--lsn", mounted.LSN.String())
	if copied.Timeline != mounted.Timeline+1 {
		t.Errorf("the mount has timeline %d, and the next restore %d", mounted.Timeline, copied.Timeline)
	}
	files := map[string]string{"pg_wal/" + historyFileOf(mounted): "pg_wal/" + historyFileOf(copied)}
	for _, name := range []string{"postgresql.conf", "postgresql.auto.conf", "pg_hba.conf", "pg_ident.conf"} {
		files[name] = name
	}
	for ours, theirs := range files {
		got, want := textOfFile(t, filepath.Join(p.dir, ours)), textOfFile(t, filepath.Join(plain.dir, theirs))
		want = strings.Replace(want, fmt.Sprintf("ancestry = '%d;", copied.Timeline), fmt.Sprintf("ancestry = '%d;", mounted.Timeline), 1)
		reason := datadir.InPlaceReason(mounted.LSN)
		want = strings.Replace(want, reason, reason+", latest", 1) // only the copy had a target
		if got != want {
			t.Errorf("%s is:\n%s\nbut without --mount:\n%s", ours, got, want)
		}
	}
}

func (p *lostPrimary) checkTLS() {
	p.supplySecrets()
	reconfigure(p.t, p.server, "ssl", "on")
	waitValue(p.t, p.server, "show ssl", "on")
	want(p.t, p.server.ConnString("postgres")+" sslmode=require", "select ssl from pg_stat_ssl where pid = pg_backend_pid()", "t")
}

func historyFileOf(r restoreReport) string { return fmt.Sprintf("%08X.history", r.Timeline) }
