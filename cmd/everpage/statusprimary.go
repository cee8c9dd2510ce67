package main

import (
	"fmt"
	"time"

	"everpage/cmd/compute/primary"
	"everpage/cmd/internal/values"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// agentsView is the part of status that concerns "everpage primary".
type agentsView struct {
	RunsDatabase bool              `json:"runs_database"`         // an agent has made the current primary
	Holder       *pb.PrimaryCopy   `json:"holder"`                // nil if the lock is free
	SilentPart   string            `json:"silent_part,omitempty"` // of the holder
	Spares       []*pb.PrimaryCopy `json:"spares"`
	URL          string            `json:"url,omitempty"`
	Setting      string            `json:"synchronous_standby_names,omitempty"`
	Changing     bool              `json:"quorum_changes"`
	Refusal      string            `json:"refusal,omitempty"` // of a take-over now
	Ordered      bool              `json:"failover_ordered"`
	Suspended    bool              `json:"failover_suspended"`
	LastFailover *failoverView     `json:"last_failover,omitempty"`
}

type failoverView struct {
	From    string    `json:"from"`
	To      string    `json:"to"`
	Time    time.Time `json:"time"`
	Planned bool      `json:"planned"`
}

// agentsJSON accepts and returns nil.
func agentsJSON(st *pb.PrimaryStatus) *agentsView {
	if st == nil {
		return nil
	}
	view := st.View
	v := &agentsView{
		Holder: view.Holder, Spares: append([]*pb.PrimaryCopy{}, view.Spares...), Setting: st.Setting, Changing: st.QuorumChanges,
		Refusal: view.Refusal, Ordered: view.Order != nil, Suspended: st.Suspended, SilentPart: st.SilentPart,
		RunsDatabase: view.Phase == pb.PrimaryView_PHASE_MANAGED,
	}
	if view.Holder != nil {
		v.URL = primary.URL(view)
	}
	if last := st.Last; last != nil {
		v.LastFailover = &failoverView{From: last.From, To: last.To, Time: time.UnixMicro(last.BeganUs).UTC(), Planned: last.Planned}
	}
	return v
}

func (v *agentsView) rows() (rows [][]string) {
	if v == nil {
		return nil
	}
	add := func(name, format string, args ...any) {
		rows = append(rows, []string{name, fmt.Sprintf(format, args...)})
	}
	if v.Holder == nil {
		add("holder", "none")
	} else {
		add("holder", "%s at %s", v.Holder.Name, v.Holder.Address)
	}
	if v.SilentPart != "" {
		add("holder", "its %s does not respond", v.SilentPart)
	}
	for _, spare := range v.Spares {
		if spare.Problem == "" {
			add("spare", "%s at %s", spare.Name, spare.Address)
		} else {
			add("spare", "%s at %s cannot take over: %s", spare.Name, spare.Address, spare.Problem)
		}
	}
	if v.Suspended {
		add("failover", "suspended")
	}
	if v.URL != "" {
		add("url", "%s", v.URL)
	}
	if v.Changing {
		add("commits wait for", "%s, which is catching up", v.Setting)
	} else if v.Setting != "" {
		add("commits wait for", "%s", v.Setting)
	}
	if v.Ordered {
		add("failover", "is ordered")
	}
	if v.Refusal != "" {
		add("failover", "would be refused: %s", v.Refusal)
	}
	if last := v.LastFailover; last != nil {
		cause := "a failure"
		if last.Planned {
			cause = "a shutdown"
		}
		add("last failover", "at %s after %s, from %s to %s", values.Time(pg.TimestampOf(last.Time)), cause, last.From, last.To)
	}
	return rows
}
