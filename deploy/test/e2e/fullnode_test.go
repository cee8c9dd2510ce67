package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// takeAllRoom appends to a file until its file system refuses.
func takeAllRoom(t *testing.T, path string) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	noError(t, err)
	defer f.Close()
	block := make([]byte, 1<<20)
	for err == nil {
		_, err = f.Write(block)
	}
	if !disk.IsFull(err) {
		t.Fatal(err)
	}
}

// The only node is restarted on a disk of which another program takes whatever the node frees, including its reserves.
func TestNodeStartsOnAFullDisk(t *testing.T) {
	t.Parallel()
	root := filepath.Join(t.TempDir(), "disk")
	smallDisk(t, root, 200<<20)
	hog, data := filepath.Join(root, "hog"), filepath.Join(root, "node")
	s := newPrimary(t, map[string]string{"autovacuum": "off"})
	s.MustSQL(t, "postgres", "create table t as select i, md5(i::text) v from generate_series(1, 1000) i")
	rel := s.MustSQL(t, "postgres", "select pg_relation_filepath('t')")[0][0]
	n := nodetest.New(t, nodetest.Config{Binary: everpage, Data: data, Args: []string{"--shards", "2", "--store", "file://" + t.TempDir()}})
	attach(t, n, s)
	first := waitState(t, n, "streaming", "").Consistent
	s.MustSQL(t, "postgres", "update t set v = md5(v)")
	at := caughtUp(t, n, s) // only the spool has this on disk
	takeAllRoom(t, hog)
	read := []string{"page", "get", rel, "0", "--lsn", at.String()}
	page := n.Must(t, read...)
	restart := func(stop func()) {
		t.Helper()
		stop()
		takeAllRoom(t, hog)
		noError(t, n.StartAgain(t.Context()))
		if n.Must(t, read...) != page {
			t.Fatal("the page has changed")
		}
	}

	restart(func() { noError(t, n.Stop()) })
	restart(n.Kill9)
	wantText(t, n.Log(), "opening the page store read-only")
	days := exhaustRaftLog(t, n, hog)
	restart(func() { noError(t, n.Stop()) })
	wantText(t, n.Log(), "starting without a leader")
	wantText(t, n.Must(t, "retention", "show"), fmt.Sprint(days, "d"))
	s.MustSQL(t, "postgres", "select pg_switch_wal()", "update t set v = md5(v)")
	waitState(t, n, "waiting", "no space left on device")

	noError(t, os.Remove(hog))
	if f := awaitWritable(t, n); f.Consistent != first {
		t.Errorf("the history begins at %s, but began at %s", f.Consistent, first)
	}
	n.Must(t, "retention", "set", "7d")
	caughtUp(t, n, s)
	n.Must(t, "backup", "now")
	compareStopped(t, n, s)
}

// exhaustRaftLog gives the reserve of a node's Raft log to the hog, and changes the cluster state until that is refused. It
// returns the last retention that was accepted.
func exhaustRaftLog(t *testing.T, n *nodetest.Node, hog string) (days int) {
	t.Helper()
	log := filepath.Join(n.Data(), "cluster", "raft", "log.db")
	info, err := os.Stat(log)
	noError(t, err)
	noError(t, syscall.Truncate(log, info.Size()))
	takeAllRoom(t, hog)
	for ; ; days++ {
		r := n.Run(t.Context(), "retention", "set", fmt.Sprint(days+1, "d"))
		if r.Code != 0 {
			wantText(t, r.Stderr, "is full")
			return days
		}
	}
}

// A synchronous member with two sources restarts on a full disk. It serves both, and confirms no commit that it lacks.
func TestMemberStartsOnAFullDisk_Slow(t *testing.T) {
	t.Parallel()
	root := filepath.Join(t.TempDir(), "disk")
	smallDisk(t, root, 300<<20)
	hog := filepath.Join(root, "hog")
	first := newCluster(t, 2, "--dead-after", "10m")[0]
	args := []string{"--node", "node3", "--join", first.Address(), "--segment-blocks", "16"}
	n := nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(root, "node"), Args: args})
	primaries := map[string]*pgtest.Server{"default": newPrimary(t), "billing": newPrimary(t)}
	ends, digests := map[string]pg.LSN{}, map[string]uint64{}
	for name, s := range primaries {
		attach(t, first.Source(name), s)
		settled(t, first.Source(name), map[string]int{"node1": 8, "node2": 8, "node3": 8})
		s.MustSQL(t, "postgres", "create table log as select generate_series(1, 1000) i")
		ends[name] = caughtUp(t, n.Source(name), s)
		digest, _, err := n.Source(name).Digest(t.Context(), ends[name])
		noError(t, err)
		digests[name] = digest
	}
	s := primaries["default"]
	setSynchronous(t, s, "node3")

	for range 2 { // the first start uses up the page store's reserve
		n.Kill9()
		takeAllRoom(t, hog)
		noError(t, n.StartAgain(t.Context()))
		for name, at := range ends {
			waitReadable(t, n.Source(name), at)
			compareDigests(t, n.Source(name), map[pg.LSN]uint64{at: digests[name]})
		}
	}
	wantText(t, n.Log(), "opening the page store read-only")
	s.MustSQL(t, "postgres", "select pg_switch_wal()")
	ctx, committed := withPatience(t), make(chan error, 1)
	go func() {
		_, err := s.SQL(ctx, "postgres", "insert into log values (0)")
		committed <- err
	}()
	waitState(t, n, "waiting", "no space left on device")
	waitValue(t, s, waitingCommits, "1")

	noError(t, os.Remove(hog))
	noError(t, <-committed)
	setSynchronous(t, s, "")
	for name, s := range primaries {
		awaitWritable(t, n.Source(name))
		compareStopped(t, n.Source(name), s)
	}
}

// awaitWritable waits until a node has reopened its page store, and streams.
func awaitWritable(t *testing.T, n *nodetest.Node) nodetest.Follow {
	t.Helper()
	return waitFollow(t, n, "the node writes to its page store again", func(f nodetest.Follow) bool {
		return f.State == "streaming" && len(f.Warnings) == 0
	})
}
