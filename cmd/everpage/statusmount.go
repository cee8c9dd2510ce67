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

	progress string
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
	}
}

func (m *leaseMountView) text(holder string) string {
	silence := time.Duration(m.SilentSeconds) * time.Second
	text := fmt.Sprintf("%s depends on the nodes; %s; reported %s ago", holder, m.progress, values.Age(silence))
	if m.Unstored != "" {
		text += "; the object store lacks " + m.Unstored
	}
	if m.Problem != "" {
		text += "; " + m.Problem
	}
	return text
}
