package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"everpage/cmd/compute/clone"
	"everpage/deploy/test/pgtest"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

const (
	showImages    = "show full_page_writes"
	accountDigest = "select count(*) || ' ' || sum(balance) from accounts"
)

func (m *managed) turnImagesOff() {
	m.must("alter system set full_page_writes = off", "select pg_reload_conf()")
	eventually(m.t, "a checkpoint has page images off", func() (bool, string) {
		m.must("checkpoint")
		return mustQuery(m.t, m.url(), "select full_page_writes::text from pg_control_checkpoint()") == "false", ""
	})
}

const standbyRule = "host replication all all scram-sha-256"

// admitStandbys adds a rule, and reloads.
func (m *managed) admitStandbys() {
	m.must(`copy (select) to program 'cat >/dev/null; echo "`+standbyRule+`" >>pg_hba.conf'`, "select pg_reload_conf()")
	m.awaitValue(showImages, "on")
}

func (m *managed) awaitReadable() {
	m.must("select lo_create(0)")
	waitReadable(m.t, m.node(), parseLSN(m.t, mustQuery(m.t, m.url(), "select pg_current_wal_flush_lsn()")))
}

// trustLoopback lets pgtest into a copy of the database.
func trustLoopback(t *testing.T, dir string) {
	noError(t, os.WriteFile(filepath.Join(dir, "pg_hba.conf"), []byte("local all all trust\nhost all all 127.0.0.1/32 trust\n"), 0o600))
}

// All that is made of a history without page images has its rows, and writes images unless it is disposable itself.
func TestHistoryWithoutPageImages_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	c := m.create()
	n := m.node()
	want(t, m.url(), showImages, "off")
	m.must("create table accounts (id int primary key, balance int)", "insert into accounts select i, 1 from generate_series(1, 20000) i",
		"checkpoint", "select count(*) from accounts", "update accounts set balance = 2 where id % 2 = 0", "vacuum accounts", "checkpoint")
	const before, after = "20000 30000", "20000 29850"
	accident := mustQuery(t, m.url(), "with wrong as (update accounts set balance = 0 where id <= 100 returning 1) select max(txid_current()) from wrong")

	directory := m.awaitHolder(c)
	m.killProcess(c, "checkpointer")
	m.awaitOtherDirectory(directory)
	want(t, m.url(), showImages, "off")
	want(t, m.url(), accountDigest, after)
	m.awaitReadable()

	endpoint := newEndpoint(t, n)
	branch := endpoint.branch(n, "create", "dev")
	want(t, branch, accountDigest, after)
	want(t, branch, showImages, "on")
	copied := endpoint.home.create(t, "copy")
	want(t, copied.URI, accountDigest, after)
	want(t, copied.URI, showImages, "on")

	n.Must(t, "undo", "--xid", accident, "--into", m.url(), "--apply", "--clones", endpoint.home.Dir)
	want(t, m.url(), accountDigest, before)

	m.awaitReadable()
	n.Must(t, "backup", "now")
	dir := filepath.Join(sharedDirectory(t), "restored")
	storeReader{t: t, url: m.args[1]}.run(0, "", nil, "restore", dir)
	trustLoopback(t, dir)
	restored := restoredServer(t, dir)
	want(t, restored.URI("postgres"), accountDigest, before)
	want(t, restored.URI("postgres"), showImages, "on")
	if out, err := restored.Amcheck(t.Context()); err != nil {
		t.Errorf("pg_amcheck: %v: %s", err, out)
	}
}

func TestStandbysNeedPageImages_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	c := m.create()
	n := m.node()
	m.admitStandbys()
	m.turnImagesOff()
	m.awaitReadable()
	n.Must(t, "backup", "now")
	n.Must(t, "verify")
	healthy(t, n, "without images and standbys")

	advice := []string{"full_page_writes = on"}
	dir := filepath.Join(sharedDirectory(t), "standby")
	refused(t, n, 2, advice, "restore", dir, "--standby")
	refused(t, n, 2, advice, "clone", "create", "standby", "--standby", "--clones", newCloneHome(t, n).Dir)

	// A successor has made no checkpoint yet.
	n.Must(t, "history", "fail-over")
	m.awaitReadable()
	refused(t, n, 2, advice, "restore", dir, "--standby")

	url := strings.ReplaceAll(m.url(), "+", "%20")
	backUp := exec.CommandContext(withPatience(t), filepath.Join(m.bin, "pg_basebackup"), "--dbname", url, "--pgdata", dir, "--checkpoint=fast", "--write-recovery-conf")
	if out, err := backUp.CombinedOutput(); err != nil {
		t.Fatalf("pg_basebackup: %v: %s\n%s", err, out, c.Log())
	}
	trustLoopback(t, dir)
	openServer(t, dir, pgtest.Config{Major: pgtest.DefaultMajor, Dir: dir + ".server"})
	fault := diagnosed(t, n, "mounts", "a crash can corrupt a standby")
	_, cure, _ := strings.Cut(fault.Cure, "on the primary: ")
	m.must(strings.Split(strings.TrimSuffix(cure, ";"), "; ")...)
	healthy(t, n, "with images")
	m.must("checkpoint")
	m.awaitReadable()
	n.Must(t, "restore", filepath.Join(sharedDirectory(t), "standby"), "--standby")
}

// A directory is resumed only if it was sealed, and can be mounted.
func TestDamagedDirectoryIsReplaced_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	c := m.create()
	m.must("create table log as select 1 as i")
	for i, damage := range []func(meta string) error{
		func(meta string) error { return os.Remove(filepath.Join(meta, "state")) },
		func(meta string) error { return os.RemoveAll(filepath.Join(meta, "pages")) },
	} {
		directory := m.awaitHolder(c)
		m.awaitDirectories(c, 1)
		m.must("insert into log values (1)")
		noError(t, c.Stop())
		m.awaitView("the lock is free", func(v *pb.PrimaryView) bool { return v.Holder == nil })
		noError(t, damage(filepath.Join(clone.OverlayOf(c.Directories()[0]), ".everpage")))
		noError(t, c.Start())
		m.awaitOtherDirectory(directory)
		want(t, m.url(), countLog, fmt.Sprint(i+2))
	}
}
