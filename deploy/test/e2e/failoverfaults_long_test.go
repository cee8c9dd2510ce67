//go:build long

package e2e

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/deploy/test/primarytest"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// failoverFault breaks something, and returns once that is over. holder is the index of that agent.
type failoverFault struct {
	name   string
	inject func(s *failoverSite, holder int)
}

var failoverFaults = []failoverFault{
	{"killed-backend", (*failoverSite).killBackend},
	{"killed-mount", func(s *failoverSite, holder int) { s.killProcess(s.agents[holder], "mount --overlay") }},
	{"killed-command", (*failoverSite).killCommand},
	{"stopped-command", func(s *failoverSite, holder int) { noError(s.t, s.agents[holder].Stop()) }},
	{"freeze", (*failoverSite).freezeUntilReplaced},
	{"short-freeze", (*failoverSite).freezeBriefly},
	{"partition", func(s *failoverSite, holder int) { s.cutUntilReplaced(holder, "drop", "drop") }},
	{"deaf-holder", func(s *failoverSite, holder int) { s.cutUntilReplaced(holder, "drop", "") }},
	{"mute-holder", func(s *failoverSite, holder int) { s.cutUntilReplaced(holder, "", "drop") }},
	{"short-partition", (*failoverSite).cutBriefly},
	{"partition-with-a-node", (*failoverSite).cutWithNode},
	{"power-cut", (*failoverSite).cutPower},
	{"power-cut-with-a-node", (*failoverSite).cutPowerWithNode},
	{"hung-postmaster", func(s *failoverSite, holder int) { s.hangUntilReplaced(holder, s.postmasterOf(s.agents[holder])) }},
	{"hung-mount", func(s *failoverSite, holder int) { s.hangUntilReplaced(holder, s.mountOf(s.agents[holder])) }},
	{"hung-disk", (*failoverSite).hangDisk},
	{"hung-take-over", (*failoverSite).hangTakeOver},
	{"link-between-nodes", harmless((*failoverSite).cutLinkBetweenNodes)},
	{"link-to-a-node", harmless((*failoverSite).cutLinkToNode)},
	{"lagging-node", harmless((*failoverSite).leaveNodeBehind)},
	{"restarted-nodes", harmless((*failoverSite).restartNodes)},
	{"lost-nodes", (*failoverSite).loseNodes},
}

// harmless requires that the same server runs after a fault as before.
func harmless(inject func(s *failoverSite, holder int)) func(s *failoverSite, holder int) {
	return func(s *failoverSite, holder int) {
		postmaster := s.postmasterOf(s.agents[holder])
		inject(s, holder)
		s.awaitWell()
		if s.holder() != holder || s.postmasterOf(s.agents[holder]) != postmaster {
			s.t.Error("a healthy primary was replaced")
		}
	}
}

// drawSchedule has each fault whose name matches a pattern about equally often.
func (s *failoverSite) drawSchedule(count int, pattern string) (schedule []failoverFault) {
	names, err := regexp.Compile(pattern)
	noError(s.t, err)
	kinds := slices.DeleteFunc(slices.Clone(failoverFaults), func(f failoverFault) bool { return !names.MatchString(f.name) })
	if len(kinds) == 0 {
		s.t.Fatalf("no fault matches %q", pattern)
	}
	for len(schedule) < count {
		s.random.Shuffle(len(kinds), func(i, j int) { kinds[i], kinds[j] = kinds[j], kinds[i] })
		schedule = append(schedule, kinds...)
	}
	return schedule[:count]
}

// aroundPeriod lets a fault last for a time that may or may not let the lock expire.
func (s *failoverSite) aroundPeriod() {
	noError(s.t, retry.Sleep(s.t.Context(), time.Duration(1500+s.random.IntN(2500))*time.Millisecond))
}

// awaitSuccessor returns once the other agent has confirmed some commits.
func (s *failoverSite) awaitSuccessor(holder int) {
	s.awaitHolder(s.agents[1-holder])
	s.wantCommits()
}

// killBackend opens a session of its own, since those of the load and of the mount may end at any time.
func (s *failoverSite) killBackend(holder int) {
	conn := openSession(s.t, primarytest.URL(s.agents[holder]))
	noError(s.t, syscall.Kill(int(conn.PgConn().PID()), syscall.SIGKILL))
}

func (s *failoverSite) killCommand(holder int) {
	s.agents[holder].Signal(syscall.SIGKILL)
	s.agents[holder].ExitCode()
}

func (s *failoverSite) freezeUntilReplaced(holder int) {
	s.mayBeStale.Store(true)
	defer s.agents[holder].Freeze()()
	s.awaitSuccessor(holder)
}

func (s *failoverSite) freezeBriefly(holder int) {
	s.mayBeStale.Store(true)
	defer s.agents[holder].Freeze()()
	s.aroundPeriod()
}

// hangUntilReplaced leaves it to the holder to kill the process. The same machine takes over if the spare was unreachable of late.
func (s *failoverSite) hangUntilReplaced(holder, pid int) {
	directory := s.awaitHolder(s.agents[holder])
	noError(s.t, syscall.Kill(pid, syscall.SIGSTOP))
	s.awaitOtherDirectory(directory)
	s.wantCommits()
}

func (s *failoverSite) freezeDisk(machine int) (thaw func()) {
	noError(s.t, s.disks[machine].Freeze(s.t.Context()))
	return func() { noError(s.t, s.disks[machine].Thaw(context.Background())) }
}

func (s *failoverSite) hangDisk(holder int) {
	defer s.freezeDisk(holder)()
	s.awaitSuccessor(holder)
}

// hangTakeOver freezes the spare's disk as soon as that takes over. The former holder must get the primary back.
func (s *failoverSite) hangTakeOver(holder int) {
	spare := s.agents[1-holder]
	logged := len(spare.Log())
	s.agents[holder].Signal(syscall.SIGTERM)
	for ctx := withPatience(s.t); !strings.Contains(spare.Log()[logged:], "taking over"); {
		noError(s.t, retry.Sleep(ctx, 2*time.Millisecond))
	}
	defer s.freezeDisk(1 - holder)()
	s.agents[holder].ExitCode()
	noError(s.t, s.agents[holder].Start())
	s.awaitSuccessor(1 - holder)
}

// threePeriods is more than any timer of the lock needs.
func (s *failoverSite) threePeriods() { noError(s.t, retry.Sleep(s.t.Context(), 9*time.Second)) }

func (s *failoverSite) cutLinkBetweenNodes(int) {
	ends := s.random.Perm(siteNodes)
	defer s.cut(ends[0], "drop", "drop", ends[1])()
	s.threePeriods()
	s.wantCommits()
}

func (s *failoverSite) cutLinkToNode(holder int) {
	defer s.cut(siteNodes+holder, "drop", "drop", s.random.IntN(siteNodes))()
	s.threePeriods()
	s.wantCommits()
}

// cut parts a machine from some others. The clients still reach it.
func (s *failoverSite) cut(machine int, in, out string, from ...int) (heal func()) {
	var addresses []string
	for _, other := range from {
		addresses = append(addresses, s.network.Address(other))
	}
	noError(s.t, s.network.Rules(s.t.Context(), machine, in, out, addresses...))
	return func() { noError(s.t, s.network.Heal(s.t.Context(), machine)) }
}

func (s *failoverSite) cutUntilReplaced(holder int, in, out string) {
	defer s.cut(siteNodes+holder, in, out, 0, 1, 2)()
	s.awaitSuccessor(holder)
}

func (s *failoverSite) cutBriefly(holder int) {
	defer s.cut(siteNodes+holder, "drop", "drop", 0, 1, 2)()
	s.aroundPeriod()
}

// cutWithNode leaves the holder with the last node, which gets WAL that no commit is confirmed for.
func (s *failoverSite) cutWithNode(holder int) {
	defer s.cut(siteNodes+holder, "drop", "drop", 0, 1)()
	defer s.cut(2, "drop", "drop", 0, 1, siteNodes+1-holder)()
	s.awaitSuccessor(holder)
}

// cutPower loses what was not synced, and the machine is silent until a spare has taken over.
func (s *failoverSite) cutPower(holder int) {
	ctx := s.t.Context()
	machine := siteNodes + holder
	noError(s.t, s.network.Rules(ctx, machine, "drop", "drop", s.network.Subnet()))
	s.agents[holder].Freeze()
	noError(s.t, s.disks[holder].Cut())
	_ = s.agents[holder].KillMachine() // its mounts go with the disk
	noError(s.t, s.disks[holder].Unmount(ctx))
	noError(s.t, s.disks[holder].Mount(ctx))
	s.tearPages(s.agents[holder])
	s.awaitSuccessor(holder)
	noError(s.t, s.network.Heal(ctx, machine))
}

// tearPages zeroes the second half of each page that a power cut has left of an agent's tables.
func (s *failoverSite) tearPages(c *primarytest.Agent) {
	const half = pg.BlockSize / 2
	for _, dir := range c.Directories() {
		paths, err := filepath.Glob(filepath.Join(clone.OverlayOf(dir), "base", "*", "*[0-9]"))
		noError(s.t, err)
		for _, path := range paths {
			content, err := os.ReadFile(path)
			noError(s.t, err)
			f, err := os.OpenFile(path, os.O_WRONLY, 0)
			noError(s.t, err)
			zeroes := make([]byte, half)
			for offset := half; offset+half <= len(content); offset += pg.BlockSize {
				if !bytes.Equal(content[offset:offset+half], zeroes) { // holes stay holes
					_, err := f.WriteAt(zeroes, int64(offset))
					noError(s.t, err)
				}
			}
			noError(s.t, f.Close())
		}
	}
}

func (s *failoverSite) cutPowerWithNode(holder int) {
	n := s.nodes[s.random.IntN(siteNodes)]
	n.Kill9()
	s.cutPower(holder)
	noError(s.t, n.StartAgain(s.t.Context()))
}

// leaveNodeBehind has the server remove WAL that a node lacks, because it is down.
func (s *failoverSite) leaveNodeBehind(int) {
	n := s.nodes[s.random.IntN(siteNodes)]
	n.Kill9()
	s.wantCommits()
	s.removeCurrentSegment()
	noError(s.t, n.StartAgain(s.t.Context()))
	eventually(s.t, "the node streams again", func() (bool, string) {
		status, err := n.Status(s.t.Context())
		return err == nil && status.State == "streaming", fmt.Sprint(status, err)
	})
}

func (s *failoverSite) restartNodes(int) {
	s.killNodes()
	s.aroundPeriod()
	for _, n := range s.nodes {
		noError(s.t, n.StartAgain(s.t.Context()))
	}
}

// loseNodes leaves the last commits on the holder alone.
func (s *failoverSite) loseNodes(int) {
	for _, n := range s.nodes {
		n.Kill9()
		noError(s.t, os.RemoveAll(n.Data()))
	}
	for i, n := range s.nodes {
		if i == 0 {
			n.SetArgs(append(s.nodeArgs(i), "--recover")...)
		}
		noError(s.t, n.StartAgain(s.t.Context()))
		n.SetArgs(s.nodeArgs(i)...)
		if i == 0 {
			s.makeCredentials()
		}
	}
	s.awaitView("the holder has delivered its commits", func(v *pb.PrimaryView) bool { return v.Holder != nil && v.Refusal == "" })
	shows(s.t, s.node(), 0, "status", `ANY 2 \("node1", "node2", "node3"\)$`)
	eventually(s.t, "all shards have their replicas", func() (bool, string) {
		status := s.node().Must(s.t, "status")
		return !regexp.MustCompile(`catching up|joining|missing`).MatchString(status), status
	})
}
