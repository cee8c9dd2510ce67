package e2e

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"everpage/backup/store"
	"everpage/cmd/node"
	"everpage/deploy/test/nodetest"
	"everpage/wal/disk"
)

// hourEnv has this binary run a node for which an hour of the day until a deleted history goes is as long as it says.
const hourEnv = "EVERPAGE_TEST_HOUR"

func serveHours(hour string, args []string) (err error) {
	c := node.Defaults()
	c.SegmentBlocks, c.ArchiveEvery, c.BackupEvery, c.GCGrace = 16, 200*time.Millisecond, 500*time.Millisecond, time.Millisecond
	if c.DroppedHour, err = time.ParseDuration(hour); err != nil {
		return err
	}
	f := flag.NewFlagSet("serve", flag.ContinueOnError)
	for name, to := range map[string]*string{"data": &c.Data, "listen": &c.Listen, "http": &c.HTTP, "raft": &c.Raft, "gossip": &c.Gossip, "store": &c.Store, "node": &c.Node} {
		f.StringVar(to, name, *to, "")
	}
	f.BoolVar(&c.Recover, "recover", false, "")
	f.BoolVar(&c.RecoverForce, "recover-force", os.Getenv("EVERPAGE_RECOVER_FORCE") == "true", "")
	f.Int64Var(&c.BackupRate, "backup-rate", 0, "")
	shards := f.Uint("shards", uint(c.Shards), "")
	f.Func("store-key-file", "", func(path string) (err error) {
		c.StoreKeys, err = store.ReadKeys(path)
		return err
	})
	if err := f.Parse(args); err != nil {
		return err
	}
	c.Shards = uint32(*shards)
	c.Logger = slog.New(slog.NewTextHandler(os.Stderr, nil))
	return node.Run(context.Background(), c, nil)
}

// TestADeletedHistoryGoes_Slow: once leaders have run for a day, nothing is left of a deleted history, on disk and in
// the object store. The one beside it is untouched. That the node is killed on the way changes nothing.
func TestADeletedHistoryGoes_Slow(t *testing.T) {
	t.Parallel()
	self, err := os.Executable()
	noError(t, err)
	objects := t.TempDir()
	n := nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"), Command: []string{self}, Env: []string{hourEnv + "=1h"},
		Args: []string{"--store", "file://" + objects}})
	s := newPrimary(t, map[string]string{"autovacuum": "off"})
	s.MustSQL(t, "postgres", "create table t as select i, md5(i::text) from generate_series(1, 20000) i")
	rel := s.MustSQL(t, "postgres", "select pg_relation_filepath('t')")[0][0]
	attach(t, n, s)
	s.MustSQL(t, "postgres", "update t set i = -i where i % 2 = 0")
	caughtUp(t, n, s)
	n.Must(t, "backup", "now")
	n.Must(t, "attach", s.URI("postgres"), "--new-history", "--wait", "--quiet")
	onBranch(t, n, 2, 1)
	caughtUp(t, n, s)
	n.Must(t, "backup", "now")
	n.Must(t, "page", "get", rel, "0", "--branch", "1")

	type history struct {
		Branch int    `json:"branch"`
		Bytes  uint64 `json:"local_bytes"`
		Hours  int    `json:"deleted_in_hours"`
	}
	histories := func() (list []history) {
		t.Helper()
		noError(t, n.JSON(t.Context(), &list, "history", "list"))
		return list
	}
	old, before := histories()[0], disk.Used(n.Data())
	archived, err := filepath.Glob(filepath.Join(objects, "wal", "*"))
	if err != nil || old.Branch != 1 || old.Bytes == 0 || len(archived) != 2 {
		t.Fatalf("old history %+v, WAL in the object store %q, %v", old, archived, err)
	}
	n.Must(t, "history", "drop", "1", "--yes")
	again := func(hour string) {
		t.Helper()
		n.Kill9()
		n.SetBinary(everpage, hourEnv+"="+hour)
		noError(t, n.StartAgain(t.Context()))
	}
	again("100ms")
	eventually(t, "some hours are counted", func() (bool, string) {
		h := histories()[0]
		return h.Hours < 22, fmt.Sprintf("%+v", h)
	})
	again("100ms")
	eventually(t, "the history is forgotten", func() (bool, string) {
		list := histories()
		return len(list) == 1 && list[0].Branch == 2, fmt.Sprintf("%+v", list)
	})
	refused(t, n, 3, []string{"lineage 1 does not exist"}, "history", "undrop", "1")
	refused(t, n, 3, []string{"lineage 1"}, "page", "get", rel, "0", "--branch", "1")
	eventually(t, "its disk space is free", func() (bool, string) {
		now := disk.Used(n.Data())
		return now < before-int64(old.Bytes)/2, fmt.Sprintf("%d bytes are taken, %d were, %d of them by it", now, before, old.Bytes)
	})
	eventually(t, "its objects are gone", func() (bool, string) {
		n.Must(t, "backup", "now")
		n.Must(t, "gc")
		left := map[string]int64{}
		for _, dir := range append(archived, filepath.Join(objects, "layers", "1"), filepath.Join(objects, "manifests", "1")) {
			if size := disk.Length(dir); size > 0 {
				left[dir] = size
			}
		}
		return len(left) == 1 && left[archived[1]] > 0, fmt.Sprint(left)
	})

	again("1h")
	s.MustSQL(t, "postgres", "update t set i = i + 1 where i % 3 = 0")
	compareStopped(t, n, s)
	n.Must(t, "check", "--quiet")
}
