package e2e

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// ancestryScene has a primary with a table whose deleted rows an undo would insert on any server.
type ancestryScene struct {
	*testing.T
	primary  *pgtest.Server
	config   pgtest.Config
	endpoint *sqlEndpoint
	bin      string
}

// deletion is a transaction that deleted one row, and the script that undoes it.
type deletion struct {
	of               *nodetest.Node
	xid, lsn, script string
}

func (s ancestryScene) server(server *pgtest.Server, err error) *pgtest.Server {
	s.Helper()
	noError(s.T, err)
	pgtest.CloseWith(s, server)
	return server
}

func (s ancestryScene) undo(d deletion, more ...string) []string {
	return append([]string{"undo", "--xid", d.xid, "--clones", s.endpoint.home.Dir, "--pg-bin", s.bin}, more...)
}

func (s ancestryScene) delete(of *nodetest.Node, uri string) deletion {
	s.Helper()
	d := deletion{of: of, script: filepath.Join(s.TempDir(), "undo.sql")}
	d.xid = mustQuery(s.T, uri, "with d as (delete from log where ctid = (select min(ctid) from log)) select pg_current_xact_id()::xid")
	// A script is usually written after the server has logged something else, if only its running transactions.
	mustQuery(s.T, uri, "select pg_logical_emit_message(true, '', '')")
	d.lsn = mustQuery(s.T, uri, "select pg_current_wal_flush_lsn()")
	of.Must(s, "rel", "size", "global/1262", "--lsn", d.lsn)
	of.Must(s, s.undo(d, "--file", d.script)...)
	return d
}

// overtake makes a server commit another transaction with the ID of a deletion, and pass its LSN.
func (s ancestryScene) overtake(uri string, d deletion) string {
	s.Helper()
	mustQuery(s.T, uri, fmt.Sprintf(`do $$ begin
		while pg_current_xact_id()::xid::text::bigint <= %s or pg_current_wal_insert_lsn() <= '%s' loop
			perform pg_logical_emit_message(true, '', repeat('x', 100000)); commit;
		end loop; end $$`, d.xid, d.lsn))
	return uri
}

// script runs a script as a superuser and as an ordinary role, and checks whether the row returns.
func (s ancestryScene) script(what string, d deletion, uri string, allowed bool) {
	s.Helper()
	for _, role := range []string{"none", "clerk"} {
		if role == "clerk" && s.config.Major < 15 { // it has no GRANT SET
			continue
		}
		before := mustQuery(s.T, uri, "select count(*) from log")
		_, err := s.primary.Client(s.Context(), "psql", "-X", "-c", "set role "+role, "-f", d.script, uri)
		written := mustQuery(s.T, uri, "select count(*) from log") != before
		if written != allowed || (err == nil) != allowed || (!allowed && !strings.Contains(err.Error(), " on this server")) {
			s.Errorf("%s, as role %s: written is %t, want %t: %v", what, role, written, allowed, err)
		}
		if written { // or else the next run would refuse to insert it again
			mustQuery(s.T, uri, "delete from log where ctid = (select ctid from log order by age(xmin) limit 1)")
			s.forgetUndos(uri)
		}
	}
}

// forgetUndos drops the origins by which a server remembers its undos.
func (s ancestryScene) forgetUndos(uri string) {
	s.Helper()
	mustQuery(s.T, uri, "select count(pg_replication_origin_drop(roname)) from pg_replication_origin")
}

func TestUndoOnlyWhereItCommitted_Slow(t *testing.T) {
	t.Parallel()
	testUndoServers(t, pgtest.DefaultMajor)
}

func testUndoServers(t *testing.T, major int) {
	ctx, n := t.Context(), newNode(t)
	s := ancestryScene{T: t, config: pgtest.Config{Major: major, Settings: primarySettings()}}
	s.primary = s.server(pgtest.Init(ctx, s.config))
	s.bin = binOf(t, major)
	if major == pgtest.DefaultMajor { // not every build has pg_resetwal
		owner := accountOfServer(t, s.primary)
		reset := exec.CommandContext(ctx, filepath.Join(s.bin, "pg_resetwal"), "-e", "1", s.primary.DataDir())
		reset.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: owner.Uid, Gid: owner.Gid, NoSetGroups: true}}
		noError(t, reset.Run())
	}
	noError(t, s.primary.StartAgain(ctx))
	s.endpoint = newEndpoint(t, n, "--pg-bin", s.bin)
	primary := s.primary.URI("postgres")
	mustQuery(t, primary, "create table log as select generate_series(1, 9) n; create role clerk login; grant all on log to clerk")
	if major >= 15 {
		mustQuery(t, primary, "grant set on parameter session_replication_role to clerk")
	}
	// The snapshot has the primary's timeline. The stray standby takes the same one as the next primary.
	dir := filepath.Join(s.endpoint.home.Dir, ".snapshot")
	noError(t, s.primary.Stop(ctx, pgtest.Fast))
	noError(t, s.primary.CopyCold(dir))
	noError(t, s.primary.StartAgain(ctx))
	copied := s.server(pgtest.Open(ctx, dir, s.config))
	snapshot := copied.URI("postgres")
	stray := s.server(s.primary.Standby(ctx, "stray", s.config)).URI("postgres")
	mustQuery(t, stray, "select pg_promote()")
	standby := s.server(s.primary.Standby(ctx, "standby", s.config))
	attach(t, n, s.primary)
	mustQuery(t, primary, "do $$ begin for i in 1..20 loop perform pg_current_xact_id(); commit; end loop; end $$")

	d := s.delete(n, primary)
	s.script("a server that has not reached the ID", d, stray, false)
	s.script("a standby that was promoted too early", d, s.overtake(stray, d), false)
	refused(t, n, 1, []string{"another record"}, s.undo(d, "--apply", "--into", s.overtake(snapshot, d))...)
	mustQuery(t, snapshot, "alter system set wal_keep_size = 0")
	for _, sql := range []string{"select pg_reload_conf(), pg_switch_wal()", "checkpoint", "select pg_switch_wal()", "checkpoint"} {
		mustQuery(t, snapshot, sql)
	}
	refused(t, n, 1, []string{"not in the same history"}, s.undo(d, "--apply", "--into", snapshot, "--timeout", "5s")...)
	want(t, snapshot, "select count(*) from log", "9")
	successor := s.server(copied.Standby(ctx, "successor", s.config)).URI("postgres")
	mustQuery(t, successor, "select pg_promote()") // it leaves the commit's timeline after the commit's LSN
	refused(t, n, 1, []string{"not in the same history"}, s.undo(d, "--apply", "--into", successor, "--timeout", "2s")...)
	s.script("the primary", d, primary, true)

	// Copies that end just before a commit are refused, and those that end with it are not.
	copies := func(name string, d deletion) (branch string) {
		for _, after := range []bool{false, true} {
			name := fmt.Sprint(name, after)
			target := []string{"--xid", d.xid, fmt.Sprint("--before=", !after)}
			var clone struct{ URI string }
			noError(t, d.of.JSON(ctx, &clone, append([]string{"clone", "create", name, "--clones", s.endpoint.home.Dir, "--pg-bin", s.bin}, target...)...))
			s.script("clone "+name, d, s.overtake(clone.URI, d), after)
			dir := filepath.Join(s.endpoint.home.Dir, "."+name)
			d.of.Must(t, append([]string{"restore", dir}, target...)...)
			s.script("restore "+name, d, s.overtake(s.server(pgtest.Open(ctx, dir, s.config)).URI("postgres"), d), after)
			branch = s.endpoint.branch(d.of, append([]string{"create", name}, target...)...)
			s.script("branch "+name, d, s.overtake(branch, d), after)
		}
		return branch
	}
	dev := copies("dev", d)
	before := mustQuery(t, dev, "select count(*) + 1 from log")
	n.Must(t, s.undo(d, "--apply", "--into", dev)...) // the primary's undo came after the fork
	want(t, dev, "select count(*) from log", before)
	s.forgetUndos(dev) // a copy that has an undo in the table must not fork before a script was written
	inDev := s.delete(n.Source("devtrue"), dev)
	s.script("the branch itself", inDev, dev, true)
	s.script("a branch with the same fork", inDev, s.overtake(s.endpoint.branch(n, "create", "twin", "--xid", d.xid), inDev), false)
	refused(t, inDev.of, 1, []string{"diverged"}, s.undo(inDev, "--apply", "--into", s.overtake(primary, inDev))...)
	child := copies("child", inDev)
	inChild := s.delete(n.Source("childtrue"), child)
	s.script("the branch's branch itself", inChild, child, true)
	beforeRestart := s.delete(inDev.of, dev)
	s.endpoint.stop(syscall.SIGTERM)
	s.endpoint.start()
	inDev.of.Must(t, s.undo(beforeRestart, "--apply", "--into", dev)...) // its new server lacks the old WAL
	s.script("the parent branch", inChild, s.overtake(dev, inChild), false)

	d, applied := s.delete(n, primary), s.delete(n, primary)
	noError(t, s.primary.Stop(ctx, pgtest.Fast))
	next := standby.URI("postgres")
	mustQuery(t, next, "select pg_promote()")
	attach(t, n, standby)
	late := s.delete(n, next)
	d.script += ".new"
	n.Must(t, s.undo(d, "--file", d.script)...)
	for _, d := range []deletion{d, late} {
		s.script("the primary after a failover", d, next, true)
		s.script("another server with its timeline", d, s.overtake(stray, d), false)
	}
	s.script("a primary with the branch's timeline", inDev, next, false)
	if major >= 15 {
		n.Must(t, s.undo(applied, "--apply", "--into", conninfoAs(standby.Port(), "clerk", "postgres"))...)
	}
}
