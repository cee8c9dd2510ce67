package rpc

import (
	"everpage/cluster/command"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// This file has the checks and the reports of mounts that evict pages.

const maxBehind = 32 // bytes of a pageapi.EvictionDelay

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
