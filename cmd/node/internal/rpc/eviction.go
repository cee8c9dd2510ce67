package rpc

import (
	"fmt"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/follow"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// This file has the checks and the reports of mounts that evict pages.

const maxBehind = 32 // bytes of a pageapi.EvictionDelay

// checkKeepsLimit refuses a primary that would evict pages of a lineage. It does not contact the object store, because a
// lost primary must come back even while that is away.
func (n *Services) checkKeepsLimit(s *fsm.State, branch uint32) error {
	const subject = "a mount that keeps its limit as a primary"
	for _, node := range s.Whole().Nodes {
		if node.Format < fsm.TakeOverFormat {
			return follow.StateErrorf("%s requires release 0.7 or later on all nodes; upgrade %s", subject, node.Name)
		}
	}
	if !n.hasBackup(s) {
		return follow.StateErrorf("%s requires an object store; start the nodes with --store, or omit --disk", subject)
	}
	if line := s.Line(branch); len(line) > 0 {
		if layers, _ := s.BackedUp(line[0].Number); layers != 0 {
			return nil
		}
	}
	return follow.StateErrorf(`%s requires the base backup to be in the object store; run "everpage backup now" first, or omit --disk`, subject)
}

// mismatchWarnings names the mounts that have found wrong pages in the history of main.
func mismatchWarnings(s *fsm.State) (warnings []string) {
	for _, l := range s.Leases {
		if l.Mount.Mismatch != "" && s.SameHistory(l.Branch, s.Main) {
			warnings = append(warnings, fmt.Sprintf("this directory gets the nodes' pages, some of which may be wrong; keep the mount %s, "+
				"which reports a mismatch: %s", l.Holder, l.Mount.Mismatch))
		}
	}
	return warnings
}

func evictionFromWire(r *pb.MountReport) command.MountEviction {
	e := command.MountEviction{
		KeepsLimit: r.KeepsLimit, Timeline: r.Timeline, Shutdown: pg.LSN(r.ShutdownLsn),
		Mismatch: pg.Text(r.Mismatch[:min(len(r.Mismatch), maxProblem)]),
	}
	if u := r.Usage; u != nil {
		e.Usage = command.MountUsage{
			PageBytes: u.PageBytes, CacheBytes: u.CacheBytes, WALBytes: u.WalBytes, UnloggedBytes: u.UnloggedBytes,
			TemporaryBytes: u.TemporaryBytes, OtherBytes: u.OtherBytes, FreeBytes: u.FreeBytes,
			Reads: u.Reads, Misses: u.Misses, MissLatencyUS: u.MissLatencyUs, Behind: pg.Text(u.Behind[:min(len(u.Behind), maxBehind)]),
		}
	}
	return e
}

func usageToWire(u command.MountUsage) *pb.MountUsage {
	if u == (command.MountUsage{}) {
		return nil
	}
	return &pb.MountUsage{
		PageBytes: u.PageBytes, CacheBytes: u.CacheBytes, WalBytes: u.WALBytes, UnloggedBytes: u.UnloggedBytes,
		TemporaryBytes: u.TemporaryBytes, OtherBytes: u.OtherBytes, FreeBytes: u.FreeBytes,
		Reads: u.Reads, Misses: u.Misses, MissLatencyUs: u.MissLatencyUS, Behind: u.Behind,
	}
}
