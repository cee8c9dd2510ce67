package e2e

import (
	"io/fs"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/s3test"
)

// backupObjects lists the objects of a directory store, apart from those of the capability test.
func backupObjects(t *testing.T, dir string) (names []string) {
	t.Helper()
	err := fs.WalkDir(os.DirFS(dir), ".", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case path == "probe" || path == ".new":
			return fs.SkipDir
		case !d.IsDir():
			names = append(names, path)
		}
		return nil
	})
	noError(t, err)
	return names
}

// refusesToStart checks that a node exits at its start with a message.
func refusesToStart(t *testing.T, cfg nodetest.Config, text string) {
	t.Helper()
	n, err := nodetest.Start(t.Context(), cfg)
	if err == nil {
		n.Kill9()
		t.Fatalf("the node has started:\n%s", n.Log())
	}
	if !strings.Contains(err.Error(), text) {
		t.Fatalf("the refusal lacks %q: %v", text, err)
	}
}

// wantCloneOf checks that a clone at a target has the rows that a server has now.
func wantCloneOf(t *testing.T, n *nodetest.Node, s *pgtest.Server, target ...string) {
	t.Helper()
	created := newCloneHome(t, n).create(t, append([]string{"check"}, target...)...)
	want(t, created.URI, keptDigest, s.MustSQL(t, "postgres", keptDigest)[0][0])
}

// TestNodeSetBack_Slow starts a node from a snapshot of its disk, and follows both remedies that it prints.
func TestNodeSetBack_Slow(t *testing.T) {
	t.Parallel()
	objects := t.TempDir()
	args := []string{"--store", "file://" + objects, "--shards", "2", "--archive-every", "200ms"}
	s := newPrimary(t, map[string]string{"wal_keep_size": "1GB"})
	n := newNode(t, args...)
	attach(t, n, s)
	n.Must(t, "backup", "now")
	n.Kill9()
	snapshot := nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "snapshot"), Args: args}
	noError(t, os.CopyFS(snapshot.Data, os.DirFS(n.Data())))
	noError(t, n.StartAgain(t.Context()))
	s.MustSQL(t, "postgres", "create table t as select generate_series(1, 1000) i")
	n.Must(t, "keep", "add", "audit", caughtUp(t, n, s).String())
	n.Must(t, "backup", "now")
	n.Kill9()

	before := backupObjects(t, objects)
	refusesToStart(t, snapshot, "the object store is newer than this cluster's state")

	// It finds out later if the store is away at its start.
	noError(t, os.Rename(objects, objects+".away"))
	late := nodetest.New(t, snapshot)
	caughtUp(t, late, s)
	noError(t, os.Rename(objects+".away", objects))
	eventually(t, "the outdated node stops", func() (bool, string) {
		return strings.Contains(late.Log(), "everpage: the object store is newer"), ""
	})
	<-late.Done()

	moved := snapshot
	moved.Args = []string{"--store", "file://" + t.TempDir()}
	n = nodetest.New(t, moved)
	n.Must(t, "backup", "now", "--rebuild")
	n.Must(t, "verify")
	n.Kill9()
	refusesToStart(t, snapshot, "the object store is newer than this cluster's state")
	if after := backupObjects(t, objects); !slices.Equal(before, after) {
		t.Errorf("the outdated node has changed the objects from %q to %q", before, after)
	}

	n = newNode(t, append(args, "--recover")...)
	wantCloneOf(t, n, s, "--name", "audit")
}

// readOnlyURL returns another URL of a bucket, at which every attempt to write fails the test.
func readOnlyURL(t *testing.T, bucket string) string {
	location, endpoint, _ := strings.Cut(bucket, "?endpoint=")
	target, err := url.Parse(endpoint)
	noError(t, err)
	proxy := httputil.NewSingleHostReverseProxy(target)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet || r.Method == http.MethodHead {
			proxy.ServeHTTP(w, r)
			return
		}
		t.Errorf("a write with read-only credentials: %s %s", r.Method, r.URL)
		s3test.Refuse(w, http.StatusForbidden, "AccessDenied", "")
	}))
	t.Cleanup(server.Close)
	return location + "?endpoint=" + server.URL
}

// TestDrill_Slow recovers a read-only node from the encrypted store of a running cluster with two sources.
func TestDrill_Slow(t *testing.T) {
	t.Parallel()
	bucket := s3test.NewFake(t, nil)
	keys := newKeyFile(t, everpage)
	data := t.TempDir()
	config := func(name, store string, args ...string) nodetest.Config {
		return nodetest.Config{Binary: everpage, Data: filepath.Join(data, name), Env: bucket.Env(),
			Args: append([]string{"--node", name, "--store", store, "--store-key-file", keys, "--shards", "2"}, args...)}
	}
	writable := bucket.URL("b", "p")
	readable := readOnlyURL(t, writable)
	s := newPrimary(t, map[string]string{"log_connections": "on"})
	billing := newPrimary(t)
	billing.MustSQL(t, "postgres", "create table invoices as select generate_series(1, 100) i")
	owner := nodetest.New(t, config("owner", writable, "--archive-every", "200ms", "--gc-grace", "1ms"))
	attach(t, owner, s)
	attach(t, owner.Source("billing"), billing)
	owner.Must(t, "backup", "now")
	s.MustSQL(t, "postgres", "create table t as select generate_series(1, 1000) i")
	archivedAll(t, owner, s)

	refusesToStart(t, config("spare", readable, "--recover", "--recover-force=false"), "a running cluster is writing")
	drill := nodetest.New(t, config("spare", readable, "--recover", "--read-only", "--restore-rate", "1"))
	wantCloneOf(t, drill, s)
	wantCloneOf(t, drill.Source("billing"), billing)
	for _, command := range [][]string{
		{"attach", s.URI("postgres")}, {"backup", "now"}, {"gc"}, {"keep", "add", "x"}, {"branch", "create", "dev"},
		{"restore", filepath.Join(t.TempDir(), "data"), "--in-place"},
	} {
		refused(t, drill, 1, []string{"--read-only"}, command...)
	}
	drill.Must(t, "verify")
	healthy(t, drill, "during a drill")

	// While the drill is down and has no shards yet, the owner replaces and deletes the manifests that it knows.
	drill.Kill9()
	for range 3 {
		s.MustSQL(t, "postgres", "update t set i = i", "checkpoint")
		owner.Must(t, "backup", "now")
	}
	owner.Must(t, "gc")
	owner.Must(t, "verify")
	owner.Kill9()
	refusesToStart(t, config("spare", writable), "was recovered with --read-only")
	refusesToStart(t, config("owner", writable, "--recover", "--read-only"), "requires an empty data directory")

	countConnections := func() int {
		log := textOfFile(t, s.LogFile())
		return strings.Count(log, "connection received: host=127.0.0.1") // a restore tries sockets to find a free port
	}
	s.MustSQL(t, "postgres", "select 1") // the owner's last connection is logged by then
	connections := countConnections()
	drill = nodetest.New(t, config("spare", readable, "--recover", "--read-only"))
	restored(t, drill)
	drill.Must(t, "restore", filepath.Join(t.TempDir(), "data"))
	healthy(t, drill, "after the drill's restart")
	if countConnections() != connections {
		t.Errorf("the drill has contacted the primary:\n%s", s.LogTail())
	}
	wantCloneOf(t, drill, s)
}

// TestFencedCluster_Slow takes the store from a running cluster, which then moves to an empty location.
func TestFencedCluster_Slow(t *testing.T) {
	t.Parallel()
	shortenTimers(t)
	objects := t.TempDir()
	args := []string{"--store", "file://" + objects, "--shards", "2", "--archive-every", "200ms", "--gc-grace", "1ms"}
	s := newPrimary(t)
	n := newNode(t, args...)
	attach(t, n, s)
	n.Must(t, "backup", "now")
	successor := newNode(t, append(args, "--node", "successor", "--recover", "--recover-force")...)
	successor.Must(t, "backup", "now")
	if f := diagnosed(t, n, "object store", "has not reconciled"); !strings.Contains(f.Cure, "backup now --rebuild") {
		t.Errorf("%+v", f)
	}
	successor.Kill9()

	before := backupObjects(t, objects)
	s.MustSQL(t, "postgres", "create table t as select generate_series(1, 1000) i", "select pg_switch_wal()")
	statusWarns(t, n, "WAL is not being archived", true)
	for _, command := range [][]string{{"gc"}, {"backup", "now"}, {"backup", "now", "--rebuild"}} {
		refused(t, n, 1, []string{"another cluster"}, command...)
	}
	n.Kill9()
	if after := backupObjects(t, objects); !slices.Equal(before, after) {
		t.Errorf("the fenced node has changed the objects from %q to %q", before, after)
	}

	elsewhere := "file://" + t.TempDir()
	n.SetArgs("--store", elsewhere)
	noError(t, n.StartAgain(t.Context()))
	n.Must(t, "backup", "now", "--rebuild")
	n.Must(t, "verify")
	n.Kill9()
	wantCloneOf(t, newNode(t, "--store", elsewhere, "--recover", "--recover-force=false"), s) // a dead owner needs no flag
}
