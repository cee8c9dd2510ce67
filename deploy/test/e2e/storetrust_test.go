package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/s3test"
)

// statusWarns waits until status has, or does not have, a warning that contains text.
func statusWarns(t *testing.T, n *nodetest.Node, text string, want bool) {
	t.Helper()
	waitFollow(t, n, fmt.Sprintf("a warning with %q: %v", text, want), func(f nodetest.Follow) bool {
		return strings.Contains(strings.Join(f.Warnings, "\n"), text) == want
	})
}

// TestStoreIsTestedBeforeUse_Slow refuses an unfit store for a new cluster, and only warns once the cluster has written there.
func TestStoreIsTestedBeforeUse_Slow(t *testing.T) {
	t.Parallel()
	bucket := s3test.NewFake(t, nil)
	config := func(args ...string) nodetest.Config {
		return nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"), Env: bucket.Env(),
			Args: append([]string{"--store", bucket.URL("b", "p"), "--shards", "2", "--archive-every", "200ms"}, args...)}
	}
	for _, quirk := range []s3test.Quirk{s3test.RejectsConditions, s3test.IgnoresConditions} {
		bucket.SetQuirk(quirk)
		n, err := nodetest.Start(t.Context(), config())
		if err == nil {
			n.Kill9()
		}
		if err == nil || !strings.Contains(err.Error(), "cannot use --store") || !strings.Contains(err.Error(), "If-None-Match") || len(bucket.Keys()) > 0 {
			t.Fatalf("%v; left in the bucket: %q", err, bucket.Keys())
		}
	}

	bucket.SetQuirk(nil)
	s, n := newPrimary(t), nodetest.New(t, config())
	attach(t, n, s)
	caughtUp(t, n, s)
	n.Must(t, "backup", "now")

	// The store passes its examination, but takes no WAL. No commit is needed to notice.
	bucket.SetQuirk(func(w http.ResponseWriter, r *http.Request) bool {
		return r.Method == http.MethodPut && strings.Contains(r.URL.Path, "/wal/") && s3test.Refuse(w, http.StatusForbidden, "QuotaExceeded", "")
	})
	s.MustSQL(t, "postgres", "checkpoint")
	statusWarns(t, n, "WAL is not being archived", true)
	if out := n.Run(t.Context(), "doctor", "--clones", t.TempDir()).Stdout; !strings.Contains(out, "QuotaExceeded") || strings.Contains(out, "not lagging") {
		t.Errorf("doctor:\n%s", out)
	}

	bucket.SetQuirk(s3test.RejectsConditions)
	statusWarns(t, n, "not advancing", false)
	noError(t, errors.Join(n.Stop(), n.StartAgain(t.Context())))
	statusWarns(t, n, "If-None-Match", true)
	if f := diagnosed(t, n, "object store", "cannot be relied on"); !strings.Contains(f.Cause, "If-None-Match") {
		t.Errorf("%+v", f)
	}
	s.MustSQL(t, "postgres", "create table t as select generate_series(1, 1000) i")
	at := caughtUp(t, n, s)
	want, _, err := n.Digest(t.Context(), at)
	noError(t, err)
	n.Must(t, "backup", "now")
	n.Kill9()
	noError(t, s.Stop(t.Context(), pgtest.Fast))

	// The bucket lists the newest root first.
	recovered := nodetest.New(t, config("--recover"))
	if !strings.Contains(recovered.Log(), "If-None-Match") {
		t.Error("--recover does not warn")
	}
	waitReadable(t, recovered, at)
	if got, _, err := recovered.Digest(t.Context(), at); err != nil || got != want {
		t.Errorf("the recovered pages: %x, %v, want %x", got, err, want)
	}
}

// filesContaining lists the files below dir that contain text.
func filesContaining(t *testing.T, dir, text string) (paths []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			var b []byte
			if b, err = os.ReadFile(path); bytes.Contains(b, []byte(text)) {
				paths = append(paths, path)
			}
		}
		if errors.Is(err, fs.ErrNotExist) { // the node goes on
			return nil
		}
		return err
	})
	noError(t, err)
	return paths
}

// TestDirectoryStore runs one node with a file:// store through an upgrade that finds a password, a restart without the
// mount, and a role that cannot advance the archive's slot.
func TestDirectoryStore(t *testing.T) {
	t.Parallel()
	s := pgtest.New(t, pgtest.Config{Settings: primarySettings(), HBA: []string{"host all,replication r 127.0.0.1/32 scram-sha-256"}})
	s.MustSQL(t, "postgres", "create role r superuser replication login password 'first^Hunter2'")
	uri := func(password, database string) string {
		return fmt.Sprintf("postgresql://r:%s@127.0.0.1:%d/%s?sslpassword=keyHunter2", password, s.Port(), database)
	}
	dir := filepath.Join(t.TempDir(), "store")
	n := newNode(t, "--store", "file://"+dir, "--shards", "2", "--archive-every", "200ms")
	restart := func(meanwhile func() error) {
		t.Helper()
		noError(t, errors.Join(n.Stop(), meanwhile(), n.StartAgain(t.Context())))
	}
	n.Must(t, "attach", uri("first^Hunter2", "postgres"), "--wait", "--quiet")
	caughtUp(t, n, s)
	n.Must(t, "backup", "now")
	if paths := filesContaining(t, dir, "Hunter2"); paths != nil {
		t.Fatalf("a password is in %q", paths)
	}

	t.Run("roots with a password", func(t *testing.T) {
		restart(func() error { // rewrite them as an earlier release wrote them
			roots, err := filepath.Glob(filepath.Join(dir, "root", "*"))
			for _, path := range roots {
				b, readErr := os.ReadFile(path)
				b, _, _ = bytes.Cut(b, []byte("\n"))
				b = regexp.MustCompile(`"Conninfo":"[^"]*"`).ReplaceAllLiteral(b, fmt.Appendf(nil, `"Conninfo":%q`, uri("first^Hunter2", "postgres")))
				err = errors.Join(err, readErr, os.WriteFile(path, fmt.Appendf(b, "\n%08x\n", crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli))), 0o600))
			}
			return err
		})
		statusWarns(t, n, "change the password", true)
		eventually(t, "the roots with a password are gone", func() (bool, string) {
			paths := filesContaining(t, dir, "Hunter2")
			return paths == nil, fmt.Sprint(paths)
		})
		restart(func() error { return nil })
		f := diagnosed(t, n, "secrets", "password was exposed")
		if said := fmt.Sprint(f, n.Log(), n.Must(t, "status", "-o", "json")); strings.Contains(said, "Hunter2") || filesContaining(t, n.Data(), "Hunter2") != nil {
			t.Errorf("the node reveals the password: %s", said)
		}
		s.MustSQL(t, "postgres", "alter role r password 'second'")
		n.Must(t, "attach", uri("second", "postgres"))
		statusWarns(t, n, "change the password", false)
	})

	t.Run("not mounted", func(t *testing.T) {
		restart(func() error { return errors.Join(os.Rename(dir, dir+".away"), os.Mkdir(dir, 0o700)) })
		s.MustSQL(t, "postgres", "create table t as select generate_series(1, 1000) i", "select pg_switch_wal()")
		statusWarns(t, n, "mount it", true)
		diagnosed(t, n, "object store", "cannot use the object store")
		noError(t, errors.Join(os.Remove(dir), os.Rename(dir+".away", dir))) // Remove fails unless it is still empty
		statusWarns(t, n, "not advancing", false)
		caughtUp(t, n, s)
		n.Must(t, "backup", "now")
		n.Must(t, "verify")
	})

	t.Run("no SQL connection", func(t *testing.T) {
		if r := n.Run(t.Context(), "attach", uri("second", "absent")); r.Code != 0 || !strings.Contains(r.Stderr, "the primary's disk fills") {
			t.Errorf("attach: %+v", r)
		}
		statusWarns(t, n, "the slot that retains WAL for the archive is not advancing", true)
		n.Must(t, "attach", uri("second", "postgres"))
		statusWarns(t, n, "not advancing", false)
	})

	t.Run("dry run", func(t *testing.T) {
		other := newPrimary(t, map[string]string{"max_replication_slots": "1"})
		r := n.Run(t.Context(), "attach", other.URI("postgres"), "--dry-run")
		if r.Code != 1 || !strings.Contains(r.Stdout, "is another server") || !strings.Contains(r.Stdout, "SET max_replication_slots") {
			t.Errorf("%+v", r)
		}
		n.Must(t, "attach", uri("second", "postgres"), "--dry-run")
	})

	t.Run("node set back", func(t *testing.T) {
		snapshot := nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "snapshot"), Args: []string{"--store", "file://" + dir}}
		restart(func() error { return os.CopyFS(snapshot.Data, os.DirFS(n.Data())) })
		s.MustSQL(t, "postgres", "create table after_snapshot ()")
		caughtUp(t, n, s)
		n.Must(t, "backup", "now")
		n.Kill9()
		refusesToStart(t, snapshot, "the object store is newer than this cluster's state")
	})
}

// TestRebuildLostBackup_Slow gives two nodes an empty store in place of their lost one, and recovers from it.
func TestRebuildLostBackup_Slow(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "store")
	args := []string{"--store", "file://" + dir, "--shards", "4", "--archive-every", "200ms", "--backup-every", "1s", "--replicas", "1"}
	s, n := newPrimary(t), newNode(t, args...)
	other := newNode(t, append(args, "--node", "node2", "--join", n.Address())...)
	attach(t, n, s)
	s.MustSQL(t, "postgres", "create table t as select generate_series(1, 1000) i")
	at := caughtUp(t, n, s)
	eventually(t, "both nodes have shards", func() (bool, string) {
		list := nodeList(t, n)
		return len(list) == 2 && list[0].Full == 2 && list[1].Full == 2 && list[0].Joining+list[1].Joining == 0, fmt.Sprintf("%+v", list)
	})
	eventually(t, "the backup is complete", func() (bool, string) {
		l := backupList(t, n)
		return len(l.Branches) == 1 && l.Branches[0].Newest >= at, fmt.Sprintf("%+v", l)
	})
	want, _, err := n.Digest(t.Context(), at)
	noError(t, errors.Join(err, s.Stop(t.Context(), pgtest.Fast), os.Rename(dir, dir+".lost"))) // no more WAL prompts an upload
	refused(t, n, 5, []string{"backup now --rebuild"}, "backup", "now")
	refused(t, n, 1, []string{"restart it"}, "backup", "now", "--rebuild")
	noError(t, errors.Join(other.Stop(), n.Stop(), n.StartAgain(t.Context()), other.StartAgain(t.Context())))
	eventually(t, "the backup is rebuilt", func() (bool, string) { // the nodes may not have found each other yet
		r := n.Run(t.Context(), "backup", "now", "--rebuild")
		return r.Code == 0, r.Stderr
	})
	eventually(t, "the new backup is whole", succeeds(t, n, "verify"))
	n.Kill9()
	other.Kill9()
	recovered := newNode(t, "--store", "file://"+dir, "--recover")
	waitReadable(t, recovered, at)
	if got, _, err := recovered.Digest(t.Context(), at); err != nil || got != want {
		t.Errorf("the recovered pages: %x, %v, want %x", got, err, want)
	}
}
