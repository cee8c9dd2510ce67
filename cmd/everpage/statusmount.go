package main

import (
	"fmt"
	"time"

	"everpage/cmd/doctor"
	"everpage/cmd/internal/values"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// leaseMountView is the mount that holds a lease. Its server depends on the nodes for as long as it is listed.
type leaseMountView struct {
	Role          string  `json:"role"`
	RemoteBytes   int64   `json:"remote_bytes"`
	TotalBytes    int64   `json:"total_bytes"`
	UsedBytes     int64   `json:"used_bytes,omitempty"`
	LimitBytes    int64   `json:"limit_bytes,omitempty"`
	NextBranch    uint32  `json:"next_branch,omitempty"`
	NextLSN       pg.LSN  `json:"next_lsn,omitempty"`
	History       string  `json:"history,omitempty"`
	SilentSeconds float64 `json:"silent_seconds"`
	Unstored      string  `json:"unstored,omitempty"`
	Problem       string  `json:"problem,omitempty"`
	KeepsLimit    bool    `json:"keeps_limit,omitempty"`
	Superseded    bool    `json:"superseded,omitempty"`
	Mismatch      string  `json:"mismatch,omitempty"`

	Timeline   uint32   `json:"timeline,omitempty"`    // of its server's last checkpoint
	LocalShare *float64 `json:"local_share,omitempty"` // of its pages; absent until it has reported its size

	Usage *mountUsageView `json:"usage,omitempty"`

	progress string
}

// mountUsageView is the space of a mount with a limit, and its reads in about the last minute.
type mountUsageView struct {
	PageBytes          int64   `json:"page_bytes"`
	CacheBytes         int64   `json:"cache_bytes"`
	WALBytes           int64   `json:"wal_bytes"`
	UnloggedBytes      int64   `json:"unlogged_bytes"`
	TemporaryBytes     int64   `json:"temporary_bytes"`
	OtherBytes         int64   `json:"other_bytes"`
	FreeBytes          int64   `json:"free_bytes"`
	Reads              int64   `json:"reads"`
	Misses             int64   `json:"misses"`
	MissRatio          float64 `json:"miss_ratio"`
	MissLatencySeconds float64 `json:"miss_latency_seconds"`
	Behind             string  `json:"behind,omitempty"`

	space, delay string
}

func mountUsageJSON(u *pb.MountUsage) *mountUsageView {
	if u == nil {
		return nil
	}
	return &mountUsageView{
		PageBytes: u.PageBytes, CacheBytes: u.CacheBytes, WALBytes: u.WalBytes, UnloggedBytes: u.UnloggedBytes,
		TemporaryBytes: u.TemporaryBytes, OtherBytes: u.OtherBytes, FreeBytes: u.FreeBytes,
		Reads: u.Reads, Misses: u.Misses, MissRatio: float64(u.Misses) / float64(max(1, u.Reads)),
		MissLatencySeconds: float64(u.MissLatencyUs) / 1e6, Behind: u.Behind,
		space: doctor.MountSpace(u), delay: doctor.EvictionDelay(u),
	}
}

// usageRows returns the lines of status that follow that of the mount.
func (m *leaseMountView) usageRows() [][]string {
	u := m.Usage
	if u == nil || m.Superseded {
		return nil
	}
	reads := fmt.Sprintf("%d in the last minute; %.1f%% missed", u.Reads, 100*u.MissRatio)
	if u.Misses > 0 {
		reads += fmt.Sprintf(", and waited %.1f ms on average for the nodes", 1000*u.MissLatencySeconds)
	}
	rows := [][]string{{"  space", u.space}, {"  reads", reads}}
	if u.delay != "" {
		rows = append(rows, []string{"  eviction", "behind: " + u.delay})
	}
	return rows
}

func leaseMountJSON(m *pb.MountStatus) *leaseMountView {
	r := m.GetReport()
	if r == nil {
		return nil
	}
	return &leaseMountView{
		Role: r.Role, RemoteBytes: r.RemoteBytes, TotalBytes: r.TotalBytes, UsedBytes: r.UsedBytes, LimitBytes: r.LimitBytes,
		NextBranch: r.NextBranch, NextLSN: pg.LSN(r.NextLsn), History: m.History, SilentSeconds: m.SilentSeconds,
		Unstored: m.Unstored, Problem: r.Problem, progress: doctor.MountProgress(r),
		KeepsLimit: r.KeepsLimit, Superseded: m.Superseded, Mismatch: r.Mismatch, Usage: mountUsageJSON(r.Usage),
		Timeline: r.Timeline, LocalShare: localShare(r),
	}
}

// localShare returns the fraction of a mount's pages that it reads from its own disk, or nil if that is not known. A
// mount with a limit measures its pages, since its database may have grown. Its cache has copies of remote pages.
func localShare(r *pb.MountReport) *float64 {
	local, total := r.TotalBytes-r.RemoteBytes, r.TotalBytes
	if u := r.Usage; u != nil {
		local = u.PageBytes + min(u.CacheBytes, r.RemoteBytes)
		total = u.PageBytes + r.RemoteBytes
	}
	if total <= 0 {
		return nil
	}
	return new(float64(max(0, local)) / float64(total))
}

func (m *leaseMountView) text(holder string) string {
	if m.Superseded {
		return holder + ` was taken over, but its pages are still retained; "everpage doctor" shows how to free them`
	}
	silence := time.Duration(m.SilentSeconds) * time.Second
	text := fmt.Sprintf("%s depends on the nodes; %s; reported %s ago", holder, m.progress, values.Age(silence))
	if m.Unstored != "" {
		text += "; the object store lacks " + m.Unstored
	}
	if m.Problem != "" {
		text += "; " + m.Problem
	}
	if m.Mismatch != "" {
		text += "; " + m.Mismatch
	}
	return text
}
