package main

import (
	"context"
	"fmt"

	"everpage/cmd/doctor"
	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/values"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// recoverableView is the range of the current lineage. The times are those of its first and last commit, and are
// missing if it has none.
type recoverableView struct {
	Oldest     pg.LSN `json:"oldest_lsn,omitempty"`
	Newest     pg.LSN `json:"newest_lsn,omitempty"` // 0 if there is no history
	OldestTime string `json:"oldest_time,omitempty"`
	NewestTime string `json:"newest_time,omitempty"`
	PagesLost  bool   `json:"pages_lost,omitempty"`
	Error      string `json:"error,omitempty"` // why the range is not known

	UnreachableShards int `json:"unreachable_shards,omitempty"` // whose replicas are all on nodes that are down

	store *objectStoreView // it comes with the range
}

// objectStoreView tells how much the object store has, and how far it is behind. The leader reports the size and the lag
// of the archive, so they are missing while there is none.
type objectStoreView struct {
	PageBytes         *uint64  `json:"page_bytes,omitempty"`
	BackupLagSeconds  float64  `json:"backup_lag_seconds"`
	ArchiveLagSeconds *float64 `json:"archive_lag_seconds,omitempty"`
}

// askRecoverable finds the range in the list of sources. Unlike Info, that call does not wait for the object store.
func askRecoverable(ctx context.Context, admin pb.AdminServiceClient, source string) recoverableView {
	list, err := admin.ListSources(ctx, &pb.ListSourcesRequest{})
	if err != nil {
		return recoverableView{Error: err.Error()}
	}
	for _, s := range list.Sources {
		if s.Name == source {
			return recoverableOf(s.Progress)
		}
	}
	return recoverableView{}
}

func recoverableOf(p *pb.SourceProgress) recoverableView {
	if p == nil {
		return recoverableView{Error: "no node has reported it in time"}
	}
	v := recoverableView{Oldest: pg.LSN(p.OldestLsn), Newest: pg.LSN(p.NewestLsn)}
	if p.BackupLagSeconds != nil {
		v.store = &objectStoreView{PageBytes: p.StoreBytes, BackupLagSeconds: *p.BackupLagSeconds, ArchiveLagSeconds: p.ArchiveLagSeconds}
	}
	if p.OldestTimeUs != nil && p.NewestTimeUs != nil {
		v.OldestTime = values.Time(pg.Timestamp(*p.OldestTimeUs))
		v.NewestTime = values.Time(pg.Timestamp(*p.NewestTimeUs))
	}
	return v
}

// pagesLost reports whether a node has found a shard without any replica.
func pagesLost(st *pb.StatusResponse) bool {
	for _, n := range st.Nodes {
		for _, d := range n.GetHealth().GetDuties() {
			if len(d.GetFailure().GetLosses()) > 0 {
				return true
			}
		}
	}
	return false
}

// addUnreachable counts the shards that cannot be read because nodes are down.
func (v *recoverableView) addUnreachable(ctx context.Context, admin pb.AdminServiceClient, st *pb.StatusResponse) {
	if v.Newest == 0 || !doctor.HasDeadNode(st) {
		return
	}
	list, err := admin.ListShards(ctx, &pb.ListShardsRequest{})
	if err != nil {
		v.Error = err.Error()
		return
	}
	v.UnreachableShards, _ = doctor.UnreachableShards(list.Shards)
}

// rows are the first lines of status. An old end needs an explanation: the primary may be idle, or not be followed.
func (v recoverableView) rows(f *pb.FollowStatus, source string) [][]string {
	switch {
	case v.Error != "":
		return [][]string{{"recoverable", "unknown: " + v.Error + hint.For(source, `; try "everpage info"`)}}
	case v.Newest == 0 && f.State == "detached":
		return [][]string{{"recoverable", "nothing, because no primary is attached"}}
	case v.Newest == 0:
		return [][]string{{"recoverable", "nothing of the current history, until its base backup is complete"}}
	}
	from, to, remark := v.OldestTime, v.NewestTime, "the last commit received"
	if from == "" {
		from, to, remark = v.Oldest.String(), v.Newest.String(), "no commit in this range"
	}
	if f.State != "streaming" {
		remark += "; the node is " + f.State
	}
	to = fmt.Sprintf("%s  (%s)", to, remark)
	var unreadable string
	switch {
	case v.PagesLost:
		unreadable = "some pages are lost"
	case v.UnreachableShards > 0:
		unreadable = doctor.UnreachableText(v.UnreachableShards)
	default:
		return [][]string{{"recoverable from", from}, {"recoverable to", to}}
	}
	unreadable += hint.For(source, `; run "everpage doctor" for the remedy`)
	return [][]string{{"recorded from", from}, {"recorded to", to}, {"unreadable", unreadable}}
}
