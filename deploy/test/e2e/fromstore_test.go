package e2e

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/s3test"
)

// storeReader runs commands with --from-store. Each must leave its temporary directory empty.
type storeReader struct {
	t   *testing.T
	url string
	env []string
}

// run checks the exit code of a command and a text in its output. meanwhile may be nil.
func (r storeReader) run(code int, text string, meanwhile func(*os.Process), args ...string) string {
	r.t.Helper()
	scratch := r.t.TempDir()
	cmd := exec.CommandContext(r.t.Context(), everpage, append(args, "--from-store", r.url)...)
	cmd.Env = slices.Concat(os.Environ(), r.env, []string{"TMPDIR=" + scratch, "EVERPAGE_SERVER=invalid", "EVERPAGE_TLS_CERT=/absent"})
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	noError(r.t, cmd.Start())
	if meanwhile != nil {
		meanwhile(cmd.Process)
	}
	err := cmd.Wait()
	if cmd.ProcessState.ExitCode() != code || !strings.Contains(out.String(), text) {
		r.t.Fatalf("everpage %q: %v, want exit code %d and %q:\n%s", args, err, code, text, &out)
	}
	if left, _ := os.ReadDir(scratch); len(left) > 0 {
		r.t.Errorf("everpage %q has left %v", args, left)
	}
	return out.String()
}

func (r storeReader) refuses(code int, text string, args ...string) string {
	r.t.Helper()
	return r.run(code, text, nil, append([]string{"restore", filepath.Join(r.t.TempDir(), "copy")}, args...)...)
}

// restores checks the values in the table t of a restored server, and returns the command's output.
func (r storeReader) restores(values string, args ...string) string {
	r.t.Helper()
	dir := filepath.Join(r.t.TempDir(), "copy")
	out := r.run(0, "no cluster has reserved timeline", nil, append([]string{"restore", dir}, args...)...)
	want(r.t, restoredServer(r.t, dir).URI("postgres"), "select string_agg(v, ' ' order by v) from t", values)
	return out
}

// killsProof kills a prove in the middle of its work. Its clone must disappear.
func (r storeReader) killsProof(clones cloneHome) {
	cmd := exec.CommandContext(r.t.Context(), everpage, "prove", "--from-store", r.url, "--clones", clones.Dir,
		"--sample", "100kB", "--query", "select pg_sleep(3600)")
	cmd.Env = slices.Concat(os.Environ(), r.env, []string{"TMPDIR=" + r.t.TempDir()})
	noError(r.t, cmd.Start())
	var dir string
	eventually(r.t, "the clone is in use", func() (bool, string) {
		for _, c := range clones.list(r.t) {
			if c.Once && c.Connections > 0 {
				dir = filepath.Join(clones.Dir, c.Name)
			}
		}
		return dir != "", ""
	})
	noError(r.t, cmd.Process.Kill())
	_ = cmd.Wait() // it was killed
	eventually(r.t, "the clone is removed", func() (bool, string) {
		_, err := os.Lstat(dir)
		return os.IsNotExist(err), dir
	})
}

// corruptValue changes an incompressible value in all objects below a directory.
func corruptValue(t *testing.T, dir string, value []byte) {
	for _, path := range objectFiles(t, dir) {
		content, err := os.ReadFile(path)
		noError(t, err)
		noError(t, os.WriteFile(path, bytes.ReplaceAll(content, value, make([]byte, len(value))), 0o600))
	}
}

// An encrypted bucket with two sources and a branch is read while its cluster runs.
func TestRestoreFromStore_Slow(t *testing.T) {
	t.Parallel()
	bucket := s3test.NewFake(t, nil)
	keys := newKeyFile(t, everpage)
	env := append(bucket.Env(), "EVERPAGE_STORE_KEY_FILE="+keys)
	n := nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"), Env: env,
		Args: []string{"--store", bucket.URL("b", "p"), "--shards", "2", "--archive-every", "200ms"}})
	s, other := newSmallSegmentPrimary(t), newSmallSegmentPrimary(t)
	s.MustSQL(t, "postgres", "create table t as select 'a' v")
	other.MustSQL(t, "postgres", "create table t as select 'x' v")
	attach(t, n, s)
	attach(t, n.Source("billing"), other)
	n.Must(t, "keep", "add", "audit")
	clones := newCloneHome(t, n)
	mustQuery(t, newEndpointIn(t, n, clones, everpage).branch(n.Source("billing"), "create", "feature/dev"), "insert into t values ('y') returning v")
	n.Must(t, "backup", "now")
	xid := s.MustSQL(t, "postgres", "insert into t values ('b') returning xmin")[0][0]
	s.MustSQL(t, "postgres", "select pg_switch_wal()", "insert into t values ('c')")
	archivedAll(t, n, s)

	r := storeReader{t, readOnlyURL(t, bucket.URL("b", "p")), env}
	for _, out := range []string{r.restores("a b c"), r.restores("a b", "--xid", xid), r.restores("a", "--name", "audit")} {
		if strings.Contains(out, "warning") || strings.Contains(out, "no longer available") || !strings.Contains(out, "--source: billing") {
			t.Errorf("unexpected messages:\n%s", out)
		}
	}
	r.run(0, "audit", nil, "info")
	r.run(0, `"feature/dev"`, nil, "info", "--source", "billing", "-o", "json")
	r.restores("x y", "--branch", "feature/dev")
	r.run(0, "; all pages were read", nil, "prove", "--source", "billing", "--clones", clones.Dir, "--sample", "100kB", "--query", "select max(v) = 'x' from t")
	if out := r.refuses(4, "kept point: --name audit", "--lsn", "0/1"); strings.Contains(out, "keep list") || !strings.Contains(out, "oldest time") {
		t.Errorf("an expired target:\n%s", out)
	}
	r.killsProof(clones)
	r.refuses(3, "its sources are: default, billing", "--source", "absent")
	r.refuses(3, "ends at", "--lsn", "F/0")
	for _, flag := range []string{"--mount", "--standby", "--in-place"} {
		r.refuses(2, flag+" cannot be used", flag)
	}
	storeReader{t, r.url, bucket.Env()}.refuses(1, "key")
	storeReader{t, bucket.URL("b", "other"), env}.refuses(1, "no backup")
	storeReader{t, "", env}.refuses(2, "invalid --from-store")

	cmd := exec.CommandContext(t.Context(), everpage, "restore", filepath.Join(t.TempDir(), "copy"), "--server", n.Address())
	cmd.Env = append(os.Environ(), "EVERPAGE_STORE=invalid", "EVERPAGE_FROM_STORE=invalid", "EVERPAGE_STORE_KEY_FILE=/absent")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("the environment has changed a restore without the flag: %v: %s", err, out)
	}

	asked := make(chan struct{}, 100)
	silent := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, request *http.Request) {
		asked <- struct{}{}
		<-request.Context().Done()
	}))
	defer silent.Close()
	r.url = "s3://b/p?endpoint=" + silent.URL
	r.run(1, "interrupted", func(p *os.Process) {
		<-asked
		_ = p.Signal(syscall.SIGTERM)
	}, "restore", filepath.Join(t.TempDir(), "copy"))
	r.refuses(5, "did not respond", "--timeout", "100ms")
}

// The primary writes a, b and c, is restored in place to a, and writes d and e. Whole segments of WAL lie before c and e.
func TestRestoreFromDamagedStore_Slow(t *testing.T) {
	t.Parallel()
	objects, older := t.TempDir(), t.TempDir()
	s, n := newSmallSegmentPrimary(t), newNode(t, "--store", "file://"+objects, "--archive-every", "200ms", "--shards", "2")
	s.MustSQL(t, "postgres", "create table t (v text)", "create table filler (i int)",
		"create table noise as select string_agg(sha256(i::text::bytea), '') from generate_series(1, 20000) i")
	attach(t, n, s)
	n.Must(t, "backup", "now")
	clones := newCloneHome(t, n)
	keep := func(kinds ...string) {
		for _, kind := range kinds {
			noError(t, os.CopyFS(filepath.Join(older, kind), os.DirFS(filepath.Join(objects, kind))))
		}
	}
	keep("root", "manifests", "layers")
	write := func(v string) (after string) {
		s.MustSQL(t, "postgres", "insert into t values ('"+v+"')")
		return time.Now().Format("2006-01-02 15:04:05.000000-07:00")
	}
	fill := func(timeline int) (segment string) {
		at := caughtUp(t, n, s)
		s.MustSQL(t, "postgres", "insert into filler values (0)", "insert into filler select generate_series(1, 50000)")
		return fmt.Sprintf("%08X%016X", timeline, uint64(at)>>20+2)
	}
	afterA := write("a")
	write("b")
	abandoned := fill(1)
	afterC := write("c")
	archivedAll(t, n, s)
	second := time.Now().Unix() // the start of a lineage is dated in whole seconds
	eventually(t, "the next second begins", func() (bool, string) { return time.Now().Unix() > second, "" })
	dir := filepath.Join(t.TempDir(), "successor")
	n.Must(t, "restore", dir, "--in-place", "--time", afterA)
	s = inPlace(t, s, dir)
	onBranch(t, n, 2, 2)
	afterD := write("d")
	reused := s.MustSQL(t, "postgres", "select xmin from t where v = 'd'")[0][0]
	followed := fill(2)
	write("e")
	caughtUp(t, n, s)
	n.Must(t, "backup", "now")
	n.Kill9()
	keep("wal")
	segment := func(name string) []string {
		return slices.DeleteFunc(objectFiles(t, filepath.Join(older, "wal")), func(path string) bool { return segmentOf(path) != name })
	}

	r := storeReader{t: t, url: "file://" + older}
	wantText(t, r.restores("a b c", "--time", afterC), "timeline 3") // it follows those of the archive
	removeFiles(t, segment(abandoned)...)
	r.refuses(1, "is missing", "--time", afterC)
	r.refuses(1, "is missing", "--branch", "1")
	r.restores("a d e")
	corruptFiles(t, segment(followed)...)
	words := strings.Fields(r.refuses(1, "is corrupt"))
	r.restores("a d", words[slices.Index(words, "--lsn"):]...)
	r.restores("a d", "--time", afterD)
	r.run(6, "is corrupt", nil, "prove")

	r.url = "file://" + objects
	r.run(0, "last commit included", nil, "restore", filepath.Join(t.TempDir(), "copy"), "--salvage")
	r.run(0, "lineage 1 has another transaction "+reused, nil, "restore", filepath.Join(t.TempDir(), "copy"), "--xid", reused)
	noise := sha256.Sum256([]byte("10000"))
	corruptValue(t, filepath.Join(objects, "layers"), noise[:8])
	r.run(6, "object is corrupt", nil, "prove", "--sample", "16kB", "--seed", "1", "--clones", clones.Dir)
	root := slices.Max(objectFiles(t, filepath.Join(objects, "root")))
	corruptFiles(t, root)
	r.refuses(1, filepath.Base(root))
}
