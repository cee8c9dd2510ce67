package e2e

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"everpage/cluster/mountmode"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
)

// evictingLease plays the mount of a primary that keeps its limit.
type evictingLease struct {
	t       *testing.T
	store   string // directory
	args    []string
	node    *nodetest.Node
	primary *pgtest.Server
	mount   pageapi.Mount
}

func newEvictingLease(t *testing.T) *evictingLease {
	e := &evictingLease{t: t, store: t.TempDir(), primary: newPrimary(t)}
	e.args = []string{"--store", "file://" + e.store, "--archive-every", "1h", "--shards", "2"}
	e.node = newNode(t, e.args...)
	e.primary.MustSQL(t, "postgres", "create table t as select i from generate_series(1, 2000) i")
	attach(t, e.node, e.primary)
	e.node.Must(t, "backup", "now")
	e.mount = pageapi.Mount{ID: "m", Holder: "/srv/pg on db1", Role: pageapi.MountPrimary, History: true, Mode: mountmode.Small, LimitBytes: 1 << 30}
	e.mount.Pos = pageapi.Position{Branch: 1, LSN: caughtUp(t, e.node, e.primary)}
	reportMount(t, e.node, e.mount)
	awaitMountStored(t, e.node, e.mount)
	return e
}

// announce reports a move into the middle of a new record.
func (e *evictingLease) announce() {
	e.primary.MustSQL(e.t, "postgres", "update t set i = -i")
	e.mount.Next = pageapi.Position{Branch: 1, LSN: caughtUp(e.t, e.node, e.primary) - 9}
	reportMount(e.t, e.node, e.mount)
}

func (e *evictingLease) move() {
	e.announce()
	began := time.Now()
	awaitMountStored(e.t, e.node, e.mount)
	e.t.Logf("the move was stored after %s", time.Since(began))
	e.mount.Pos = e.mount.Next
	e.mount.Next = pageapi.Position{}
	e.mount.Usage.Reads++
	reportMount(e.t, e.node, e.mount)
}

// samePages is sameMountedPages at the mount's position.
func (e *evictingLease) samePages(digest uint64) uint64 {
	e.t.Helper()
	return sameMountedPages(e.t, e.node, e.mount.Pos.LSN, digest)
}

func (e *evictingLease) countRoots() int {
	roots, err := os.ReadDir(filepath.Join(e.store, "root"))
	noError(e.t, err)
	return len(roots)
}

func (e *evictingLease) restartNode(args ...string) {
	e.node.Kill9()
	e.node.SetArgs(args...)
	noError(e.t, e.node.StartAgain(e.t.Context()))
}

// loseNode leaves nothing but the object store.
func (e *evictingLease) loseNode() {
	e.node.Kill9()
	noError(e.t, e.primary.Kill9(e.t.Context()))
	e.node = newNode(e.t, append(e.args, "--recover")...)
}

// wantUnstored announces a move, which must not be confirmed.
func (e *evictingLease) wantUnstored() {
	e.t.Helper()
	e.announce()
	ctx, cancel := context.WithTimeout(e.t.Context(), time.Second)
	defer cancel()
	if newClient(e.t, e.node).AwaitMountStored(ctx, e.mount) == nil {
		e.t.Error("the move counts as stored")
	}
}

// The base backup of a new history would read the mount's pages, so they cannot wait for it.
func TestEvictingLeaseDuringANewHistory_Slow(t *testing.T) {
	t.Parallel()
	e := newEvictingLease(t)
	const moves = 8
	before := e.countRoots()
	for range moves {
		e.move()
	}
	if written := e.countRoots() - before; written < moves || written >= 2*moves {
		t.Errorf("%d moves wrote %d roots", moves, written)
	}
	unreported := e.mount
	unreported.Next = pageapi.Position{Branch: 1, LSN: e.mount.Pos.LSN + 1}
	if err := newClient(t, e.node).AwaitMountStored(t.Context(), unreported); pageapi.CodeOf(err) != pageapi.NotFound {
		t.Errorf("a move that was not reported: %v", err)
	}
	digest := e.samePages(0)

	tooLongForTar := filepath.Join(e.primary.DataDir(), strings.Repeat("x", 200))
	noError(t, os.WriteFile(tooLongForTar, nil, 0o644))
	e.node.Must(t, "attach", e.primary.URI("postgres"), "--new-history")
	e.restartNode(e.args...)
	e.samePages(digest)
	e.loseNode()
	e.samePages(digest)

	refused(t, e.node, 1, []string{e.mount.Holder, "--abandon-mounts"}, "detach", "--force")
	e.node.Must(t, "detach", "--abandon-mounts")
	e.samePages(digest)
	attach(t, e.node, newPrimary(t))
	refused(t, e.node, 1, []string{e.mount.Holder}, "history", "drop", "1", "--yes")
	reportMount(t, e.node, e.mount)
	awaitMountStored(t, e.node, e.mount)
}

func TestEvictingLeaseWithoutItsStore_Slow(t *testing.T) {
	t.Parallel()
	e := newEvictingLease(t)
	e.move()
	digest := e.samePages(0)
	e.restartNode()
	e.wantUnstored()
	e.samePages(digest)

	noError(t, os.RemoveAll(e.store))
	noError(t, os.Mkdir(e.store, 0o700))
	e.restartNode(e.args...)
	e.wantUnstored()
	e.node.Must(t, "backup", "now", "--rebuild")
	e.samePages(digest)

	e.node.Must(t, "retention", "set", "64kB")
	collectUntil(t, e.node, e.primary, e.mount.Holder)
	e.samePages(digest)
	e.move()
	digest = e.samePages(0)
	e.loseNode()
	e.samePages(digest)
	reportMount(t, e.node, e.mount)
}

func TestEvictingLeaseWithADamagedLayer_Slow(t *testing.T) {
	t.Parallel()
	e := newEvictingLease(t)
	e.node.Kill9()
	base := largestLayer(t, e.store)
	corruptFiles(t, base)
	e.node = newNode(t, append(e.args, "--recover")...)
	diagnosed(t, e.node, "archive", "the backup is damaged")
	e.wantUnstored()

	corruptFiles(t, base) // which flips the bits back
	e.node.Must(t, "verify")
	awaitMountStored(t, e.node, e.mount)
}
