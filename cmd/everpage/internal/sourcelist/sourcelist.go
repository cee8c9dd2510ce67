// Package sourcelist shows all sources of a cluster at a glance, as JSON and as tables.
package sourcelist

import (
	"time"

	"everpage/cmd/internal/values"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// List is all sources that the caller may see.
type List struct {
	Cluster  string   `json:"cluster"`
	Selected string   `json:"selected,omitempty"` // the source that commands use; empty if they require --source
	Sources  []Source `json:"sources"`
}

// Source is one source. Figures that are not known are omitted.
type Source struct {
	Name      string `json:"name"`
	Phase     string `json:"phase"`
	State     string `json:"state"` // of following; or removed, purging or unavailable
	Message   string `json:"message,omitempty"`
	Primary   string `json:"primary,omitempty"`
	Major     uint32 `json:"major,omitempty"`
	Retention string `json:"retention"`

	Lag        *uint64 `json:"lag_bytes,omitempty"` // of reads behind the primary
	Oldest     pg.LSN  `json:"oldest_lsn,omitempty"`
	Newest     pg.LSN  `json:"newest_lsn,omitempty"`
	OldestTime string  `json:"oldest_time,omitempty"`
	NewestTime string  `json:"newest_time,omitempty"`
	window     *time.Duration

	Local      *uint64  `json:"local_bytes,omitempty"` // on the hosts that respond
	Spool      *uint64  `json:"spool_bytes,omitempty"`
	Store      *uint64  `json:"store_bytes,omitempty"` // of pages in the object store
	BackupLag  *float64 `json:"backup_lag_seconds,omitempty"`
	ArchiveLag *float64 `json:"archive_lag_seconds,omitempty"`
	Proof      *Proof   `json:"proof,omitempty"` // the latest

	Hosts           []Host `json:"hosts"`
	Lead            string `json:"lead,omitempty"`
	MissingReplicas uint32 `json:"missing_replicas"`
	RemovedHours    uint32 `json:"removed_hours,omitempty"` // left in which the removal can be undone
}

// Proof is the result of "everpage prove".
type Proof struct {
	Began  string `json:"began"`
	Failed bool   `json:"failed"`
	began  time.Time
}

// Host is a node that receives the WAL of a source.
type Host struct {
	Node      string `json:"node"`
	Condition string `json:"condition"`
	State     string `json:"state,omitempty"`   // of following
	Message   string `json:"message,omitempty"` // explains the state, or why the source has stopped
	Leaving   bool   `json:"leaving,omitempty"`
}

// unavailable is the state of a source that no node runs.
const unavailable = "unavailable"

// Live reports whether a source has not been removed.
func Live(s *pb.SourceStatus) bool { return s.Phase != "removed" && s.Phase != "purging" }

// New converts a node's response.
func New(r *pb.ListSourcesResponse) List {
	l := List{Cluster: r.Cluster, Selected: r.Implied, Sources: []Source{}}
	for _, s := range r.Sources {
		l.Sources = append(l.Sources, newSource(s))
	}
	return l
}

func newSource(w *pb.SourceStatus) Source {
	s := Source{
		Name: w.Name, Phase: w.Phase, State: unavailable, Primary: w.Primary, Major: w.Major, Retention: w.Retention,
		Hosts: []Host{}, Lead: w.Lead, MissingReplicas: w.MissingReplicas, RemovedHours: w.RemovedHours,
	}
	if w.Progress != nil {
		s.setProgress(w.Progress)
	}
	if !Live(w) {
		s.State, s.Message = w.Phase, ""
	}
	if w.ProofBeganUs != 0 {
		at := time.UnixMicro(w.ProofBeganUs)
		s.Proof = &Proof{values.Time(pg.TimestampOf(at)), w.ProofFailed, at}
	}
	for _, h := range w.Hosts {
		s.Hosts = append(s.Hosts, Host{h.Node, h.Condition, h.Progress.GetState(), h.Failure + h.Progress.GetMessage(), h.Leaving})
	}
	return s
}

func (s *Source) setProgress(p *pb.SourceProgress) {
	s.State, s.Message, s.Oldest, s.Newest = p.State, p.Message, pg.LSN(p.OldestLsn), pg.LSN(p.NewestLsn)
	s.Local, s.Spool, s.Store, s.BackupLag, s.ArchiveLag = &p.LocalBytes, &p.SpoolBytes, p.StoreBytes, p.BackupLagSeconds, p.ArchiveLagSeconds
	if p.State == "streaming" && p.PrimaryLsn != 0 && p.NewestLsn != 0 { // otherwise the primary may have moved on unseen
		s.Lag = new(p.PrimaryLsn - min(p.PrimaryLsn, p.NewestLsn))
	}
	if p.OldestTimeUs != nil && p.NewestTimeUs != nil {
		from, to := pg.Timestamp(*p.OldestTimeUs), pg.Timestamp(*p.NewestTimeUs)
		s.OldestTime, s.NewestTime, s.window = values.Time(from), values.Time(to), new(max(0, to.Time().Sub(from.Time())))
	}
}
