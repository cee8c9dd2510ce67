//go:build long

package e2e

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/randtest"
	"everpage/pageapi/overlay"
	"everpage/wal/retry"
)

var (
	stormRounds  = flag.Int("storm-rounds", 40, "rounds of overlapping faults in TestMountsKeepCommits")
	stormRelease = flag.String("storm-release", "", "run TestMountsKeepCommits with the binary of an earlier release")
)

// storm is three nodes, and servers on their pages that suffer several faults at once.
type storm struct {
	mountSite // of the primary
	random    *rand.Rand
	binary    string
	nodes     []*stormNode
	makeRoom  func() // lets the primary fetch all pages
	primary   *pgtest.Server
	endpoint  *sqlEndpoint
	servers   []*stormServer
	deck      []stormFault // those that are drawn next
}

// stormServer is the primary or the branch. Its files and those of its supervisor are on a file system of their own.
type stormServer struct {
	*auditedLoad
	disk string
	home cloneHome
	kill func()

	spareMount bool
}

// stormNode is locked for the duration of a fault.
type stormNode struct {
	*nodetest.Node
	sync.Mutex
}

// stormFault happens once, or lasts until its context ends.
type stormFault struct {
	name string
	run  func(ctx context.Context) error
}

// The primary lacks pages in the first half of the rounds, and gets them amid the faults of the next one. From then on
// the death of its mount makes it an ordinary directory, so that comes last.
//
// A crash recovery can hide a lost write, so a client checks twice a second, also during faults, that every
// acknowledged commit is there. A statement may fail, but must neither give a wrong answer nor report corruption.
func TestMountsKeepCommits(t *testing.T) {
	s := newStorm(t, stormBinary(t))
	branchServer := s.addBranch()
	stopManager := s.loadPrimary()
	branch, primary := s.servers[0], s.servers[1]
	half := *stormRounds / 2
	for round := range half {
		noError(t, s.round(s.drawFaults(round)...))
	}
	if overlay.Complete(s.overlay()) {
		t.Fatal("all pages had arrived: this proves nothing")
	}
	primary.spareMount = true
	s.makeRoom()
	noError(t, s.round(s.drawFaults(half)...))
	s.awaitAllPages()
	t.Log("the primary has all pages")
	for round := half + 1; round < *stormRounds; round++ {
		noError(t, s.round(s.drawFaults(round)...))
	}
	if state := s.restore("--remount").State; state != "complete" {
		t.Fatalf("the mount has ended by itself: the directory is %s", state)
	}
	primary.spareMount = false
	noError(t, s.round(append(s.diskFaults(), s.onServers("kill the mounts", (*stormServer).killMount))...))

	stopManager()
	for _, server := range s.servers {
		server.clients.Stop()
		t.Logf("%s: %d commits, %d audits, %d statements without space", server.name, server.commits.Len(), server.audits.Load(), server.noSpace.Load())
	}
	caughtUp(t, s.node, s.primary)
	primary.checkAll(t, s.restoreLatest())
	branch.checkAll(t, s.restoreLatest("--branch", "dev"))
	branch.checkAll(t, branchServer)
	primary.checkAll(t, s.primary)
}

// This is the negative control. Release 0.5 let the kernel buffer writes, and lost those that met a full disk.
func TestMountsOfAReleaseLoseCommits(t *testing.T) {
	s := newStorm(t, releaseBefore(t, "0.5"))
	s.makeRoom()
	s.awaitAllPages()
	s.loadPrimary()
	for range 30 {
		if err := s.round(s.diskFaults()...); err != nil {
			t.Logf("as expected: %v", err)
			return
		}
	}
	t.Error("the load has noticed no loss")
}

func stormBinary(t *testing.T) string {
	if *stormRelease != "" {
		return releaseBefore(t, *stormRelease)
	}
	return buildVariant(t, fewBuffers)
}

// newStorm replaces a primary by a mounted one. That has so few buffers that it writes and reads pages all the time.
func newStorm(t *testing.T, binary string) *storm {
	s := &storm{random: randtest.New(t), binary: binary}
	s.t = t
	lost := pgtest.New(t, pgtest.Config{
		InitdbArgs: []string{"--data-checksums", "--wal-segsize=4"},
		Settings:   primarySettings(map[string]string{"max_wal_size": "64MB", "min_wal_size": "8MB"}),
	})
	createAuditedTables(t, lost)
	config := nodetest.Config{Binary: binary, Data: t.TempDir(), Args: []string{"--shards", "4", "--dead-after", "1h"}}
	cluster, err := nodetest.StartCluster(t.Context(), 3, config, func(_ int, c *nodetest.Config) {
		for _, name := range []string{"--raft", "--gossip"} { // all nodes may restart at once
			c.Args = append(c.Args, name, fmt.Sprint("127.0.0.1:", freePort(t)))
		}
	})
	noError(t, err)
	t.Cleanup(func() { _ = cluster.Close() })
	for _, n := range cluster.Nodes {
		s.nodes = append(s.nodes, &stormNode{Node: n})
	}
	s.node = cluster.Nodes[0]
	attach(t, s.node, lost)
	noError(t, cluster.Settled(withPatience(t), 3*4))
	noError(t, lost.Kill9(t.Context()))

	_, disk := newExt4(t, 1<<30)
	s.home = superviseIn(t, s.node, filepath.Join(disk, "clones"))
	s.dir = filepath.Join(dirOfServer(t, lost, disk), "data")
	s.makeRoom = s.mountIncomplete()
	settings := map[string]string{
		"fsync": "on", "shared_buffers": "1MB",
		"bgwriter_flush_after": "0", "checkpoint_flush_after": "0", // written pages stay with the kernel for as long as it likes
	}
	s.primary = openServer(t, s.dir, pgtest.Config{Port: lost.Port(), Settings: settings, ReadyTimeout: patience})
	onBranch(t, s.node, 2, 2)
	return s
}

// addBranch creates a branch, and starts its load.
func (s *storm) addBranch() *pgtest.Server {
	t := s.t
	_, disk := newExt4(t, 2<<30)
	home := superviseIn(t, s.node, filepath.Join(disk, "clones"))
	s.endpoint = newEndpointIn(t, s.node, home, s.binary)
	t.Cleanup(func() { logMounts(t, home) })
	uri := s.endpoint.branch(s.node, "create", "dev")
	branch := &stormServer{auditedLoad: startAuditedLoad(t, "branch", uri), disk: disk, home: home}
	branch.kill = func() {
		_, servers := branch.processes()
		branch.killAll(servers)
	}
	s.servers = append(s.servers, branch)
	noError(t, branch.verdict(t))
	return s.endpoint.branchServer(pgtest.DefaultMajor, "dev", uri, "")
}

// loadPrimary starts the primary's load, and its manager. Until that is stopped, nothing else may use s.primary.
func (s *storm) loadPrimary() (stopManager func()) {
	load := startAuditedLoad(s.t, "primary", s.primary.ConnString("postgres"))
	kills := make(chan struct{})
	s.servers = append(s.servers, &stormServer{
		auditedLoad: load, disk: filepath.Dir(s.home.Dir), home: s.home, kill: func() { kills <- struct{}{} },
	})
	ctx, cancel := context.WithCancel(s.t.Context())
	var manager sync.WaitGroup
	manager.Go(func() { s.managePrimary(ctx, kills) })
	s.t.Cleanup(manager.Wait)
	noError(s.t, load.verdict(s.t))
	return func() {
		cancel()
		manager.Wait()
	}
}

// managePrimary restarts the server as the systemd unit does, also while faults last. A start that keeps failing shows
// as a lack of commits.
func (s *storm) managePrimary(ctx context.Context, kills <-chan struct{}) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-kills:
			_ = s.primary.Kill9(ctx) // it may have ended
		case <-time.After(300 * time.Millisecond):
		}
		if s.primary.Running() {
			continue
		}
		if r := s.node.Run(ctx, "restore", s.dir, "--clones", s.home.Dir, "--remount"); r.Code == 0 {
			_ = s.primary.StartAgain(ctx)
		}
	}
}

func (s *storm) restoreLatest(args ...string) *pgtest.Server {
	dir := filepath.Join(dirOfServer(s.t, s.primary, ""), "data")
	s.node.Must(s.t, append([]string{"restore", dir}, args...)...)
	return restoredServer(s.t, dir)
}

// round runs faults that begin within 3 s and last for 2 to 6 s. All servers must then work again without help. It
// returns the first wrong answer.
func (s *storm) round(faults ...stormFault) error {
	t := s.t
	var running errgroup.Group
	var plan []string
	for _, fault := range faults {
		begin := time.Duration(s.random.IntN(30)) * 100 * time.Millisecond
		length := time.Duration(20+s.random.IntN(40)) * 100 * time.Millisecond
		plan = append(plan, fmt.Sprintf("%.1f-%.1f s %s", begin.Seconds(), (begin+length).Seconds(), fault.name))
		running.Go(func() error {
			if err := retry.Sleep(t.Context(), begin); err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(t.Context(), length)
			defer cancel()
			return fault.run(ctx)
		})
	}
	slices.Sort(plan)
	t.Logf("%s: %s", time.Now().Format(time.TimeOnly), strings.Join(plan, ", "))
	noError(t, running.Wait())
	if s.endpoint != nil && s.endpoint.cmd == nil {
		s.endpoint.start()
	}
	for _, server := range s.servers {
		dropCachesBelow(server.disk)
		if err := server.verdict(t); err != nil {
			return fmt.Errorf("%s: %w", server.name, err)
		}
	}
	return nil
}

// diskFaults are a full disk and lost caches.
func (s *storm) diskFaults() []stormFault {
	return []stormFault{s.onServers("fill the disks", (*stormServer).fillDisk), s.onServers("drop caches", (*stormServer).dropCaches)}
}

// drawFaults returns the faults of a round. Every fourth round has only those of the disk, so that no recovery hides a
// loss. The others add three more, each of which is drawn once before any is drawn again.
func (s *storm) drawFaults(round int) []stormFault {
	faults := s.diskFaults()
	switch round % 4 {
	case 1:
		return faults
	case 3:
		faults = faults[1:] // the disks have room, so the servers are at work when they are hit
	}
	if len(s.deck) == 0 {
		s.deck = s.otherFaults()
		s.random.Shuffle(len(s.deck), func(i, j int) { s.deck[i], s.deck[j] = s.deck[j], s.deck[i] })
	}
	n := min(3, len(s.deck))
	faults = append(faults, s.deck[:n]...)
	s.deck = s.deck[n:]
	return faults
}

func (s *storm) otherFaults() []stormFault {
	return []stormFault{
		s.onNodes("hang", 1, (*stormNode).hang),
		s.onNodes("hang", 3, (*stormNode).hang),
		s.onNodes("kill", 1, (*stormNode).crash),
		s.onNodes("kill", 3, (*stormNode).crash),
		s.onServers("kill the mounts", (*stormServer).killMount),
		s.onServers("kill the servers", (*stormServer).killServer),
		s.statement("checkpoint"),
		s.statement("vacuum acks, hot"),
		{"kill the endpoint", func(context.Context) error {
			s.endpoint.stop(syscall.SIGKILL)
			return nil
		}},
	}
}

func (s *storm) onServers(name string, fault func(*stormServer, context.Context) error) stormFault {
	return stormFault{name, func(ctx context.Context) error {
		var all errgroup.Group
		for _, server := range s.servers {
			all.Go(func() error { return fault(server, ctx) })
		}
		return all.Wait()
	}}
}

func (s *storm) onNodes(verb string, count int, fault func(*stormNode, context.Context) error) stormFault {
	chosen := s.random.Perm(len(s.nodes))[:count]
	return stormFault{fmt.Sprint(verb, " nodes ", chosen), func(ctx context.Context) error {
		var all errgroup.Group
		for _, i := range chosen {
			all.Go(func() error { return fault(s.nodes[i], ctx) })
		}
		return all.Wait()
	}}
}

// statement repeats maintenance, which would make a lost write permanent.
func (s *storm) statement(sql string) stormFault {
	return s.onServers(sql, func(server *stormServer, ctx context.Context) error {
		for retry.Sleep(ctx, 500*time.Millisecond) == nil {
			_, err := pgtest.Query(ctx, server.conninfo, sql)
			server.judge(err)
		}
		return nil
	})
}

func (n *stormNode) hang(ctx context.Context) error {
	n.Lock()
	defer n.Unlock()
	resume := pause(n.Pid())
	<-ctx.Done()
	resume()
	return nil
}

func (n *stormNode) crash(ctx context.Context) error {
	n.Lock()
	defer n.Unlock()
	n.Kill9()
	<-ctx.Done()
	return n.StartAgain(context.WithoutCancel(ctx))
}

func (s *stormServer) fillDisk(ctx context.Context) error { return keepFull(ctx, s.disk) }

// dropCaches leaves time for dirty pages to gather.
func (s *stormServer) dropCaches(ctx context.Context) error {
	for retry.Sleep(ctx, 1500*time.Millisecond) == nil {
		dropCachesBelow(s.disk)
	}
	return nil
}

func (s *stormServer) killServer(context.Context) error {
	s.kill()
	return nil
}

func (s *stormServer) killMount(context.Context) error {
	if s.spareMount {
		return nil
	}
	mounts, _ := s.processes()
	s.killAll(mounts)
	return nil
}

// processes returns those that the supervisor has recorded.
func (s *stormServer) processes() (mounts, servers []int) {
	entries, _ := os.ReadDir(s.home.Dir)
	for _, entry := range entries {
		if mount, server, err := s.home.Processes(entry.Name()); err == nil {
			mounts = append(mounts, mount)
			servers = append(servers, server)
		}
	}
	return mounts, servers
}

// killAll skips an ID that is no longer that of a process on this disk, since a full disk leaves records outdated.
func (s *stormServer) killAll(pids []int) {
	for _, pid := range pids {
		command, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		if strings.Contains(string(command), s.disk+"/") {
			_ = syscall.Kill(pid, syscall.SIGKILL) // it may have ended
		}
	}
}
