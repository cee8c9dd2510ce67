package e2e

import (
	"crypto/sha256"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// The second of five uploads has a corrupt page. Its WAL is archived at first, and then lost.
func TestRestoreAroundACorruptLayer_Slow(t *testing.T) {
	t.Parallel()
	objects := t.TempDir()
	s := newSmallSegmentPrimary(t)
	n := newNode(t, "--store", "file://"+objects, "--archive-every", "200ms", "--shards", "2")
	s.MustSQL(t, "postgres", "create table t as select 'a' v")
	attach(t, n, s)
	upload := func(statements ...string) {
		s.MustSQL(t, "postgres", statements...)
		caughtUp(t, n, s)
		n.Must(t, "backup", "now")
	}
	upload("select")
	base := objectFiles(t, filepath.Join(objects, "layers"))
	upload("create table noise as select string_agg(sha256(i::text::bytea), '') n from generate_series(1, 20000) i")
	second := slices.DeleteFunc(objectFiles(t, filepath.Join(objects, "layers")), func(path string) bool { return slices.Contains(base, path) })
	upload("select pg_switch_wal()", "insert into t values ('b')")
	oldWAL := objectFiles(t, filepath.Join(objects, "wal"))
	upload("select pg_switch_wal()", "insert into t values ('c')")
	upload("insert into t values ('d')")
	n.Kill9()
	noise := sha256.Sum256([]byte("10000"))
	corruptValue(t, filepath.Join(objects, "layers"), noise[:8])

	r := storeReader{t: t, url: "file://" + objects}
	const digest = "select md5(n) from noise"
	intact := s.MustSQL(t, "postgres", digest)[0][0]
	rebuilds := func(args ...string) {
		dir := filepath.Join(t.TempDir(), "copy")
		r.run(0, "is corrupt; starting over", nil, append([]string{"restore", dir}, args...)...)
		want(t, restoredServer(t, dir).URI("postgres"), digest, intact)
	}
	rebuilds("--waldir", filepath.Join(t.TempDir(), "wal"))
	roots := objectFiles(t, filepath.Join(objects, "root"))
	removeFiles(t, roots[:len(roots)-1]...) // none can lend its layers
	rebuilds("--salvage")

	drill := newNode(t, "--store", r.url, "--recover", "--read-only", "--recover-verify")
	dir := filepath.Join(t.TempDir(), "copy")
	drill.Must(t, "restore", dir)
	want(t, restoredServer(t, dir).URI("postgres"), digest, intact)
	drill.Kill9()

	removeFiles(t, oldWAL...)
	followAdvice := func(args ...string) {
		words := strings.Fields(r.refuses(1, "use the target --lsn", args...))
		r.restores("a", words[len(words)-2:]...)
	}
	followAdvice()
	r.refuses(1, "zeroed: ", "--salvage")
	r.run(0, "1 (main)", nil, "info")
	largest := slices.MaxFunc(second, func(x, y string) int {
		a, err := os.Stat(x)
		noError(t, err)
		b, err := os.Stat(y)
		noError(t, err)
		return int(a.Size() - b.Size())
	})
	removeFiles(t, largest)
	followAdvice("--salvage")
	r.run(6, filepath.Base(largest), nil, "info")
}

// A copy that is never pruned has what the cluster has expired, but nothing after its last update.
func TestRangeOfASecondCopy_Slow(t *testing.T) {
	t.Parallel()
	r := storeReader{t: t, url: "file://" + t.TempDir()}
	original := storeReader{t: t, url: "file://" + t.TempDir()}
	s := newSmallSegmentPrimary(t)
	n := newNode(t, "--store", original.url, "--archive-every", "200ms", "--shards", "2")
	attach(t, n, s)
	now := func() string { return time.Now().Format("2006-01-02 15:04:05.000000-07:00") }
	s.MustSQL(t, "postgres", "create table t as select 'a' v")
	afterA := now()
	lsnA := caughtUp(t, n, s)
	s.MustSQL(t, "postgres", "insert into t values ('b')")
	n.Must(t, "keep", "add", "audit")
	lsnB := caughtUp(t, n, s)
	n.Must(t, "backup", "now")
	n.Must(t, "backup", "copy", r.url)

	idle := now()
	known := strings.Split(r.refuses(5, "the backup has no later commit", "--time", idle), "'")[1]
	r.restores("a b", "--time", known)
	r.run(5, "the backup has no later commit", nil, "prove", "--time", idle)
	s.MustSQL(t, "postgres", "create table later ()")
	n.Must(t, "backup", "now")
	n.Must(t, "backup", "copy", r.url)
	r.restores("a b", "--time", idle)

	n.Must(t, "keep", "rm", "audit", "--yes")
	n.Must(t, "retention", "set", "1s", "--yes")
	eventually(t, "the backup has expired b", func() (bool, string) {
		s.MustSQL(t, "postgres", "insert into t values ('c')")
		n.Must(t, "gc")
		n.Must(t, "backup", "now")
		var info struct {
			Lineages []struct {
				Oldest pg.LSN `json:"oldest_lsn"`
			}
		}
		out := original.run(0, "", nil, "info", "-o", "json")
		noError(t, json.Unmarshal([]byte(out), &info))
		return info.Lineages[0].Oldest > lsnB, out
	})
	n.Must(t, "backup", "copy", r.url)
	r.restores("a", "--time", afterA)
	r.restores("a", "--lsn", lsnA.String())
	r.restores("a b", "--name", "audit")
	r.refuses(4, "is recoverable from", "--time", "2001-01-01 00:00+00")
}

// A first copy has no earlier root, so only the WAL can replace its objects on either side of a failover.
func TestWALReplacesLayersAroundAFailover_Slow(t *testing.T) {
	t.Parallel()
	original, second := t.TempDir(), t.TempDir()
	s, n := newSmallSegmentPrimary(t), newNode(t, "--store", "file://"+original, "--archive-every", "200ms", "--shards", "2")
	attach(t, n, s)
	n.Must(t, "backup", "now")
	n.Must(t, "backup", "copy", "file://"+second)
	base := objectFiles(t, filepath.Join(second, "layers"))
	s.MustSQL(t, "postgres", "create table t as select 'a' v", randomTable("before", 5000))
	archivedAll(t, n, s)
	noError(t, s.Stop(t.Context(), pgtest.Fast))
	noError(t, s.MakeStandby())
	noError(t, s.StartAgain(t.Context()))
	s.MustSQL(t, "postgres", "select pg_promote()")
	s.MustSQL(t, "postgres", "insert into t values ('b')", randomTable("after", 5000))
	onBranch(t, n, 2, 2)
	end := archivedAll(t, n, s)
	sum, _, err := n.Digest(t.Context(), end)
	noError(t, err)
	n.Must(t, "backup", "now")
	n.Must(t, "backup", "copy", "file://"+second)
	n.Kill9()
	s.Close()
	removeFiles(t, objectFiles(t, filepath.Join(second, "root"))[0])

	var info struct {
		Lineages []struct {
			Oldest string `json:"oldest_lsn"`
		}
	}
	intact := storeReader{t: t, url: "file://" + second}
	noError(t, json.Unmarshal([]byte(intact.run(0, "", nil, "info", "-o", "json")), &info))
	intact.run(0, "restored", nil, "restore", filepath.Join(t.TempDir(), "copy"), "--lsn", info.Lineages[0].Oldest)

	for _, lost := range slices.Concat(objectFiles(t, filepath.Join(second, "layers")), objectFiles(t, filepath.Join(second, "manifests", "2"))) {
		if slices.Contains(base, lost) {
			continue
		}
		t.Log("without", lost)
		dir := t.TempDir()
		noError(t, os.CopyFS(dir, os.DirFS(second)))
		removeFiles(t, dir+strings.TrimPrefix(lost, second))
		r := storeReader{t: t, url: "file://" + dir}
		r.run(0, "2 (main)", nil, "info")
		r.restores("a b")
		recovered := newNode(t, "--store", r.url, "--recover")
		recovered.Must(t, "rel", "size", "after")
		compareDigests(t, recovered, map[pg.LSN]uint64{end: sum})
		recovered.Must(t, "backup", "now")
		recovered.Must(t, "verify")
		recovered.Kill9()
	}
}
