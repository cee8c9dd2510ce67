//go:build long

package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/disk"
)

// branchFault waits until doctor does or does not report a failing duty of the branch dev with a text.
func branchFault(t *testing.T, n *nodetest.Node, text string, reported bool) {
	t.Helper()
	eventually(t, fmt.Sprintf("doctor reports %q: %v", text, reported), func() (bool, string) {
		list := examined(t, n)
		return reported == slices.ContainsFunc(list, func(f fault) bool {
			all := fmt.Sprint(f)
			return f.Check == "duties" && strings.Contains(all, "dev") && strings.Contains(all, text)
		}), fmt.Sprintf("%+v", list)
	})
}

// wantOrders waits until a branch responds. Its first response must be right.
func wantOrders(t *testing.T, uri, count string) {
	t.Helper()
	eventually(t, "the branch responds", func() (bool, string) {
		got, err := pgtest.Query(t.Context(), uri, countOrders)
		if err == nil && got != count {
			t.Fatalf("the branch has %s orders, want %s", got, count)
		}
		return err == nil, fmt.Sprint(err)
	})
}

// A branch that was awake while the cluster grew survives the first node, and then the loss of a spool.
func TestBranchesKeepCommitsThroughGrowthAndDamage(t *testing.T) {
	t.Parallel()
	must := func(errs ...error) {
		t.Helper()
		noError(t, errors.Join(errs...))
	}
	first := newCluster(t, 1, "--dead-after", "1h")[0]
	shopPrimary(t, first)
	d := newEndpoint(t, first)
	uri := d.branch(first, "create", "dev")
	mustQuery(t, uri, "insert into orders values (1)")
	second, third := joinNode(t, "node2", first, "--dead-after", "1h"), joinNode(t, "node3", first, "--dead-after", "1h")
	settled(t, first, map[string]int{"node2": 8, "node3": 8})
	healthy(t, first, "with three nodes")
	mustQuery(t, uri, "insert into orders values (2)")
	first.Kill9()
	d.stop(syscall.SIGKILL)
	d = newEndpoint(t, second)
	uri = d.through(uri)
	wantOrders(t, uri, "2")

	mustQuery(t, uri, "insert into orders values (3)")
	d.stop(syscall.SIGKILL)
	second.Kill9()
	third.Kill9()
	must(os.RemoveAll(filepath.Join(second.Data(), "branch-wal")))
	started := make(chan error)
	go func() { started <- first.StartAgain(t.Context()) }()
	must(second.StartAgain(t.Context()), <-started)
	d.start()
	if got, err := pgtest.Query(t.Context(), uri, countOrders); err == nil {
		t.Fatalf("the branch has opened with %s orders while the only intact copy is away", got)
	}
	branchFault(t, first, "is damaged", true)
	if r := first.Run(t.Context(), "node", "remove", "node3"); r.Code == 0 {
		t.Fatal("the node with the only intact copy was removed")
	}
	must(third.StartAgain(t.Context()))
	wantOrders(t, uri, "3")
	branchFault(t, first, "", false)
}

// The remedy for a corrupt mark keeps the branch's commits.
func TestBranchesSurviveACorruptMark(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	shopPrimary(t, n)
	d := newEndpoint(t, n)
	uri := d.branch(n, "create", "dev")
	mustQuery(t, uri, "insert into orders values (1)")
	d.stop(syscall.SIGKILL)
	n.Kill9()
	marks, _ := filepath.Glob(filepath.Join(n.Data(), "branch-acks", "*"))
	noError(t, errors.Join(os.Truncate(marks[0], 5), n.StartAgain(t.Context())))
	branchFault(t, n, "delete "+marks[0], true)
	n.Kill9()
	noError(t, errors.Join(os.Remove(marks[0]), n.StartAgain(t.Context())))
	d.start()
	wantOrders(t, uri, "1")
}

// A node that is short of disk space takes a branch neither from its endpoint nor from other nodes.
func TestBranchesSpareASmallNode(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	smallDisk(t, dir, 512<<20)
	n := newCluster(t, 2)[0]
	shopPrimary(t, n)
	small := nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(dir, "node"),
		Args: []string{"--segment-blocks", "16", "--node", "small", "--join", n.Address()}})
	settled(t, n, map[string]int{"node2": 8, "small": 8})
	uri, before := newEndpoint(t, n, "--branch-idle", "1s").branch(n, "create", "dev"), disk.Used(dir)
	mustQuery(t, uri, "insert into orders select g, (select string_agg(md5(random()::text || g || i), '') from generate_series(1, 30) i) from generate_series(1, 30000) g")
	branchFault(t, n, "of its disk is free", true)
	if taken := disk.Used(dir) - before; taken > 8<<20 {
		t.Errorf("the small node has taken %d bytes", taken)
	}
	want(t, uri, countOrders, "30000")
	noError(t, syscall.Mount("tmpfs", dir, "tmpfs", syscall.MS_REMOUNT, "size=2g"))
	branchFault(t, n, "", false)
	small.Source("dev").Must(t, "lsn")
}

func TestBranchesThatCannotStartAreReported(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	shopPrimary(t, n)
	good, bad := newEndpoint(t, n, "--branch-idle", "1s"), newEndpoint(t, n, "--pg-bin", t.TempDir())
	uri := good.branch(n, "create", "dev")
	want(t, uri, countOrders, "0")
	waitBranch(t, n, "dev", "asleep")
	queryFails(t, bad.through(uri), countOrders, "could not start")
	branchFault(t, n, "cannot start", true)
	connectTo(t, uri)
	branchFault(t, n, "", false)
}

// An uploaded branch is recovered however rarely WAL is archived. If its fork could not be archived, doctor names it.
func TestBranchesAreRecoveredOrReported(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	args := []string{"--archive-every", "1h", "--backup-every", "1h", "--store", "file://" + dir}
	n := newNode(t, args...)
	s := shopPrimary(t, n)
	n.Must(t, "backup", "now")
	s.MustSQL(t, "shop", "insert into orders values (1)")
	caughtUp(t, n, s)
	mustQuery(t, newEndpoint(t, n, "--branch-idle", "1s").branch(n, "create", "young"), "insert into orders values (2)")
	waitBranch(t, n, "young", "asleep")
	eventually(t, "the branch is uploaded", func() (bool, string) { return branchList(t, n)["young"].StoreBytes > 0, "" })

	archive := filepath.Dir(segmentsBelow(t, dir)[0])
	objects, err := store.OpenFile(dir)
	noError(t, errors.Join(err, syscall.Mount(archive, archive, "", syscall.MS_BIND, "")))
	unmount := func() { _ = syscall.Unmount(archive, syscall.MNT_DETACH) }
	defer unmount()
	noError(t, syscall.Mount("", archive, "", syscall.MS_BIND|syscall.MS_REMOUNT|syscall.MS_RDONLY, ""))
	s.MustSQL(t, "shop", "insert into orders values (3)")
	caughtUp(t, n, s)
	n.Must(t, "branch", "create", "dev")
	eventually(t, "the root lists both branches", func() (bool, string) {
		root, err := backup.ReadRoot(t.Context(), objects)
		return err == nil && len(root.Named) == 2, fmt.Sprint(err)
	})
	n.Kill9()
	unmount()

	n = newNode(t, append(args, "--recover")...)
	want(t, newEndpoint(t, n).branch(n, "url", "young"), countOrders, "2")
	branchFault(t, n, "could not be recovered", true)
	n.Must(t, "branch", "create", "dev")
	branchFault(t, n, "", false)

	// A corrupt layer costs the commits of its branch, and no more.
	n.Must(t, "backup", "now")
	layers := filepath.Join(dir, "layers", fmt.Sprint(branchList(t, n)["young"].Number))
	n.Kill9()
	corruptFiles(t, objectFiles(t, layers)...)
	n = newNode(t, append(args, "--recover")...)
	statusWarns(t, n, `branch "young" ends at`, true)
	n.Must(t, "branch", "reset", "young")
	want(t, newEndpoint(t, n).branch(n, "url", "young"), countOrders, "1")
}

// A branch that has lost a layer refuses clients, also after another recovery, until the loss is accepted in some way.
func TestBranchesWithoutALayerRefuseClients(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	args := []string{"--archive-every", "200ms", "--backup-every", "1h", "--shards", "2", "--store", "file://" + dir}
	n := newNode(t, args...)
	shopPrimary(t, n)
	d := newEndpoint(t, n, "--branch-idle", "1s")
	write := func(name, sql string) (layers []string) {
		mustQuery(t, d.branch(n, "url", name), sql)
		waitBranch(t, n, name, "asleep")
		n.Must(t, "backup", "now")
		return objectFiles(t, filepath.Join(dir, "layers", fmt.Sprint(branchList(t, n)[name].Number)))
	}
	names := []string{"cut", "gone", "restored"}
	for _, name := range names {
		n.Must(t, "branch", "create", name)
	}
	early := write("cut", "insert into orders values (1); "+randomTable("too_large_to_merge", 10000))
	lost := slices.DeleteFunc(write("cut", "insert into orders values (2)"), func(path string) bool { return slices.Contains(early, path) })
	lost = append(lost, write("gone", "insert into orders values (1)")...)
	lost = append(lost, write("restored", "insert into orders values (1)")...)
	n.Must(t, "branch", "restore", "restored", "latest") // the lost layer is now that of an ancestor

	for range 2 {
		n.Must(t, "backup", "now")
		d.stop(syscall.SIGTERM)
		n.Kill9()
		removeFiles(t, lost...)
		lost = nil
		n = newNode(t, append(args, "--recover")...)
		d = newEndpoint(t, n)
		for _, name := range names {
			waitBranch(t, n, name, "incomplete")
			queryFails(t, d.branch(n, "url", name), countOrders, "layers/")
		}
	}
	refused(t, n, 1, []string{"damaged backup"}, "branch", "create", "child", "--from", "cut")
	n.Must(t, "branch", "restore", "cut", "latest")
	want(t, d.branch(n, "url", "cut"), countOrders, "1")
	n.Must(t, "branch", "reset", "restored")
	want(t, d.branch(n, "url", "restored"), countOrders, "0")
	waitBranch(t, n, "gone", "incomplete")
	removeFiles(t, filepath.Join(n.Data(), "recovery-losses.json"))
	waitBranch(t, n, "gone", "asleep")
	want(t, d.branch(n, "url", "gone"), countOrders, "0")
}
