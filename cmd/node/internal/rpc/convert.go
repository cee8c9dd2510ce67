package rpc

import (
	"everpage/cmd/node/internal/diskcache"
	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/retention"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// This file turns what the parts of a node tell into the wire's messages.

func followToWire(s follow.Status) *pb.FollowStatus {
	return &pb.FollowStatus{
		State:             s.State,
		Message:           s.Message,
		Reason:            reasonOf(s.Cause),
		Remedy:            s.Remedy,
		Feeder:            &s.Feeder,
		Primary:           s.Primary,
		Major:             uint32(s.Major),
		SystemIdentifier:  s.SystemIdentifier,
		Timeline:          s.Timeline,
		Slot:              s.Slot,
		Kind:              string(s.Kind),
		Beginning:         s.Beginning,
		PrimaryLsn:        uint64(s.PrimaryEnd),
		ReceivedLsn:       uint64(s.Received),
		DurableLsn:        uint64(s.Durable),
		ReadableLsn:       uint64(s.Readable),
		StoredLsn:         uint64(s.Stored),
		ConsistentLsn:     uint64(s.Consistent),
		ImportBytesDone:   uint64(s.ImportDone),
		ImportBytesTotal:  uint64(s.ImportTotal),
		Records:           s.Records,
		WalBytesPerSecond: s.Rate,
		Warnings:          s.Warnings,
	}
}

func collectingToWire(s retention.Status) *pb.Collecting {
	return &pb.Collecting{
		Running: s.Running, Branch: s.Branch, HorizonLsn: uint64(s.Horizon), SeenBytes: s.Seen, GoneBytes: s.Gone, Passes: s.Passes, TotalGoneBytes: s.TotalGone, Error: s.Err,
	}
}

// localHistoryToWire is nil for a node that has all history and is to keep it.
func localHistoryToWire(h diskcache.LocalHistory) *pb.LocalHistory {
	if h.Length == 0 && h.Whole {
		return nil
	}
	w := &pb.LocalHistory{Seconds: uint64(h.Length.Seconds()), StartLsn: uint64(h.Start)}
	if h.Time != 0 {
		w.StartTimeUs = h.Time.Time().UnixMicro()
	}
	if h.Err != nil {
		w.Error = h.Err.Error()
	}
	return w
}

func budgetToWire(s diskcache.Status) *pb.DiskBudget {
	return &pb.DiskBudget{Bytes: s.Budget, UsedBytes: s.Used, EvictedChunks: s.Evicted, Evictions: s.Evictions, Fills: s.Fills, Error: s.Err}
}

func checksToWire(list []follow.Check) (out []*pb.Preflight) {
	for _, c := range list {
		out = append(out, &pb.Preflight{Name: c.Name, Level: c.Level, Message: c.Message, Remedy: c.Remedy, Value: c.Value, Sqlstate: c.SQLState})
	}
	return out
}
